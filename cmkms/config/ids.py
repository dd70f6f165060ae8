"""Converts text that may be either a chain id or a key id, where it enters the program."""

from __future__ import annotations

from cmkms.core.votes.names import ChainId, KeyId, chain_of


def chain_named(text: str) -> ChainId:
    """Return the chain that an operator or a control request names, by its own id or by that of one of its keys."""
    return chain_of(KeyId(text))


def key_named(text: str) -> KeyId:
    """Return the key that an operator or a control request names. A chain id names the first key of the chain."""
    return KeyId(text)
