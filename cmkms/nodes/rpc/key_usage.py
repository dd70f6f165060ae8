"""Ask a node whether its chain still needs a consensus key, before that key is destroyed."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from msgspec import Struct

from cmkms.core.votes.names import KeyId, chain_of, signs_for
from cmkms.keys.types import address_of
from cmkms.nodes.rpc import slashing
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc.validator import MAX_LAG_BLOCKS, lag_of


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


def read_key_usage(node: NodeRpc, key_id: KeyId, pub_key: bytes, last_vote: int) -> KeyUsage:
    """Return what a node knows about a key. `last_vote` is a height that the chain is known to have reached."""
    try:
        status = node.status()
        network = status.node_info.network
        if not signs_for(key_id, network):
            return Unknown(f"{node.name} is on chain {node.endpoint.quote(network)}, not {chain_of(key_id)}")
        sync = status.sync_info
        # A node that is catching up does not serve the set for its next height.
        height = max(1, sync.latest_block_height) if sync.catching_up else sync.latest_block_height + 1
        validators = node.validators(height)
    except RpcError as error:
        return Unknown(str(error))
    if address_of(pub_key) in validators:
        return Needed(node.name, height, "is in the validator set")
    # An update takes effect two blocks later, so `/validators` does not show the latest block's updates yet.
    with suppress(RpcError):  # Many nodes discard their block results.
        if node.adds_validator(sync.latest_block_height, pub_key):
            return Needed(node.name, height, "is about to enter the validator set")
    try:
        if _is_jailed(node, bytes.fromhex(address_of(pub_key))):
            return Needed(node.name, height, "belongs to a jailed validator")
    except RpcError as error:
        return Unknown(str(error))
    # Absence from the set proves something only if the node is up to date.
    if reason := lag_of(sync):
        return Unknown(f"{node.name} is not up to date: {reason}")
    if height < last_vote - MAX_LAG_BLOCKS:
        return Unknown(f"{node.name} is {last_vote - height} blocks behind")
    return Unused(validators)


def _is_jailed(node: NodeRpc, address: bytes) -> bool:
    """Return True if a key that is outside the validator set belongs to a jailed validator."""
    jailed_flag = slashing.read_jailed_flag(node, address)
    if jailed_flag is not None:
        return jailed_flag
    # The chain has no staking record for this key, so infer it from the slashing module.
    info = slashing.read_signing_info(node, address)
    return info is not None and info.is_idle_since_jailing
