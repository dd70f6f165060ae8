"""Run long work on the event loop in short slices, so that no vote has to wait for it.

A report on hundreds of chains takes hundreds of milliseconds. A thread cannot do that work: the replica's state belongs
to the event loop, and the loop would have to win back the interpreter lock after every system call. The work is
therefore written as `Steps`, a generator that yields wherever it may be interrupted and returns its result.

**Anything can change at a `yield`.** A loop that yields must iterate over a copy, and look each item up again.
"""

import asyncio
import time
from collections.abc import Generator
from typing import Final

type Steps[Result] = Generator[None, None, Result]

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


def finish[Result](steps: Steps[Result]) -> Result:
    """Run work without interruption, for a caller that has no event loop to share."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        result: Result = end.value
        return result


def as_steps[Result](outcome: Result | Steps[Result]) -> Steps[Result]:
    """Accept the outcome of a handler that may return either its result or the steps that lead to it."""
    if isinstance(outcome, Generator):
        return (yield from outcome)
    return outcome
