"""Ask the chains whether a retired or discarded key can be deleted.

The home records only what this replica has seen. A discarded key's transaction can reach the chain while the node is
down, and a chain can be rolled back to a retired key, so only the chain knows whether a key is needed.
"""

from concurrent.futures import Future, ThreadPoolExecutor
from typing import Final

from cmkms.config.model import NodeConfig
from cmkms.config.rotated_keys import RotatedKey, read_rotated_keys
from cmkms.core.votes.names import ChainId, KeyId, chain_of
from cmkms.keys.types import address_of
from cmkms.nodes.rpc.key_usage import KeyUsage, Needed, Unknown, Unused, read_key_usage
from cmkms.replica.home.key_deletion import KeyInUseError
from cmkms.replica.home.key_lifecycle import stored_heights
from cmkms.replica.home.key_loading import public_key_of

_THREADS: Final = 32
"""Upper bound on concurrent queries. Each unresponsive endpoint occupies a thread for 5 s."""


def check_with_chains(config: NodeConfig, key_id: KeyId, pub_key: bytes) -> str | None:
    """Query every chain's endpoints about a key, since several chains can share one.

    Returns:
        None if each chain that has had the key confirms that it is unused, and otherwise the reason for doubt.

    Raises:
        KeyInUseError: If any chain needs the key.
    """
    stored = read_rotated_keys(config.home)
    entries_by_chain = {
        chain_of(stored_id): entry
        for stored_id, entry in stored.items()
        if stored_id == key_id or entry.pub_key == pub_key.hex()
    }
    usages_by_chain = _query(config, pub_key)
    for chain, usages in usages_by_chain.items():
        _refuse_if_needed(chain, pub_key, usages, entries_by_chain.get(chain, RotatedKey()))
    doubts = (_doubt(config, chain, entry, usages_by_chain.get(chain, [])) for chain, entry in entries_by_chain.items())
    return "; ".join(doubt for doubt in doubts if doubt) or None


def _query(config: NodeConfig, pub_key: bytes) -> dict[ChainId, list[KeyUsage]]:
    """Ask all endpoints of all chains at once whether they need the key, and return their responses by chain."""
    with ThreadPoolExecutor(_THREADS) as pool:
        queries: dict[ChainId, list[Future[KeyUsage]]] = {}
        for chain in config.chain_ids:
            keys = config.keys_of(chain)
            last_vote = max(stored_heights(config.home, (key.id for key in keys)).values())
            queries[chain] = [pool.submit(read_key_usage, url, keys[0].id, pub_key, last_vote) for url in keys[0].rpc]
    return {chain: [query.result() for query in pending] for chain, pending in queries.items()}


def _refuse_if_needed(chain: ChainId, pub_key: bytes, usages: list[KeyUsage], entry: RotatedKey) -> None:
    """Raise `KeyInUseError` if any of a chain's endpoints shows that the key is still needed."""
    # A lagging node still shows a retired key at the heights that it once signed. Such a report is ignored if another
    # node confirms that the key is unused.
    is_reported_unused = any(isinstance(usage, Unused) for usage in usages)
    ignored_up_to = entry.last_height if is_reported_unused else 0
    for usage in usages:
        if isinstance(usage, Needed) and usage.height > ignored_up_to:
            raise KeyInUseError(
                f"key {address_of(pub_key)} was not deleted because it {usage.finding} on {chain}, according to "
                f"{usage.node} at height {usage.height}. {_remedy(entry)}"
            )


def _remedy(entry: RotatedKey) -> str:
    is_own_discarded_key = entry.is_discarded and not entry.is_foreign
    is_still_served = not entry.pub_key  # An entry records the public key only once the key is no longer served.
    if is_own_discarded_key and is_still_served:
        return (
            "Its rotation transaction has reached the chain, so keep the key and its backups, start the node if it is "
            "stopped, and follow the rotation with `cmkms status`"
        )
    return "Keep the key and its backups while the chain needs it. If that node is behind, let it catch up"


def _doubt(config: NodeConfig, chain: ChainId, entry: RotatedKey, usages: list[KeyUsage]) -> str | None:
    """Return why a chain cannot confirm that the key is unused, or None if it does confirm that."""
    if not usages:
        return f"{chain} has no `rpc` setting on this host"
    validator_sets = [usage.validators for usage in usages if isinstance(usage, Unused)]
    if not validator_sets:
        reasons = "; ".join(usage.reason for usage in usages if isinstance(usage, Unknown))
        return f"no endpoint in `rpc` can report whether {chain} needs it: {reasons}"
    if entry.is_discarded:
        # A discarded key's transaction may have reached the chain. If the validator is inactive, the key would be
        # absent from the set all the same, so its absence counts only if the set has another of the validator's keys.
        pub_keys = [public_key_of(config, key) for key in config.keys_of(chain)]
        own_addresses = {address_of(pub_key) for pub_key in pub_keys if pub_key}
        if all(own_addresses.isdisjoint(validators) for validators in validator_sets):
            return f"none of this validator's keys is in the validator set of {chain}, so it may have this one"
    return None
