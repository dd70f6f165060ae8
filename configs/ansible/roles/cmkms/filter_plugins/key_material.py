"""Recognize a key that was assigned to a variable by mistake, so that the playbook can stop before it prints it."""

# ruff: noqa: INP001 - Ansible loads this file by path

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping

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


class FilterModule:
    """The entry point through which Ansible loads the filter."""

    def filters(self) -> dict[str, Callable[[object], bool]]:
        return {"cmkms_holds_key": holds_key}
