"""Format and parse the timestamps and durations shown in the status."""

from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

_EARLIEST: Final = -62_135_596_800.0
_LATEST: Final = 253_402_300_799.0
"""Timestamps are clamped to the years 1 to 9999, because a corrupt file may contain any number."""


def rfc3339(unix: float) -> str:
    within = min(max(unix, _EARLIEST), _LATEST)
    return datetime.fromtimestamp(within, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def to_minute(rfc3339: str) -> str:
    """Shorten a timestamp for display, as in `2026-12-21 07:00`."""
    return rfc3339[:16].replace("T", " ")


def to_second(rfc3339: str) -> str:
    return f"{rfc3339[:10]} {rfc3339[11:19]}"


def unix(rfc3339: str) -> float | None:
    """Convert an RFC 3339 timestamp to Unix time, or return None if it is invalid."""
    with suppress(ValueError):
        return datetime.fromisoformat(rfc3339).timestamp()
    return None


def duration(seconds: float) -> str:
    """Format a duration using its two largest units."""
    minutes, hours, days = (int(seconds // size) for size in (60, 3600, 86400))
    if not minutes:
        return f"{seconds:.1f} s"
    if not hours:
        return f"{minutes} min {int(seconds % 60)} s"
    return f"{hours} h {minutes % 60} min" if not days else f"{days} d {hours % 24} h"


def short_duration(seconds: float) -> str:
    """Format a duration in seconds or milliseconds, with about two significant digits."""
    value, unit = (seconds, "s") if seconds >= 1 else (seconds * 1000, "ms")
    if value >= 10:  # noqa: PLR2004 - two significant digits: 12, 1.2, 0.12
        return f"{value:.0f} {unit}"
    digits = 1 if value >= 1 else 2
    return f"{value:.{digits}f} {unit}"
