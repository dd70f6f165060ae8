"""Recognize keys without revealing them, both in the key file and in a variable that was given one by mistake."""

# ruff: noqa: INP001 - Ansible loads this file by path

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path

_MARKERS = re.compile(r"""["']priv_?key["']|(?m:^\s*priv_key:\s)|PrivKey(Ed|Secp)|PRIVATE KEY|\$ANSIBLE_VAULT""")
_PUBLIC = re.compile(r"--(recovery|pub-key)[=\s]+(?i:[0-9a-f]{64,66}|[a-z0-9+/]{43,44}=?)(?!\S)|\w+://\S+|#\w+")
"""Values that look like a key but are public: two options, a token or ID in a URL, and a fingerprint."""
_WORDS = re.compile(r"[\w+/.-]+=*", re.ASCII)
_ENCODED = re.compile(r"(0x)?[0-9A-Fa-f]{64,}|(?=.*[a-z])(?=.*[A-Z])(?=.*[0-9+=])[A-Za-z0-9+/]{43,}=*|[\w-]{43,}=")
"""At least 32 bytes in hex or base64. The lookaheads tell unpadded base64 from a long path."""
_RAW = re.compile(r"([0-9]{1,3}[,\s]+){31}[0-9]|[\x00-\x08\x0e-\x1f]")
"""A list of 32 byte values, or binary data."""


def holds_key(value: object) -> bool:
    """Return whether a value of any type contains something that looks like a private key or a key share."""
    text = _PUBLIC.sub(" ", _flatten(value))
    if _MARKERS.search(text) or _RAW.search(text):
        return True
    return any(_ENCODED.fullmatch(word) for word in _WORDS.findall(text.replace("\\n", " ")))


def _flatten(value: object) -> str:
    if isinstance(value, bytes):
        return " ".join(map(str, value))
    if isinstance(value, Mapping):
        return _flatten(list(value.items()))
    # Before ansible-core 2.19, a vaulted string is a sequence of characters that is not a `str`.
    if isinstance(value, Iterable) and not hasattr(value, "splitlines"):
        return " ".join(map(_flatten, value))
    return str(value)


def key_type(content: str) -> str:
    """Return the type of the consensus key in a key file, or an empty string if it is some other file."""
    text = str(content).strip().removeprefix("\ufeff")
    if _ENCODED.fullmatch(text):
        return "ed25519"  # tmkms and cosmos/kms store a bare key.
    with suppress(ValueError, LookupError, TypeError, AttributeError):
        document = json.loads(text)
        # A node_key.json has neither of these.
        if document["priv_key"]["value"] and document.keys() & {"address", "pub_key"}:
            return "secp256k1" if "Secp256k1" in document["priv_key"].get("type", "") else "ed25519"
    return ""


def public_key_in(path: str) -> str:
    """Return the public key that a key file states, or an empty string if it is encrypted or states none.

    Unlike a lookup, this keeps the private key out of Ansible, so it needs none of the checks in key_safety.yaml.
    """
    with suppress(OSError, ValueError, LookupError, TypeError):
        return str(json.loads(Path(path).read_bytes())["pub_key"]["value"])
    return ""


class FilterModule:
    """The entry point through which Ansible loads the filters."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"cmkms_holds_key": holds_key, "cmkms_key_type": key_type, "cmkms_public_key_in": public_key_in}
