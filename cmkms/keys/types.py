"""The supported consensus key types: Ed25519 and secp256k1."""

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from cmkms.keys import ed25519, secp256k1
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.ed25519_scalar import Ed25519ScalarKey
from cmkms.keys.secp256k1 import Secp256k1Key

WholeKey = Ed25519Key | Ed25519ScalarKey | Secp256k1Key
"""A consensus key that this process holds in its entirety."""

SECRET_BYTES: Final = 32


class KeyType(Struct, frozen=True):
    """The names, sizes and operations of one key type."""

    name: str
    """CometBFT's name for the type (`crypto.PubKey.Type`)."""
    pub_key_name: str
    """The type name of a public key in genesis and key files."""
    priv_key_name: str
    """The type name of a private key in key files."""
    pub_key_bytes: int
    address: Callable[[bytes], str]
    """Returns the validator address for a public key, as 40 uppercase hex digits."""
    verify: Callable[[bytes, bytes, bytes], bool]
    """Given a public key, sign-bytes and a signature, returns whether the signature is valid."""
    make: Callable[[bytes], WholeKey]
    """Creates a key from `SECRET_BYTES` random bytes."""
    load: Callable[[bytes], WholeKey]
    """Loads the `value` field of a key file, or raises `ValueError` with a message that does not reveal the value."""
    why_not_in_shares: str = ""
    """The reason keys of this type cannot be split into shares, or empty if they can."""

    def check_pub_key(self, pub_key: bytes) -> bytes:
        """Return `pub_key` if it has the right length for this type, and raise `ValueError` otherwise."""
        if len(pub_key) != self.pub_key_bytes:
            reason = f"is {len(pub_key)} bytes long, expected {self.pub_key_bytes}"
            raise ValueError(f"{reason}; restore the file from your backup")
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
    why_not_in_shares="a secp256k1 key cannot be split into shares, so every replica holds the whole key",
)

KEY_TYPES: Final = {kind.name: kind for kind in (ED25519, SECP256K1)}


def type_of(pub_key: bytes) -> KeyType:
    """Return a public key's type, based on its length. Raises `ValueError` if no type matches."""
    for kind in KEY_TYPES.values():
        if kind.pub_key_bytes == len(pub_key):
            return kind
    raise ValueError(f"no supported key type has {len(pub_key)}-byte public keys")


def address_of(pub_key: bytes) -> str:
    """Return a validator's address as 40 uppercase hex digits."""
    return type_of(pub_key).address(pub_key)


def signed_by(pub_key: bytes, sign_bytes: bytes, signature: bytes) -> bool:
    return type_of(pub_key).verify(pub_key, sign_bytes, signature)
