"""Lenient parsing of keys, digests and ciphertexts, and the encoding of signed messages.

The parsers accept line breaks, a `0x` prefix and uppercase letters. docs/secrets/PROTOCOL.md specifies the bytes that
applications and key servers sign.
"""

import base64
import hashlib
import json
import re
from collections.abc import Callable
from typing import Annotated, Final

import msgspec

_SHA256: Final = re.compile(r"(?:sha256:)?([0-9a-f]{64})")


def from_base64(text: str) -> bytes:
    """Decode base64, ignoring whitespace. Raises `ValueError` if it is invalid."""
    return base64.b64decode("".join(text.split()), validate=True)


def to_base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def from_hex(text: str) -> bytes:
    """Decode hex, with or without a `0x` prefix. Raises `ValueError` if it is invalid."""
    return bytes.fromhex(text.strip().lower().removeprefix("0x"))


def decoded(decode: Callable[[str], bytes], text: object) -> bytes:
    """Return `decode(text)`, or `b""` if `text` is invalid or not a string."""
    try:
        return decode(text) if isinstance(text, str) else b""
    except ValueError:
        return b""


def image_digest(text: str) -> str:
    """Normalize an image digest to the form that registries use: `sha256:` followed by lowercase hex."""
    match = _SHA256.fullmatch(text.strip().lower())
    return f"sha256:{match[1]}" if match else text


def digest_of(value: object) -> str:
    return hashlib.sha256(msgspec.json.encode(value, order="sorted")).hexdigest()[:32]


SIGNATURE_HEADER: Final = "kms-signature"

RequestNonce = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{32}\Z")]
"""Sixteen random bytes in hex, which tie a signed response to its request."""


def signed_fields(purpose: str, *fields: object) -> bytes:
    """Return the bytes to sign. `purpose` keeps a signature from being valid for any other kind of message."""
    return json.dumps([purpose, *fields]).encode()


def statement(app_id: str, image_digest: str, at: int, rsa_digest: str) -> bytes:
    """Return the bytes that an application signs. `at` is a Unix time; `image_digest` is empty for `/app/sign`."""
    return signed_fields("cmkms application", app_id, image_digest, at, rsa_digest)


def signed_reply(body: bytes, rsa_digest: str) -> bytes:
    """Return the bytes that a key server signs. `rsa_digest` is the digest of the client's RSA key, if any."""
    return b"cmkms kms reply v1" + rsa_digest.encode() + b"\n" + body
