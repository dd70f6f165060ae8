"""Classify node connection errors, giving each a metric label and a message."""

from enum import Enum
from typing import Final

from msgspec import Struct

from cmkms.common.dns import ResolveError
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


HUNG_UP: Final = ConnectionProblem(ConnectionProblemKind.CLOSED, "closed by cmkms")
_CHECK_NODE: Final = ". Check that the node is running with priv_validator_laddr set, and its relay if it has one"


def from_os_error(error: OSError) -> ConnectionProblem:
    """Return the reason a dial failed."""
    reason = error.strerror or str(error)
    match error:
        case ResolveError():
            return ConnectionProblem.of(ConnectionProblemKind.UNRESOLVED, error.problem)
        case TimeoutError():
            return ConnectionProblem(ConnectionProblemKind.TIMEOUT, "no response")
        case ConnectionRefusedError():
            return ConnectionProblem(
                ConnectionProblemKind.REFUSED, "nothing is listening on that port or socket", _CHECK_NODE
            )
        case FileNotFoundError():
            return ConnectionProblem(ConnectionProblemKind.ABSENT, "no such socket", _CHECK_NODE)
        case PermissionError():
            return ConnectionProblem(ConnectionProblemKind.PERMISSION, reason)
        case ConnectionResetError():
            return ConnectionProblem(ConnectionProblemKind.RESET, reason)
    return ConnectionProblem(ConnectionProblemKind.UNREACHABLE, reason)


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
        ConnectionProblemKind.CLOSED_EARLY, "the connection was accepted and then closed immediately"
    )
