"""Exceptions that end a drill early, and polling with a deadline."""

import asyncio

from tests.support.timeouts import within

DEADLINE_SECONDS = within(10.0)
"""Timeout for anything that takes a few seconds on an idle host."""
_POLL_SECONDS = 0.05


class DrillError(Exception):
    """cmkms violated one of its guarantees."""


class NotApplicableError(Exception):
    """The manual rules out a step in the current state."""


def require(condition, problem):
    if not condition:
        raise DrillError(problem)


async def until(find_problem, seconds=DEADLINE_SECONDS):
    """Poll `find_problem` until it returns nothing. At the deadline, fail with the last problem it returned."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + seconds
    while problem := await find_problem():
        require(loop.time() < deadline, problem)
        await asyncio.sleep(_POLL_SECONDS)
