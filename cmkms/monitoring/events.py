"""Events for the log and metrics that stay on this replica: raw-bytes requests and node connections."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from cmkms.core.votes.names import ChainId

RawBytesResult = Literal["signed", "refused", "gone"]


class RawBytesEvent(Struct, frozen=True):
    """One request for a signature over raw bytes, and its result.

    `chain_id`: the chain of the connection. `unique_id`: an id of the configuration; empty for an unknown id. `size`:
    in bytes. The other fields are as in `SignEvent`.
    """

    chain_id: ChainId
    unique_id: str
    size: int
    who: str
    result: RawBytesResult
    detail: str = ""
    seconds: float = 0.0


class ConnectionEvent(Struct, frozen=True):
    """One change of a connection to a node.

    `address`: the configured address. `state`: dialling, waiting, handshaking or connected. `reason`: a fixed label of
    the trouble (refused, closed, wrong_id, ...), or empty; a connection that is still `connected` continues after it.
    `detail`: a sentence for the log. `remote_id`: the id of the node, if known.
    """

    chain_id: ChainId
    address: str
    state: str
    reason: str = ""
    detail: str = ""
    remote_id: str = ""
