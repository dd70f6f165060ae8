"""Make a command that lowers a guard name the watermarks that it discards, so that repeating it is harmless.

A watermark alone does not do, because the restarted chain reaches the same height, round and step. Its name therefore
includes the membership version, which every reset advances.
"""

from collections.abc import Sequence
from typing import Annotated, NamedTuple

from cmkms.cli.options import flag
from cmkms.config.home import Home
from cmkms.config.rotated_keys import read_rotated_keys
from cmkms.core.errors import OperatorError
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster_id import FIRST_ROSTER
from cmkms.core.votes.names import ChainId, keys_of, number_of

Discard = Annotated[
    str | None,
    flag("--discard WATERMARK", "The watermark that the reset discards. If it is needed, the command prints it."),
]


class Discarded(NamedTuple):
    """One key's watermark, and the version of the membership that holds it. The version is 0 if it is unknown."""

    watermark: str
    version: int


def discarded_by(record: GuardRecord | None) -> Discarded:
    """Return what replacing a standalone guard discards, given its record if that is readable."""
    return Discarded("unknown", 0) if record is None else Discarded(str(record.hrs), record.roster_id.number)


def require_named(home: Home, chain: ChainId, discarded: Sequence[Discarded], named: str | None) -> None:
    """Raise `OperatorError` unless `named` stands for the `discarded` watermarks.

    No name is needed while the chain has its first key and its first membership, since no reset can have come before.
    """
    name = ",".join(sorted(f"{watermark}@{version}" for watermark, version in discarded))
    if named == name:
        return
    has_rotated = any(number_of(key) > 1 for key in keys_of(chain, read_rotated_keys(home)))
    is_first_reset = not has_rotated and all(version == FIRST_ROSTER for _, version in discarded)
    if named is None and is_first_reset:
        return
    problem = "may have been reset already" if named is None else f"is no longer at the watermark {named}"
    raise OperatorError(
        f"chain {chain} {problem}, and forgetting votes on the running chain would let the key double-sign. Nothing "
        f"was changed. Only if the chain has restarted since the key last signed, add --discard {name}"
    )
