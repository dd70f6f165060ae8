"""The failures of a control request that callers tell apart."""

from __future__ import annotations

from cmkms.core.errors import OperatorError, UnavailableError


class NotRunningError(UnavailableError):
    """No replica listens on the control socket, as opposed to one that does not respond."""


class UnknownRequestError(OperatorError):
    """The running replica is of a release that does not know the request."""
