"""What replicas report to each other about nodes, requests and keys. The peer protocol and monitoring share it."""

from __future__ import annotations

from enum import StrEnum
from typing import Final, Literal

from msgspec import Struct

from cmkms.core.votes.names import ChainId

NodeState = Literal["away", "waits", "served"]
"""`waits`: the node accepts connections, and sends nothing."""


SignKind = Literal["proposal", "prevote", "precommit"]


SignResult = Literal["signed", "replayed", "refused", "gone"]
"""`replayed`: the same bytes were signed before. `gone`: the node disconnected before the answer."""


MAX_REPORTED: Final = 64
"""Requests that a replica reports to the others at once, every second. A chain has about three for each block."""


class NodeSeen(Struct, frozen=True):
    """The state of a node as one replica sees it, and for how many seconds."""

    chain_id: str
    address: str
    state: NodeState
    seconds: int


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


class KeyState(StrEnum):
    """A stage in the life of a consensus key (`replica/home/key_life.py`). Peer messages number them in this order."""

    PENDING = "pending"
    SIGNING = "signing"
    RETIRED = "retired"
    DELETED = "deleted"
    DISCARDED = "discarded"
