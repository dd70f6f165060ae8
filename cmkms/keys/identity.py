"""The identity key, which authenticates a replica to nodes and peers. It uses the format of `node_key.json`.

It never signs votes and must never be the consensus key. Because a guard is activated with this identity
(docs/design/adr/0008), the key should be included in backups.
"""

import base64
import json
from dataclasses import dataclass, field
from pathlib import Path
from shlex import quote
from typing import Final

from nacl.signing import SigningKey
from nacl.utils import random as random_bytes

from cmkms.common.unpicklable import Unpicklable
from cmkms.config.files import is_missing
from cmkms.config.home import read_secret
from cmkms.core.errors import SecretFileError
from cmkms.core.files import create_durably
from cmkms.keys.amino_json import MAX_KEY_FILE_BYTES, decode_entry, parse_key_document
from cmkms.keys.ed25519 import SEED_BYTES, address_of, seed_of

_EXPECTED: Final = "CometBFT's node_key.json"
_KEY_TYPE: Final = "tendermint/PrivKeyEd25519"


@dataclass(frozen=True, slots=True)
class Identity(Unpicklable):
    """An Ed25519 key pair that authenticates connections.

    `node_id` is 40 lowercase hex digits, as in CometBFT's `p2p/key.go`.
    """

    seed: bytes = field(repr=False)
    public_key: bytes
    node_id: str

    @classmethod
    def generate(cls) -> Identity:
        """Generate an identity from the kernel's random number generator."""
        return cls.from_seed(random_bytes(SEED_BYTES))

    @classmethod
    def from_seed(cls, seed: bytes) -> Identity:
        public_key = bytes(SigningKey(seed).verify_key)
        return cls(seed, public_key, address_of(public_key).lower())


def load_identity(path: Path) -> Identity:
    """Load the identity key. Raises `SecretFileError` on failure."""
    if is_missing(path):
        raise SecretFileError(
            f"{path}: no such file. If this home had an identity, mount its disk or restore the file from your backup, "
            "because the other replicas expect it. Otherwise, "
            f"`cmkms init --home {quote(str(path.parent.parent))}` creates one without changing anything else"
        )
    document = parse_key_document(read_secret(path, MAX_KEY_FILE_BYTES), path, _EXPECTED)
    return Identity.from_seed(decode_entry(document.get("priv_key"), "priv_key", {_KEY_TYPE: seed_of}, path))


def create_identity(path: Path) -> Identity:
    """Generate an identity and write it with mode 0600. Raises `AlreadyThereError` if the file exists."""
    identity = Identity.generate()
    write_identity(path, identity)
    return identity


def write_identity(path: Path, identity: Identity) -> None:
    """Write an identity with mode 0600. Raises `AlreadyThereError` if the file exists."""
    secret = base64.b64encode(identity.seed + identity.public_key).decode("ascii")
    document = {"priv_key": {"type": _KEY_TYPE, "value": secret}}
    create_durably(path, json.dumps(document, separators=(",", ":")).encode("ascii"))
