"""Whether a key server accepts publications, which it does only if losing the other servers' disks loses no secret."""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final

from cmkms.problems import Problem
from cmkms.problems.key_server import NoRecoveryKey, TooFewCopies


class Backup(StrEnum):
    """The values of `backup` in `GET /status`. Programs compare them, so they must not change."""

    READY = "ready"
    """The server has a recovery key, and its disk and the recovery keys are enough to rebuild the master key."""
    WAIVED = "waived"
    """The operators have opted out, or this is the development chain."""
    NO_KEY = "no recovery key"
    TOO_FEW_COPIES = "too few copies"
    """This also lasts for a moment after the master key is generated, or the server gets its first share."""


REFUSALS: Final[Mapping[str, Problem]] = {Backup.NO_KEY: NoRecoveryKey(), Backup.TOO_FEW_COPIES: TooFewCopies()}
"""The states in which a server refuses publications, and what it then says."""
