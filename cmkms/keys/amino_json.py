"""Parse CometBFT's Amino JSON key format: `{"type": "tendermint/PrivKeyEd25519", "value": "<base64>"}`.

We never guess a private key's format, because every interpretation yields a valid key and a wrong guess would sign as a
different validator. Error messages must never include a key's value.
"""

import base64
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final, cast

from cmkms.core.errors import SecretFileError
from cmkms.core.json_text import read_json

type Forms[T] = Mapping[str, Callable[[bytes], T]]
"""Maps each expected type name to a function that loads the value, or raises `ValueError` with a reason."""

MAX_KEY_FILE_BYTES: Final = 16 * 1024
"""Upper bound on a key file. Ed25519 needs 345 bytes, but we must read ML-DSA-65 (8 KiB) to reject it by name."""

_TYPE_NAME: Final = re.compile(r"(?:[a-z]{1,12}/|/tm\.)(?:Priv|Pub)Key[A-Za-z0-9_]{1,16}")
"""Matches type names that are safe to show in an error. Anything else could be a key pasted into the wrong field."""


_HEX_KEY: Final = re.compile(r"[0-9A-Fa-f]{128}")
"""Go's 64-byte key format in hex. Its second half proves that it is an Ed25519 key."""

_RESTORE: Final = "the file was corrupted or edited; restore an unmodified copy from your backup"


def parse_key_document(content: bytes, path: Path, expected: str) -> dict[str, object]:
    """Parse the JSON object in a key file, or raise a `SecretFileError` that includes `expected`.

    Duplicate fields are rejected, because Go and Python interpret them differently.
    """
    try:
        document: object = read_json(content, object_pairs_hook=_reject_duplicate_fields)
    except _RepeatedFieldError:
        raise SecretFileError(f"{path} has a duplicate field, expected {expected}") from None
    except ValueError:
        document = None  # The decoder's own error contains the file's contents.
    if not isinstance(document, dict):
        raise SecretFileError(f"{path} is not a complete JSON object, expected {expected}")
    return cast("dict[str, object]", document)


class _RepeatedFieldError(Exception):
    """A JSON object has a duplicate field."""


def _reject_duplicate_fields(pairs: list[tuple[str, object]]) -> dict[str, object]:
    fields = dict(pairs)
    if len(fields) != len(pairs):
        raise _RepeatedFieldError
    return fields


def decode_bare_key[T](content: bytes, loaders: Mapping[int, Callable[[bytes], T]], path: Path) -> T | None:
    """Load a file that contains only a key, either in base64 or as Go's 64 bytes in hex. Return None otherwise.

    `loaders` maps each key length to a function that loads the key or raises `ValueError` with a reason, which is
    re-raised as `SecretFileError`.
    """
    text = content.decode("utf-8-sig", errors="replace").strip()
    value = bytes.fromhex(text) if _HEX_KEY.fullmatch(text) else _decode_base64(text)
    if value is None or len(value) not in loaders:
        return None
    return _load_value(value, loaders[len(value)], "the key", path)


def decode_entry[T](entry: object, field: str, forms: Forms[T], path: Path) -> T:
    """Load the key from a `{"type": ..., "value": ...}` entry named `field`.

    Raises `SecretFileError` if it is invalid.
    """
    match entry:
        case {"type": str(type_name), "value": str(encoded)} | {"@type": str(type_name), "value": str(encoded)}:
            pass  # The pattern has bound `type_name` and `encoded`.
        case _:
            expected_form = f'{{"type": "{next(iter(forms))}", "value": "<base64>"}}'
            raise SecretFileError(f"{path}: {field} is missing or is not {expected_form}")
    if type_name not in forms:
        expected = " or ".join(forms)
        shown = f"'{type_name}'" if _TYPE_NAME.fullmatch(type_name) else "not a key type"
        raise SecretFileError(f"{path}: {field}.type is {shown}, expected {expected}")
    value = _decode_base64(encoded)
    if value is None:
        raise SecretFileError(f"{path}: {field}.value is not valid base64: {_RESTORE}")
    return _load_value(value, forms[type_name], f"{field}.value", path)


def _load_value[T](value: bytes, read: Callable[[bytes], T], name: str, path: Path) -> T:
    try:
        return read(value)
    except ValueError as error:
        raise SecretFileError(f"{path}: {name} {error}") from None


def _decode_base64(text: str) -> bytes | None:
    try:
        return base64.b64decode(text, validate=True)
    except ValueError:
        return None
