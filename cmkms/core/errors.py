"""Every error that cmkms raises on purpose, grouped by who must act.

A message names the file, key or peer, the problem, and the next step. No message ever contains key material.
"""

from __future__ import annotations

import errno
from enum import Enum
from typing import Final

from msgspec import Struct

_LASTING: Final = frozenset({errno.EACCES, errno.EPERM, errno.ELOOP})
"""The file belongs to another user, or is a link. That does not pass by itself."""


class CmkmsError(Exception):
    """Root of all errors that cmkms raises on purpose."""


class OperatorError(CmkmsError):
    """The operator must act: a file, flag or command is missing or wrong. The CLI prints it and exits with 2."""


class ConfigError(OperatorError):
    """A configuration value cannot be used. The message has its source, its key, and the expected value."""


class SecretFileError(OperatorError):
    """A file with a secret cannot be trusted: its mode, owner, kind or content is wrong."""


class CredentialError(OperatorError):
    """A PIN or a secret is wrong. It is not tried again, because a few attempts lock all its users out."""


class AlreadyThereError(OperatorError):
    """A file exists already where a key, or another file that is never overwritten, was to be written."""

    def __init__(self, place: object) -> None:
        message = f"{place}: is there already, and is never overwritten"
        super().__init__(f"{message}; move it away yourself if it is to be replaced")


class UnavailableError(CmkmsError):
    """Something is in use or out of reach for now. The CLI exits with 1, so that a supervisor tries again."""


class RefusedError(UnavailableError):
    """A store refuses, for an unknown time: a role that is locked for minutes looks like one without a policy."""


class PeerError(CmkmsError):
    """The other side of a connection broke the protocol. Ends that connection and nothing else."""


class DiskError(CmkmsError):
    """A disk operation that safety depends on has failed. It disables the guard."""


class BrokenInvariantError(CmkmsError):
    """A bug in cmkms. It ends the process, and a supervisor starts it again."""


class Defect(Struct, frozen=True):
    """The result of a failed check, for callers that decide themselves whether to raise.

    Attributes:
        kind: Which check failed. Its value is the template of the message.
        values: The positional arguments of that template.
    """

    kind: Enum
    values: tuple[object, ...] = ()

    def __str__(self) -> str:
        return str(self.kind.value).format(*self.values)


def needs_operator(error: CmkmsError) -> bool:
    """Return whether trying again cannot help. The CLI exits with 2 then."""
    cause = error.__cause__
    return isinstance(error, OperatorError) or (isinstance(cause, OSError) and cause.errno in _LASTING)
