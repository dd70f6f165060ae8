"""CometBFT's JSON form of keys: `{"type": "tendermint/PrivKeyEd25519", "value": "<base64>"}`.

It must never guess between the forms of a private key, because each loads as some key, and the wrong one is another
validator. Errors must not contain a value.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final, TypeVar, cast

from cmkms.config.files import normalise_utf8
from cmkms.core.errors import SecretFileError
from cmkms.core.json_text import read_json
from cmkms.keys.ed25519 import GO_PRIVATE_BYTES, SEED_BYTES

T = TypeVar("T")

Forms = Mapping[str, Callable[[bytes], T]]
"""The expected type names, each with a function that reads the value. It raises ValueError with a reason."""

MAX_KEY_FILE_BYTES: Final = 16 * 1024
"""An Ed25519 file has 345 bytes; CometBFT's longest key (ML-DSA-65) about 8 KiB, and must be readable to be refused."""

_TYPE_NAME: Final = re.compile(r"(?:[a-z]{1,12}/|/tm\.)(?:Priv|Pub)Key[A-Za-z0-9_]{1,16}")
"""Errors contain the type name. A text of another form may be the key itself in the wrong field."""

_OTHER_KEY_TYPES: Final = ("secp256k1eth", "sr25519", "bls12_381", "mldsa65")
"""Types of some CometBFT releases that are not supported, in lower case."""

_HEX_KEY: Final = re.compile(r"[0-9A-Fa-f]{128}")
"""Go's 64 bytes. The second half proves that they are an Ed25519 key."""
_HEX_SEED: Final = re.compile(rb"[0-9A-Fa-f]{64}")
"""32 bytes: a private key of any type, or a public one."""

_RESTORE: Final = "it was damaged or edited: restore the file from its backup, as it was made"

_BARE_FORMS: Final = {
    32: "a bare base64 32-byte seed (the form of tmkms' softsign and identity files)",
    64: "a bare base64 64-byte key (the form of cosmos/kms, or an expanded key of tmkms)",
    96: "a bare base64 96-byte key (an export of a YubiHSM)",
}
"""By size (tmkms' src/keyring/ed25519/signing_key.rs)."""


def parse_key_document(content: bytes, path: Path, expected: str) -> dict[str, object]:
    """Parse the JSON object of a key file. `expected` describes it in errors. Raises SecretFileError.

    Repeated fields are refused, because Go and Python read them differently.
    """
    text = normalise_utf8(content).decode(errors="replace")
    if not text.lstrip().startswith("{"):
        raise SecretFileError(f"{path}: is {_describe_bare(content)}, expected {expected}")
    try:
        document: object = read_json(text, object_pairs_hook=_without_repetition)
    except _RepeatedFieldError:
        raise SecretFileError(f"{path}: has a field twice, expected {expected}") from None
    except ValueError:
        # The decoder's own error contains the text.
        raise SecretFileError(f"{path}: is not valid JSON, expected {expected}; is the file whole?") from None
    # A valid JSON text that starts with a brace is an object.
    return cast("dict[str, object]", document)


class _RepeatedFieldError(Exception):
    """A JSON object names a field twice."""


def _without_repetition(pairs: list[tuple[str, object]]) -> dict[str, object]:
    fields = dict(pairs)
    if len(fields) != len(pairs):
        raise _RepeatedFieldError
    return fields


def _describe_bare(content: bytes) -> str:
    """Describe a file that is no JSON object. Its name does not help: softsign keys are named .json, too."""
    text = content.strip()
    if not text:
        return "empty"
    decoded = _decode_base64(text.decode("latin-1"))
    if decoded is not None and len(decoded) in _BARE_FORMS:
        return _BARE_FORMS[len(decoded)]
    if _HEX_SEED.fullmatch(text):
        return "32 bytes in hex (if they are an Ed25519 seed: xxd -r -p FILE | base64)"
    if len(content) in {SEED_BYTES, GO_PRIVATE_BYTES}:
        return f"{len(content)} raw bytes"
    return "not a JSON object"


def decode_bare_key(content: bytes, loaders: Mapping[int, Callable[[bytes], T]], path: Path) -> T | None:
    """Read a file with only a key, in base64, or Go's 64 bytes in hex. `loaders`: by number of bytes.

    Returns None for other content. A loader raises ValueError with a reason. Raises SecretFileError.
    """
    text = normalise_utf8(content).decode(errors="replace").strip()
    value = bytes.fromhex(text) if _HEX_KEY.fullmatch(text) else _decode_base64(text) or b""
    load = loaders.get(len(value))
    return None if load is None else _load_value(value, load, "the key", path)


def decode_entry(entry: object, field: str, forms: Forms[T], path: Path) -> T:
    """Read the key in the document's `field`, an object with a type and a value. Raises SecretFileError."""
    match entry:
        case {"type": str(found), "value": str(encoded)} | {"@type": str(found), "value": str(encoded)}:
            pass
        case _:
            form = f'{{"type": "{next(iter(forms))}", "value": "<base64>"}}'
            raise SecretFileError(f"{path}: {field} is missing or is not {form}")
    if found not in forms:
        expected = " or ".join(forms)
        raise SecretFileError(f"{path}: {field}.type is {_describe_type(found)}, expected {expected}")
    value = _decode_base64(encoded)
    if value is None:
        raise SecretFileError(f"{path}: {field}.value is not base64; {_RESTORE}")
    return _load_value(value, forms[found], f"{field}.value", path)


def _load_value(value: bytes, read: Callable[[bytes], T], name: str, path: Path) -> T:
    try:
        return read(value)
    except ValueError as error:
        raise SecretFileError(f"{path}: {name} {error}") from None


def _describe_type(found: str) -> str:
    shown = f"'{found}'" if _TYPE_NAME.fullmatch(found) else "no type of a key"
    plain = found.lower().replace("ml_dsa_65", "mldsa65")
    if any(other in plain for other in _OTHER_KEY_TYPES):
        return f"{shown}, which is not in this release"
    return shown


def _decode_base64(text: str) -> bytes | None:
    try:
        return base64.b64decode(text, validate=True)
    except ValueError:
        return None
