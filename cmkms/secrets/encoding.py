"""Parses keys, digests and ciphertexts in their usual forms: several lines, `0x`, capitals.

docs/secrets/PROTOCOL.md describes the bytes that applications and key servers sign.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable
from typing import Final

_SHA256: Final = re.compile(r"(?:sha256:)?([0-9a-f]{64})")


def from_base64(text: str) -> bytes:
    """Read base64, in one line or several. Raises ValueError."""
    return base64.b64decode("".join(text.split()), validate=True)


def to_base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def from_hex(text: str) -> bytes:
    """Read hex digits, with or without `0x`. Raises ValueError."""
    return bytes.fromhex(text.strip().lower().removeprefix("0x"))


def decoded(decode: Callable[[str], bytes], text: object) -> bytes:
    """Return what `decode` returns for this text; empty if the text is invalid, or no text."""
    try:
        return decode(text) if isinstance(text, str) else b""
    except ValueError:
        return b""


def image_digest(text: str) -> str:
    """Return an image's digest in the form of registries: `sha256:` and small letters."""
    found = _SHA256.fullmatch(text.strip().lower())
    return f"sha256:{found[1]}" if found else text


SIGNATURE_HEADER: Final = "kms-signature"


def statement(app_id: str, image_digest: str, at: int, rsa_digest: str) -> bytes:
    """Return the bytes that an application signs. `at`: Unix seconds; `image_digest` is empty for `/app/sign`."""
    return json.dumps(["cmkms application", app_id, image_digest, at, rsa_digest]).encode()


def signed_reply(body: bytes, rsa_digest: str) -> bytes:
    """Return the bytes that a key server signs. `rsa_digest`: the digest of the client's RSA key, if it sent one."""
    return b"cmkms kms reply v1" + rsa_digest.encode() + b"\n" + body
