"""Turns Ctrl-C, SIGTERM and SIGHUP into a flag that a demo polls.

A `KeyboardInterrupt` can be raised between any two instructions, such as after a directory or a process is created but
before it is registered for cleanup, or during the cleanup itself. A flag takes effect only where it is checked.
"""

import signal
from types import FrameType
from typing import Final

__all__ = ["EXIT_INTERRUPTED", "SIGNALS", "defer", "is_pending"]

EXIT_INTERRUPTED: Final = 130
SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)

_received: Final[set[int]] = set()


def defer() -> None:
    """Record signals from now on, instead of raising an exception or exiting."""
    for number in SIGNALS:
        signal.signal(number, _record)


def is_pending() -> bool:
    """Return whether a signal has arrived since `defer` was called."""
    return bool(_received)


def _record(number: int, _frame: FrameType | None) -> None:
    _received.add(number)
