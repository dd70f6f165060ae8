"""Run `Steps` on the event loop in short slices, so that votes are handled between them."""

import asyncio
import time
from typing import Final

from cmkms.common.steps import Steps

SLICE_SECONDS: Final = 0.001
"""How long work runs before an otherwise idle event loop gets a turn. That is about as long as a signature takes."""
_EQUAL_SHARE_SECONDS: Final = 0.5
"""The age at which work gets as much time as everything else on a busy loop.

Its share starts at nothing and keeps growing, so that even an overloaded replica responds before its client times out.
"""


class Pacer:
    """Runs work in slices. `worked_seconds` is the total length of the slices so far."""

    def __init__(self) -> None:
        self.worked_seconds = 0.0

    async def run[Result](self, steps: Steps[Result]) -> Result:
        started = time.perf_counter()
        slice_seconds = SLICE_SECONDS
        while True:
            begun = time.perf_counter()
            try:
                next(steps)
                while time.perf_counter() < begun + slice_seconds:
                    next(steps)
            except StopIteration as end:
                result: Result = end.value
                return result
            finally:
                paused = time.perf_counter()
                self.worked_seconds += paused - begun
            await asyncio.sleep(0)
            waited_seconds = time.perf_counter() - paused
            share = (paused - started) / _EQUAL_SHARE_SECONDS
            slice_seconds = max(SLICE_SECONDS, share * waited_seconds)


async def paced[Result](steps: Steps[Result]) -> Result:
    """Run work in slices, and return its result."""
    return await Pacer().run(steps)
