"""The types of consensus keys, each with one description."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from cmkms.keys import ed25519, secp256k1
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.ed25519_scalar import Ed25519ScalarKey
from cmkms.keys.secp256k1 import Secp256k1Key

WholeKey = Ed25519Key | Ed25519ScalarKey | Secp256k1Key
"""A consensus key that this process has as a whole."""

SECRET_BYTES: Final = 32


class KeyType(Struct, frozen=True):
    """The properties of a key type."""

    name: str
    """CometBFT's name (crypto.PubKey.Type)."""
    pub_key_name: str
    """Its public keys' type name in genesis and key files."""
    priv_key_name: str
    """Its private keys' type name in key files."""
    pub_key_bytes: int
    address: Callable[[bytes], str]
    """Returns the validator's address of a public key: 40 upper-case hex digits."""
    verify: Callable[[bytes, bytes, bytes], bool]
    """Returns whether a signature is valid, by public key and sign-bytes."""
    make: Callable[[bytes], WholeKey]
    """Makes a key from `SECRET_BYTES` random bytes."""
    load: Callable[[bytes], WholeKey]
    """Makes a key from the `value` in a key file. Raises ValueError with a reason that does not show the value."""
    why_not_in_shares: str = ""
    """Why it cannot have key shares; empty if it can."""

    def check_pub_key(self, pub_key: bytes) -> bytes:
        """Return a public key that may be of this type. Raises ValueError."""
        if len(pub_key) != self.pub_key_bytes:
            reason = f"has {len(pub_key)} bytes, expected {self.pub_key_bytes}"
            raise ValueError(f"{reason}; restore the file from its backup")
        return pub_key


ED25519: Final = KeyType(
    name="ed25519",
    pub_key_name="tendermint/PubKeyEd25519",
    priv_key_name="tendermint/PrivKeyEd25519",
    pub_key_bytes=32,
    address=ed25519.address_of,
    verify=ed25519.verify,
    make=Ed25519Key,
    load=Ed25519Key.load,
)

SECP256K1: Final = KeyType(
    name="secp256k1",
    pub_key_name="tendermint/PubKeySecp256k1",
    priv_key_name="tendermint/PrivKeySecp256k1",
    pub_key_bytes=secp256k1.PUB_KEY_BYTES,
    address=secp256k1.address_of,
    verify=secp256k1.verify,
    make=Secp256k1Key,
    load=Secp256k1Key,
    why_not_in_shares="a secp256k1 key cannot be in shares: each replica has the whole key",
)

KEY_TYPES: Final = {kind.name: kind for kind in (ED25519, SECP256K1)}


def type_of(pub_key: bytes) -> KeyType:
    """Return the type of a public key by its size. Raises ValueError."""
    for kind in KEY_TYPES.values():
        if kind.pub_key_bytes == len(pub_key):
            return kind
    raise ValueError(f"no type of key has public keys of {len(pub_key)} bytes")


def address_of(pub_key: bytes) -> str:
    """Return a validator's address: 40 upper-case hex digits."""
    return type_of(pub_key).address(pub_key)


def signed_by(pub_key: bytes, sign_bytes: bytes, signature: bytes) -> bool:
    return type_of(pub_key).verify(pub_key, sign_bytes, signature)
