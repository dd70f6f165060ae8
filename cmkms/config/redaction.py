"""Redact secrets that were pasted into the wrong place, so that they never appear in messages, logs or pages."""

import re
from typing import Final
from urllib.parse import urlsplit

REDACTED: Final = "(not shown)"

_BASE64: Final = re.compile(r"(?<![\w+/])[A-Za-z0-9+/]{43,}={0,2}(?![\w+/])")
_KEY_LENGTHS: Final = frozenset({43, 44, 86, 87, 88, 128})
"""The possible lengths of 32, 64 and 96 bytes in base64."""
_MIN_CAPITALS: Final = 6
"""Minimum number of capitals in a random key. One key in 10,000 has fewer, while paths rarely have this many."""
_HEX: Final = re.compile(r"(?<!\w)(?:[0-9A-Fa-f]{64}){1,2}(?!\w)")
_MNEMONIC: Final = re.compile(r"\b[a-z]{3,8}(?:\s+[a-z]{3,8}){11,23}\b")
_KEY_FILE: Final = re.compile(r"PRIVATE KEY|priv_?key|privateShard", re.IGNORECASE)
_QUERY: Final = re.compile(r"(?<=\?)[^\s?]+=[^\s?]+")
_PASSWORD: Final = re.compile(r"(?<=://)[^/@]*:[^/@]*(?=@)")


def is_key(text: str) -> bool:
    """Return whether the entire text looks like a key (private or public), a key file or a mnemonic."""
    text = text.strip(" \t\r\n\"'")
    is_json_or_pem = "{" in text or "-----" in text
    if is_json_or_pem and _KEY_FILE.search(text):
        return True
    if _BASE64.fullmatch(text) and _looks_like_base64_key(text):
        return True
    return bool(_HEX.fullmatch(text) or _MNEMONIC.fullmatch(text))


def redact(text: str) -> str:
    """Replace everything in `text` that looks like a password, a URL's query, a mnemonic or a key."""
    if is_key(text):
        return REDACTED
    for pattern in (_PASSWORD, _QUERY, _MNEMONIC, _HEX):
        text = pattern.sub(REDACTED, text)
    return _BASE64.sub(lambda match: REDACTED if _looks_like_base64_key(match[0]) else match[0], text)


def redact_url(text: str) -> str:
    """Return a URL without its credentials, path or query, any of which may contain a provider's API key."""
    parts = urlsplit(text if "://" in text else f"//{text}")
    scheme = f"{parts.scheme}://" if parts.scheme else ""
    host_and_port = parts.netloc.rpartition("@")[2]
    has_more = any((parts.path.strip("/"), parts.query, parts.fragment))
    ellipsis = "/..." if has_more else ""
    return f"{scheme}{host_and_port}{ellipsis}"


def _looks_like_base64_key(text: str) -> bool:
    return len(text) in _KEY_LENGTHS and sum(map(str.isupper, text)) >= _MIN_CAPITALS
