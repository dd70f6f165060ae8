"""Events for log, metrics and history: sign requests and connections to nodes. They contain no secrets."""

from __future__ import annotations

from typing import Final, Literal

from msgspec import Struct

from cmkms.core.votes.names import ChainId

SignKind = Literal["proposal", "prevote", "precommit"]

SignResult = Literal["signed", "replayed", "refused", "gone"]
"""`replayed`: the same bytes were signed before. `gone`: the node disconnected before the answer."""

RawBytesResult = Literal["signed", "refused", "gone"]

MAX_REPORTED: Final = 64
"""Requests that a replica reports to the others at once, every second. A chain has about three for each block."""


class Maintenance(Struct, frozen=True, order=True):
    """An announced maintenance: when it was announced, and its end, in Unix seconds."""

    said: int = 0
    until: int = 0


class SignEvent(Struct, frozen=True):
    """One sign request and its result.

    `chain_id` comes from the request, and may be unknown. `step`: 1 proposal, 2 prevote, 3
    precommit. `block_hash`: 32 bytes, or empty for nil. `who`: the address of the node. `reason`: a
    short fixed label of a refusal (conflict, regression, sealed, held, policy, ...), else empty. `detail`: a sentence
    for the reader of the log. `seconds`: from the request's last byte to the answer's first.
    """

    chain_id: ChainId
    kind: SignKind
    height: int
    round: int
    step: int
    block_hash: bytes
    who: str
    result: SignResult
    reason: str = ""
    detail: str = ""
    seconds: float = 0.0

    @property
    def is_signed(self) -> bool:
        return self.result in {"signed", "replayed"}

    @property
    def label(self) -> str:
        """The reason, or `proposal` for a second proposal: each node of a validator makes its own proposal."""
        return "proposal" if self.kind == "proposal" and self.reason == "conflict" else self.reason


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
