"""Passphrase-encrypted (sealed) files, using Argon2id (RFC 9106) and AES-256-GCM.

A file has two lines. The first is a JSON header with the key derivation parameters and the secret's owner. The second
is the base64 of the nonce, ciphertext and tag, and the tag also authenticates the header. We never decrypt a secret
that belongs to another replica, chain or purpose, and never show a passphrase or secret in an error.
"""

import codecs
import json
import threading
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec import Struct
from nacl.pwhash import argon2id
from nacl.utils import random as random_bytes

from cmkms.common.unpicklable import Unpicklable
from cmkms.config.files import is_missing
from cmkms.config.home import read_secret
from cmkms.config.ids import chain_named
from cmkms.core.errors import AlreadyThereError, SecretFileError
from cmkms.core.files import create_durably
from cmkms.core.json_text import read_json
from cmkms.keys.file import encode_key
from cmkms.keys.stores.store import TextStore
from cmkms.keys.types import WholeKey

MAX_SEALED_BYTES: Final = 64 * 1024

_FORMAT: Final = "cmkms sealed file v1"
_KDF: Final = "argon2id"
_PASSES: Final = 3
_MEMORY_BYTES: Final = 64 * 1024 * 1024
"""The second recommended option in RFC 9106, section 4, except that libsodium supports only one lane."""
_MAX_PASSES: Final = 64
_MAX_MEMORY_BYTES: Final = 2**30
"""Upper bounds on a file's parameters, so that it cannot make startup take minutes or exhaust the host's memory."""
_DERIVATION_LOCK: Final = threading.Lock()
"""Keys are loaded concurrently, and each derivation needs `_MEMORY_BYTES`."""
_SALT_BYTES: Final = 16
_KEY_BYTES: Final = 32
_NONCE_BYTES: Final = 12


class _Derivation(Struct, frozen=True):
    """The Argon2id parameters that turn a passphrase into a key. `memory` is in bytes."""

    salt: bytes
    passes: int
    memory: int


class _ParsedFile(NamedTuple):
    """A sealed file before decryption. `sealed` consists of the nonce, the ciphertext and the tag."""

    header: bytes
    derivation: _Derivation
    owner: dict[str, str]
    sealed: bytes


class Sealer(Unpicklable):
    """Encrypts and decrypts files with one passphrase.

    The first use takes about 0.1 s and 64 MiB, and later calls reuse the salt and the derived key. Nonces are random,
    which is safe for 2^32 files (NIST SP 800-38D, 8.3).
    """

    def __init__(self, passphrase: bytes) -> None:
        self._passphrase = passphrase
        self._derivation = _Derivation(random_bytes(_SALT_BYTES), _PASSES, _MEMORY_BYTES)
        self._keys: dict[tuple[_Derivation, bytes], bytes] = {}

    def seal(self, secret: bytes, bound_to: Mapping[str, str]) -> bytes:
        """Return the contents of a file that encrypts `secret`. Its owner, `bound_to`, is stored in plaintext."""
        derivation = self._derivation
        salt = b64encode(derivation.salt).decode()
        kdf = {"kdf": _KDF, "passes": derivation.passes, "memory": derivation.memory, "salt": salt}
        header = json.dumps({"form": _FORMAT, **kdf, "for": dict(bound_to)}).encode()
        nonce = random_bytes(_NONCE_BYTES)
        sealed = AESGCM(self._derive_key(derivation, self._passphrase)).encrypt(nonce, secret, header)
        return header + b"\n" + b64encode(nonce + sealed) + b"\n"

    def open(self, content: bytes, path: Path, bound_to: Mapping[str, str]) -> bytes:
        """Decrypt a file's contents, or raise a `SecretFileError` that mentions `path`."""
        header, derivation, owner, sealed = _parse(content, path)
        _check_owner(owner, bound_to, path)
        for passphrase in (self._passphrase, *_legacy_forms(self._passphrase)):
            with suppress(InvalidTag, ValueError):
                key = self._derive_key(derivation, passphrase)
                secret = AESGCM(key).decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], header)
                # Seal later files with the same salt, so that they need no further key derivation.
                self._derivation = derivation
                return secret
        raise SecretFileError(f"cannot decrypt {path}: the passphrase is wrong or the file is corrupt")

    def _derive_key(self, derivation: _Derivation, passphrase: bytes) -> bytes:
        if (derivation, passphrase) not in self._keys:
            with _DERIVATION_LOCK:
                self._keys[derivation, passphrase] = argon2id.kdf(
                    _KEY_BYTES, passphrase, derivation.salt, derivation.passes, derivation.memory
                )
        return self._keys[derivation, passphrase]


def _check_owner(owner: Mapping[str, str], expected: Mapping[str, str], path: Path) -> None:
    """Raise `SecretFileError` if a file was encrypted for another replica, chain, cluster or purpose."""
    for name in sorted(expected.keys() | owner.keys()):
        if owner.get(name) != expected.get(name):
            reason = f"it was encrypted for {name} {owner.get(name)!r}, not {expected.get(name)!r}"
            raise SecretFileError(f"{path}: {reason}; an encrypted file works only where it was created")


def _legacy_forms(passphrase: bytes) -> Iterator[bytes]:
    """Yield the forms in which releases before 0.1.0 read this passphrase from a file written on Windows.

    They kept the byte order mark, the encoding and, for UTF-16, the line ending as part of the passphrase.
    """
    yield codecs.BOM_UTF8 + passphrase
    with suppress(UnicodeDecodeError):
        for text in (passphrase.decode() + "\r\n", passphrase.decode()):
            yield codecs.BOM_UTF16_LE + text.encode("utf-16-le")


class OwnSealer:
    """Encrypts the secrets of one replica and chain. `passphrase` is called lazily, on first use."""

    def __init__(self, holds: str, replica: str, chain: str, passphrase: Callable[..., bytes]) -> None:
        """Bind the sealer to the kind of secret in `holds`, so that one kind cannot be substituted for another."""
        self._bound_to = {"holds": holds, "replica": replica, "chain": chain}
        self._passphrase = passphrase
        self._sealer: Sealer | None = None

    def prepare(self) -> None:
        """Derive the key ahead of time, because key derivation is slow."""
        self.seal(b"", b"")

    def seal(self, secret: bytes, pub_key: bytes) -> bytes:
        """Return the contents of a file that encrypts `secret`. The validator's `pub_key` identifies the cluster."""
        if self._sealer is None:
            self._sealer = Sealer(self._passphrase(again=True))  # A prompt asks twice, to catch a typo.
        return self._sealer.seal(secret, self._bound_to | {"cluster": pub_key.hex()})

    def open(self, content: bytes, path: Path) -> bytes:
        """Decrypt a file, or raise `OperatorError`. The caller must check that it holds the expected key."""
        owner = sealed_for(content, path)
        # Accept whichever validator the file names, since the caller checks the key itself.
        bound_to = self._bound_to | {"cluster": owner.get("cluster", "")}
        # Also accept another key ID of the same chain, because a new host may have encrypted its key before it learned
        # which of the chain's keys that is.
        stored_key_id = owner.get("chain", "")
        if chain_named(stored_key_id) == chain_named(bound_to["chain"]):
            bound_to["chain"] = stored_key_id
        if self._sealer is None:
            self._sealer = Sealer(self._passphrase(again=False))
        return self._sealer.open(content, path, bound_to)


class EitherSealer:
    """Supports a passphrase change by decrypting with the old or new passphrase and encrypting with the new one."""

    def __init__(self, before: OwnSealer | None, after: OwnSealer) -> None:
        """Pass None for `before` if the files were not encrypted."""
        self._old_sealer = before
        self._new_sealer = after
        self.seal = after.seal

    def open(self, content: bytes, path: Path) -> bytes:
        if self._old_sealer is not None:
            with suppress(SecretFileError):
                return self._old_sealer.open(content, path)
        return self._new_sealer.open(content, path)


class SealedFile(TextStore):
    """A store of encrypted key files. Names are paths."""

    def __init__(self, sealer: OwnSealer) -> None:
        self._sealer = sealer

    def read(self, name: str) -> bytes:
        return self._sealer.open(read_secret(Path(name), MAX_SEALED_BYTES), Path(name))

    def create_secret(self, name: str, secret: str, pub_key: bytes = b"") -> None:
        if not is_missing(Path(name)):
            raise AlreadyThereError(name)
        create_durably(Path(name), self._sealer.seal(secret.encode(), pub_key))

    def create(self, name: str, key: WholeKey) -> None:
        self.create_secret(name, encode_key(key).decode(), key.pub_key)


def sealed_for(content: bytes, path: Path) -> dict[str, str]:
    """Return the owner in a file's header, which is unauthenticated until decryption. Raises `SecretFileError`."""
    return _parse(content, path).owner


def _parse(content: bytes, path: Path) -> _ParsedFile:
    """Split a sealed file into its parts. Raises `SecretFileError` if it is malformed or too costly to decrypt."""
    header, _, rest = content.partition(b"\n")
    with suppress(ValueError):
        sealed = b64decode(rest.strip(), validate=True)
        match read_json(header):
            case {
                "form": str(form),
                "kdf": str(kdf),
                "passes": int(passes),
                "memory": int(memory),
                "salt": str(salt),
                "for": dict(bound_to),
            } if form == _FORMAT and kdf == _KDF:
                if passes <= _MAX_PASSES and memory <= _MAX_MEMORY_BYTES:
                    derivation = _Derivation(b64decode(salt, validate=True), passes, memory)
                    return _ParsedFile(header, derivation, bound_to, sealed)
    raise SecretFileError(f"{path} was not encrypted by cmkms, or is corrupt")
