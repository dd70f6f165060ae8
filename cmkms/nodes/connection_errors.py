"""Classify node connection errors, giving each a metric label and a message that says what to check."""

from __future__ import annotations

import errno
import os
from enum import Enum
from typing import Final

from msgspec import Struct

from cmkms.common.dns import ResolveError
from cmkms.config.model import ValidatorAddress
from cmkms.core.files import user_name
from cmkms.nodes.stale_socket import is_stale
from cmkms.problems import Problem


class ConnectionProblemKind(Enum):
    """The kind of connection error, used as a metric label."""

    REFUSED = "refused"
    ABSENT = "absent"
    PERMISSION = "permission"
    UNRESOLVED = "unresolved"
    UNREACHABLE = "unreachable"
    TIMEOUT = "timeout"
    CLOSED_EARLY = "closed_early"
    CLOSED = "closed"
    RESET = "reset"
    HANDSHAKE_TIMEOUT = "handshake_timeout"
    WRONG_ID = "wrong_id"
    NOT_LISTED = "not_listed"
    PROTOCOL = "protocol"
    SILENT = "silent"
    NOT_READING = "not_reading"
    CUT_OFF = "cut_off"


class ConnectionProblem(Struct, frozen=True):
    """The reason a node is not connected. `hint` says what to check, and starts with the punctuation that joins it."""

    kind: ConnectionProblemKind
    diagnosis: str
    hint: str = ""
    cause: Problem | None = None

    @classmethod
    def of(cls, kind: ConnectionProblemKind, problem: Problem) -> ConnectionProblem:
        return cls(kind, problem.diagnosis, str(problem).removeprefix(problem.diagnosis), problem)

    @property
    def detail(self) -> str:
        return self.diagnosis + self.hint


_WHAT_TO_CHECK: Final = {
    "unix": "Check that the node is running with this priv_validator_laddr",
    "relay": (
        "The relay listens only while the node does. Check that the node is running with "
        "priv_validator_laddr set, and that the relay is running, for example with `systemctl status cmkms-relay`. Its "
        "log also shows whether a stale socket keeps the node from starting"
    ),
    "tcp": "Check that the node is running with priv_validator_laddr set, or that its relay is running if it has one",
}
"""Advice for each kind of listener. A relay's address includes an ID, whereas a node's `tcp://` address does not."""

_NO_ROUTE: Final = frozenset({errno.EHOSTUNREACH, errno.ENETUNREACH, errno.ENETDOWN, errno.EHOSTDOWN, errno.ENONET})


def from_os_error(error: OSError, address: ValidatorAddress) -> ConnectionProblem:
    """Explain why dialing `address` failed."""
    advice = _WHAT_TO_CHECK[_listener_kind(address)]
    if isinstance(error, TimeoutError):
        return ConnectionProblem(
            ConnectionProblemKind.TIMEOUT,
            "no response: the address is wrong, a firewall is blocking it, or the host is down",
        )
    if isinstance(error, ConnectionRefusedError):
        return _refused(address, advice)
    if isinstance(error, FileNotFoundError):
        return ConnectionProblem(ConnectionProblemKind.ABSENT, "no such socket", f". {advice}")
    if isinstance(error, PermissionError):
        return _permission_denied(error, address)
    if isinstance(error, ConnectionResetError):
        return ConnectionProblem(ConnectionProblemKind.RESET, "the connection was reset before it was established")
    if error.errno in _NO_ROUTE:
        return ConnectionProblem(
            ConnectionProblemKind.UNREACHABLE, str(error.strerror), ". Check the route, tunnel or interface"
        )
    if isinstance(error, ResolveError):
        return ConnectionProblem.of(ConnectionProblemKind.UNRESOLVED, error.problem)
    return ConnectionProblem(ConnectionProblemKind.UNREACHABLE, error.strerror or str(error))


def _listener_kind(address: ValidatorAddress) -> str:
    """Return what is probably listening at an address, as a key of `_WHAT_TO_CHECK`."""
    if address.scheme == "unix":
        return "unix"
    if address.scheme == "tcp" and address.node_id is not None:
        return "relay"
    return "tcp"


def _permission_denied(error: PermissionError, address: ValidatorAddress) -> ConnectionProblem:
    if address.scheme != "unix":
        return ConnectionProblem(ConnectionProblemKind.PERMISSION, f"permission denied: {error.strerror}")
    remedy = f"give user {user_name(os.geteuid())} write permission on the socket and its directories"
    return ConnectionProblem(ConnectionProblemKind.PERMISSION, f"permission denied for {address.path}: {remedy}")


def _refused(address: ValidatorAddress, advice: str) -> ConnectionProblem:
    """Explain a refused dial. `advice` is the default remedy, which a stale socket changes."""
    if address.scheme == "unix":
        if is_stale(address.path):
            advice = (
                'This stale socket makes the node exit with "address already in use". Remove '
                f"{address.path} before the node starts, or give cmkms write access to its directory"
            )
        return ConnectionProblem(
            ConnectionProblemKind.REFUSED, "the socket exists, but nothing is listening on it", f". {advice}"
        )
    return ConnectionProblem(
        ConnectionProblemKind.REFUSED, "the host is up, but nothing is listening on that port", f". {advice}"
    )


def from_lost_connection(error: Exception | None, *, has_sent: bool) -> ConnectionProblem:
    """Return the reason an established connection ended. `has_sent` is True if the node had sent anything."""
    # A node that closes without reading our greeting causes a reset, but that is an early close, not a lost link.
    is_early_close = not has_sent and isinstance(error, ConnectionError)
    if error is not None and not is_early_close:
        reason = getattr(error, "strerror", None) or str(error) or type(error).__name__
        return ConnectionProblem(ConnectionProblemKind.RESET, f"the connection was lost: {reason}")
    if has_sent:
        return ConnectionProblem(ConnectionProblemKind.CLOSED, "the node closed the connection")
    return ConnectionProblem(
        ConnectionProblemKind.CLOSED_EARLY,
        "the connection was accepted and then closed immediately: the node stopped, this address is a proxy or "
        "web server rather than its priv_validator_laddr, or its priv_validator_laddr starts with noise://",
    )
