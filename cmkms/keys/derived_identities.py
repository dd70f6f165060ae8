"""Ed25519 keys that every replica derives from the consensus key.

The authority certifies the replicas' identities (`certificate.py`), so that they need no fingerprints. It must never be
stored, nor sign anything else. The identity for nodes is the only signer that a node accepts at `noise://`. Both give
no additional power, because a process that derives them has the consensus key.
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
"""All releases must derive the same keys, so these never change."""


def authority_of(key: ConsensusKey) -> Identity | None:
    """Return the authority of all replicas with this consensus key; None if the whole key is not here."""
    return _derive(key, _AUTHORITY)


def identity_for_nodes(home: Home, key_id: KeyId, key: ConsensusKey) -> Identity:
    """Return the identity at `noise://`, which all replicas share, because a node accepts one signer there.

    It is read from a file in the home, or else derived from the key. Raises UnavailableError without either.
    """
    file = home.noise_key_file(key_id)
    identity = _derive(key, _FOR_NODES) if is_missing(file) else load_identity(file)
    if identity is None:
        raise UnavailableError(
            f"{file}: no such file, and the whole consensus key, which would do as well, is not here; at noise:// all "
            f"replicas are one signer: copy the file from another one, or put the same new node_key.json there on each"
        )
    return identity


def _derive(key: ConsensusKey, purpose: bytes) -> Identity | None:
    if not isinstance(key, WholeKey):
        return None
    return Identity.from_seed(HKDF(SHA256(), SEED_BYTES, salt=None, info=purpose).derive(key.scalar()))
