"""The peer messages for forwarding sign requests to the leader."""

from msgspec import Struct

from cmkms.core.votes.names import KeyId
from cmkms.signing.answers import Answer


class Forward(Struct, frozen=True):
    """A node's request, forwarded to the leader `target`."""

    rpc: int
    key_id: KeyId
    target: str
    hops: int
    """The remaining hops, at most 2. A replica other than the target relays the request if any are left."""
    budget_ms: int
    """How long the node will wait for the response."""
    request: bytes
    """The privval message, without its length prefix."""


class ForwardFromNode(Forward, frozen=True):
    """A `Forward` with the ID of the requesting node. Optional, and sent only to peers that have listed their nodes.

    Only this request can be refused with `OTHER_NODE`.
    """

    node_id: str


def node_id_of(forward: Forward) -> str | None:
    """Return the ID of the requesting node, or None if it is unknown."""
    return forward.node_id if isinstance(forward, ForwardFromNode) else None


class NotLeader(Struct, frozen=True):
    """The response from a replica that is not the leader or cannot reach it. `leader` is empty if it names none."""

    leader: str
    term: int


class Forwarded(Struct, frozen=True):
    """The response to a `Forward`."""

    rpc: int
    key_id: KeyId
    answer: Answer | NotLeader
