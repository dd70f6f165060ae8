"""Ed25519 keys that every replica derives from the consensus key with HKDF.

The authority certifies the replicas' identities (`certificate.py`) so that they need no fingerprints. It must never be
stored or used to sign anything else. The other key is the only signer identity that a node accepts over `noise://`.
Neither key grants additional privileges, because any process that can derive them already has the consensus key.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from cmkms.config.files import is_missing
from cmkms.config.home import Home
from cmkms.core.files import make_private_dir
from cmkms.core.votes.names import KeyId
from cmkms.keys.consensus import ConsensusKey
from cmkms.keys.ed25519 import SEED_BYTES
from cmkms.keys.identity import Identity, load_identity, write_identity
from cmkms.keys.types import WholeKey

_AUTHORITY: Final = b"cmkms peer authority v1"
_FOR_NODES: Final = b"cmkms noise identity v1"
"""The HKDF labels. They must never change, because all releases have to derive the same keys."""


def authority_of(key: ConsensusKey) -> Identity | None:
    """Return the CA shared by all replicas with this consensus key, or None if this replica lacks the whole key."""
    return _derive(key, _AUTHORITY)


def identity_for_nodes(home: Home, key_id: KeyId, key: ConsensusKey) -> Identity | None:
    """Return the identity for `noise://` connections, or None if it is neither stored nor derivable from `key`.

    All replicas must share it, because a node accepts only one. Raises `SecretFileError` if a file is unusable.
    """
    return stored_noise_identity(home, key_id) or _derive(key, _FOR_NODES)


def stored_noise_identity(home: Home, key_id: KeyId) -> Identity | None:
    """Return the identity for `noise://` connections if it is on disk. May raise `SecretFileError`."""
    return settled_noise_identity(home, key_id) or _stored(home.provisional_noise_key_file(key_id))


def settled_noise_identity(home: Home, key_id: KeyId) -> Identity | None:
    """Return the identity for `noise://` connections, unless it is still provisional. May raise `SecretFileError`."""
    return _stored(home.noise_key_file(key_id))


def settle_noise_identity(home: Home, key_id: KeyId, identity: Identity) -> None:
    """Store the identity for `noise://` connections permanently. Raises `AlreadyThereError` if there is one."""
    make_private_dir(home.noise_key_file(key_id).parent)
    write_identity(home.noise_key_file(key_id), identity)
    with suppress(OSError):  # The settled identity takes precedence anyway.
        home.provisional_noise_key_file(key_id).unlink()


def _stored(file: Path) -> Identity | None:
    return None if is_missing(file) else load_identity(file)


def _derive(key: ConsensusKey, purpose: bytes) -> Identity | None:
    if not isinstance(key, WholeKey):
        return None
    return Identity.from_seed(HKDF(SHA256(), SEED_BYTES, salt=None, info=purpose).derive(key.scalar()))
