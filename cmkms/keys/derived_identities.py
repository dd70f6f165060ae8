"""Ed25519 keys that every replica derives from the consensus key with HKDF.

The authority certifies the replicas' identities (`certificate.py`) so that they need no fingerprints. It must never be
stored or used to sign anything else. The other key is the only signer identity that a node accepts over `noise://`.
Neither key grants additional privileges, because any process that can derive them already has the consensus key.
"""

from __future__ import annotations

from typing import Final

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from cmkms.config.files import is_missing
from cmkms.config.home import Home
from cmkms.core.errors import UnavailableError
from cmkms.core.votes.names import KeyId
from cmkms.keys.consensus import ConsensusKey
from cmkms.keys.ed25519 import SEED_BYTES
from cmkms.keys.identity import Identity, load_identity
from cmkms.keys.types import WholeKey

_AUTHORITY: Final = b"cmkms peer authority v1"
_FOR_NODES: Final = b"cmkms noise identity v1"
"""The HKDF labels. They must never change, because all releases have to derive the same keys."""


def authority_of(key: ConsensusKey) -> Identity | None:
    """Return the CA shared by all replicas with this consensus key, or None if this replica lacks the whole key."""
    return _derive(key, _AUTHORITY)


def identity_for_nodes(home: Home, key_id: KeyId, key: ConsensusKey) -> Identity:
    """Return the identity for `noise://` connections. All replicas share it, because a node accepts only one.

    It is read from a file in the home directory or, failing that, derived from the consensus key. Raises
    `UnavailableError` if neither is possible.
    """
    file = home.noise_key_file(key_id)
    identity = _derive(key, _FOR_NODES) if is_missing(file) else load_identity(file)
    if identity is None:
        raise UnavailableError(
            f"{file}: no such file, and this replica has no whole consensus key to derive it from. Over noise://, all "
            "replicas must share one identity: copy the file from another replica, or put the same new node_key.json "
            "at that path on each"
        )
    return identity


def _derive(key: ConsensusKey, purpose: bytes) -> Identity | None:
    if not isinstance(key, WholeKey):
        return None
    return Identity.from_seed(HKDF(SHA256(), SEED_BYTES, salt=None, info=purpose).derive(key.scalar()))
