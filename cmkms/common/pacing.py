"""Run `Steps` on the event loop in short slices, so that votes are handled between them."""

import asyncio
import time
from typing import Final

from cmkms.common.steps import Steps

SLICE_SECONDS: Final = 0.001
"""How long work runs before an otherwise idle event loop gets a turn. That is about as long as a signature takes."""
_BUSY_SHARE: Final = 0.25
"""The length of a slice relative to the loop's previous turn, if that was long. Work thus ends even on a busy loop."""


class Pacer:
    """Runs work in slices. `worked_seconds` is the total length of the slices so far."""

    def __init__(self) -> None:
        self.worked_seconds = 0.0

    async def run[Result](self, steps: Steps[Result]) -> Result:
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
            slice_seconds = max(SLICE_SECONDS, _BUSY_SHARE * (time.perf_counter() - paused))


async def paced[Result](steps: Steps[Result]) -> Result:
    """Run work in slices, and return its result."""
    return await Pacer().run(steps)
