"""Convert user input that may be either a chain ID or a key ID into the corresponding type, and group key IDs."""

from collections.abc import Iterable

from cmkms.core.votes.names import ChainId, KeyId, chain_of, number_of


def chain_named(text: str) -> ChainId:
    """Return the chain named by `text`, which may be a chain ID or the ID of one of its keys."""
    return chain_of(KeyId(text))


def key_named(text: str) -> KeyId:
    """Return the key named by `text`. A chain ID names the chain's first key."""
    return KeyId(text)


def keys_by_chain(keys: Iterable[KeyId]) -> dict[ChainId, list[KeyId]]:
    """Return the result of `keys_of` for every chain, in a single pass over the keys."""
    grouped: dict[ChainId, list[KeyId]] = {}
    for key in keys:
        grouped.setdefault(chain_of(key), []).append(key)
    return {chain: sorted(key_ids, key=number_of) for chain, key_ids in grouped.items()}
