"""Convert user input that may be either a chain ID or a key ID into the corresponding type."""

from __future__ import annotations

from cmkms.core.votes.names import ChainId, KeyId, chain_of


def chain_named(text: str) -> ChainId:
    """Return the chain named by `text`, which may be a chain ID or the ID of one of its keys."""
    return chain_of(KeyId(text))


def key_named(text: str) -> KeyId:
    """Return the key named by `text`. A chain ID names the chain's first key."""
    return KeyId(text)
