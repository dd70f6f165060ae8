"""Messages about forwarded sign requests. Pure."""

from __future__ import annotations

from msgspec import Struct

from cmkms.core.votes.names import KeyId
from cmkms.signing.answers import Answer


class Forward(Struct, frozen=True):
    """A node's request, sent to the leader `target`.

    `request`: the privval message without its length prefix. A replica that is not the target relays it while `hops`,
    which starts at 2, allows. `budget_ms`: how long the node waits for the answer.
    """

    rpc: int
    chain_id: KeyId
    target: str
    hops: int
    budget_ms: int
    request: bytes


class NotLeader(Struct, frozen=True):
    """The receiver is not the leader, or cannot reach it."""

    leader: str
    term: int


class Forwarded(Struct, frozen=True):
    """The answer to a `Forward`."""

    rpc: int
    chain_id: KeyId
    answer: Answer | NotLeader
