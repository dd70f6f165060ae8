"""Tell an error that a retry may clear from one that an operator has to fix."""

import errno
from typing import Final

from cmkms.core.errors import CmkmsError, OperatorError

_PERMANENT_ERRNOS: Final = frozenset({errno.EACCES, errno.EPERM, errno.ELOOP})
"""Errors that retrying cannot fix: the file belongs to another user or is a symlink."""


def needs_operator(error: CmkmsError) -> bool:
    """Return True if retrying cannot help, in which case the CLI exits with status 2."""
    if isinstance(error, OperatorError):
        return True
    cause = error.__cause__
    return isinstance(cause, OSError) and cause.errno in _PERMANENT_ERRNOS
