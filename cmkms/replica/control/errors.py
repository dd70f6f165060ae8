"""Control request failures that callers need to distinguish."""

from __future__ import annotations

from cmkms.core.errors import OperatorError, UnavailableError


class NotRunningError(UnavailableError):
    """Nothing is listening on the control socket, as opposed to a replica that is unresponsive."""


class TooFewMembersError(UnavailableError):
    """The request needs more members than are connected. It has changed nothing, and may be repeated."""


class UnknownRequestError(OperatorError):
    """The running replica's release does not support the request."""
