"""Control request failures that callers need to distinguish."""

from __future__ import annotations

from cmkms.core.errors import OperatorError, UnavailableError


class NotRunningError(UnavailableError):
    """Nothing is listening on the control socket, as opposed to a replica that is unresponsive."""


class UnknownRequestError(OperatorError):
    """The running replica's release does not support the request."""
