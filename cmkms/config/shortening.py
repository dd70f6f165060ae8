"""Shorten messages that quote users' text, which can be as long as a whole file.

The terminal, the log and the key server's error responses all pass through `shorten`, so no message needs a limit of
its own. Redact first, because a shortened secret is no longer recognized.
"""

import re
from typing import Final

_MAX_CHARS: Final = 2000
"""Upper bound on a message, which leaves room for a command that lists nine replicas with their fingerprints."""
_MAX_WORD_CHARS: Final = 600
"""Upper bound on a word. No key, address or realistic path is this long."""
_MAX_LINES: Final = 1000
"""A report may have a few lines for each of 256 keys. Any more must come from quoted text."""
_EXCERPT_CHARS: Final = 80
_WORD: Final = re.compile(r"\S+")


def excerpt(text: str, limit: int = _EXCERPT_CHARS) -> str:
    """Return `text`, with an ellipsis in place of its middle if it exceeds `limit`."""
    if len(text) <= limit:
        return text
    tail_length = limit // 4
    head_length = limit - tail_length
    return f"{text[:head_length]}…{text[-tail_length:]}"


def shorten(message: str) -> str:
    """Shorten a message, but keep its start and its end, which give the source of a problem and the remedy."""
    if len(message) <= _MAX_WORD_CHARS:
        return message
    with_short_words = _WORD.sub(lambda word: excerpt(word[0]) if len(word[0]) > _MAX_WORD_CHARS else word[0], message)
    return excerpt(with_short_words, _MAX_CHARS)


def shorten_lines(report: str) -> str:
    """Shorten each line of a report."""
    lines = report.split("\n")
    return shorten(report) if len(lines) > _MAX_LINES else "\n".join(map(shorten, lines))
