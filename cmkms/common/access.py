"""What a replica reports about its access to a chain, when a command is about to change the membership."""

from enum import StrEnum

from msgspec import Struct

from cmkms.core.votes.names import ChainId


class Reception(StrEnum):
    """How a replica is received at a node's address. The order is part of the protocol."""

    CONNECTING = "connecting"
    UNREACHABLE = "unreachable"
    WAITING = "waiting"
    """The connection stays open without a request, as it does while the node has another signer."""
    NOT_LISTED = "not-listed"
    """A relay has completed the handshake, and rejected the replica."""
    SERVED = "served"


class NodeAccess(Struct, frozen=True):
    """A replica's access to one node."""

    address: str
    reception: Reception
    detail: str = ""
    """Why the node is unreachable, for display."""
    relay_id: str = ""
    """The ID of the relay at the address, even if it is offline now. Empty if none is known."""
    relay_list: bytes = b""
    """The digest of the relay's list. Empty unless it serves this replica and follows the membership."""
    relay_quorum: int = 0
    """How many replicas make a majority of that list."""
    shows_blocks: bool = False
    """Whether the relay is passing the chain's blocks on to this replica."""


class ChainAccess(Struct, frozen=True):
    """A replica's access to a chain's nodes and blocks."""

    chain_id: ChainId
    nodes: tuple[NodeAccess, ...] = ()
    has_own_proof: bool = False
    """Whether its guard needs no relay for proof, because `rpc` responds or proof is turned off."""
    rpc_problem: str = ""
    """Why `rpc` shows no blocks, for display. Empty if it does, or has no endpoints."""
