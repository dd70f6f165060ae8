"""The timer interface that is injected into code with no direct access to a clock."""

from collections.abc import Callable
from typing import Protocol


class Handle(Protocol):
    """A scheduled callback that can be canceled."""

    def cancel(self) -> None:
        """Cancel the callback. This has no effect if it has already run."""


class Timer(Protocol):
    """Schedules a callback, like asyncio's `loop.call_later`."""

    def __call__(self, delay: float, callback: Callable[[], None], /) -> Handle:
        """Call `callback` after `delay` seconds."""
