"""Local events for the log and metrics: raw-bytes and forwarded requests, and changes in node connections."""

from enum import StrEnum
from typing import Literal

from msgspec import Struct

from cmkms.common.reports import SignResult
from cmkms.core.votes.names import ChainId

ForwardResult = Literal["signed", "refused", "not_holder", "lost"]
"""The outcome of a request forwarded to the leader: a signature, an error, "not the leader", or no valid response."""


class ConnectionPhase(StrEnum):
    """How far a connection to a node has come."""

    DIALING = "dialling"
    WAITING = "waiting"
    """It is in the node's backlog."""
    HANDSHAKING = "handshaking"
    CONNECTED = "connected"
    WRONG_CHAIN = "refused"
    """It is connected, but the node is on another chain. Only the status makes this distinction."""


class RawBytesEvent(Struct, frozen=True):
    """A request to sign raw bytes, and its result. Undocumented fields are as in `SignEvent`."""

    chain_id: ChainId
    """The chain of the connection."""
    unique_id: str
    """One of the configured IDs, or empty if the requested ID is unknown."""
    size: int
    """The length of the payload in bytes."""
    who: str
    result: SignResult
    detail: str = ""
    seconds: float = 0.0


class ConnectionEvent(Struct, frozen=True):
    """A change in the state of a node connection."""

    chain_id: ChainId
    address: str
    """The configured address."""
    state: ConnectionPhase
    reason: str = ""
    """A fixed label for the problem ("refused", "closed", "wrong_id" and so on), or empty. If the state is still
    `CONNECTED`, the connection survived the problem."""
    detail: str = ""
    """A human-readable description for the log."""
    remote_id: str = ""
    """The node's ID, if known."""
