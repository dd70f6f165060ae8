"""Copy a replica's home to the temporary pod in which apply.sh checks a configuration: `python3 -c PROGRAM STEP`.

The copy passes through the API server and the operator's machine, neither of which should see a key share. It is
therefore encrypted to a key that exists only in the temporary pod's memory. Every step runs in its pod's home.
"""

from __future__ import annotations

import hashlib
import json
import os
import sys
from contextlib import suppress
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

MEMORY = Path("/dev/shm")  # noqa: S108 - private to the pod
KEY_BYTES = 32
NONCE = bytes(12)
"""The sender's key is new every time, so each cipher encrypts only one message."""


def prepare() -> bytes:
    """Generate the temporary pod's key, and return its public half in hex."""
    key = X25519PrivateKey.generate()
    (MEMORY / "home-key").write_bytes(key.private_bytes_raw())
    return key.public_key().public_bytes_raw().hex().encode()


def send(recipient: str) -> bytes:
    """Return the home's files, encrypted to a public key. The temporary pod has its own config.toml."""
    files = {}
    for path in Path().rglob("*"):
        # The replica is running, so its temporary files come and go.
        with suppress(FileNotFoundError):
            if path.is_file() and path != Path("config.toml"):
                files[str(path)] = path.read_bytes().hex()
    key = X25519PrivateKey.generate()
    encrypted = _cipher(key, bytes.fromhex(recipient)).encrypt(NONCE, json.dumps(files).encode(), None)
    return key.public_key().public_bytes_raw() + encrypted


def receive(message: bytes) -> None:
    """Write the files from `send`, and tell the pod's command to proceed."""
    key = X25519PrivateKey.from_private_bytes((MEMORY / "home-key").read_bytes())
    sender = message[:KEY_BYTES]
    encrypted = message[KEY_BYTES:]
    for name, content in json.loads(_cipher(key, sender).decrypt(NONCE, encrypted, None)).items():
        path = Path(name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(bytes.fromhex(content))
    (MEMORY / "home-copied").touch()


def _cipher(own: X25519PrivateKey, other: bytes) -> AESGCM:
    return AESGCM(hashlib.sha256(own.exchange(X25519PublicKey.from_public_bytes(other))).digest())


if __name__ == "__main__":
    os.umask(0o077)
    match sys.argv[1:]:
        case ["prepare"]:
            sys.stdout.buffer.write(prepare())
        case ["send", recipient]:
            sys.stdout.buffer.write(send(recipient))
        case ["receive"]:
            receive(sys.stdin.buffer.read())
