"""Ask a node whether its chain still needs a consensus key, before that key is destroyed."""

from collections.abc import Collection
from contextlib import suppress

from msgspec import Struct

from cmkms.core.votes.names import KeyId
from cmkms.keys.types import address_of
from cmkms.nodes.rpc import slashing
from cmkms.nodes.rpc.chain_snapshot import ChainSnapshot
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.node_rpc import NodeRpc


class Needed(Struct, frozen=True):
    """The node shows that the key is a validator's at `height`. `finding` completes the sentence "the key ..."."""

    node: str
    height: int
    finding: str


class Unused(Struct, frozen=True):
    """An up-to-date node does not show the key. `validators` holds the addresses in its validator set."""

    validators: Collection[str]


class Unknown(Struct, frozen=True):
    """The node cannot tell, because it failed, is behind or is on another chain."""

    reason: str


KeyUsage = Needed | Unused | Unknown


def read_key_usage(url: str, key_id: KeyId, pub_key: bytes, last_vote: int) -> KeyUsage:
    """Return what a node knows about a key. `last_vote` is a height that the chain is known to have reached."""
    try:
        snapshot = ChainSnapshot(url).for_key(key_id)
        if finding := _find_key(snapshot, pub_key):
            return Needed(snapshot.node.name, snapshot.height, finding)
        snapshot.require_current(last_vote)  # Absence from the set proves something only if the node is up to date.
    except RpcError as error:
        return Unknown(str(error))
    return Unused(snapshot.powers)


def _find_key(snapshot: ChainSnapshot, pub_key: bytes) -> str | None:
    """Return how the chain uses a key, in words that follow "the key", or None if the node shows no use of it."""
    address = address_of(pub_key)
    if address in snapshot.powers:
        return "is in the validator set"
    # An update takes effect two blocks later, so `/validators` does not show the latest block's updates yet.
    with suppress(RpcError):  # Many nodes discard their block results.
        if snapshot.node.adds_validator(snapshot.latest_block, pub_key):
            return "is about to enter the validator set"
    if _is_jailed(snapshot.node, bytes.fromhex(address)):
        return "belongs to a jailed validator"
    return None


def _is_jailed(node: NodeRpc, address: bytes) -> bool:
    """Return True if a key that is outside the validator set belongs to a jailed validator."""
    jailed_flag = slashing.read_jailed_flag(node, address)
    if jailed_flag is not None:
        return jailed_flag
    # The chain has no staking record for this key, so infer it from the slashing module.
    info = slashing.read_signing_info(node, address)
    return info is not None and info.is_idle_since_jailing
