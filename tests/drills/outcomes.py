"""The ways in which a drill ends early, and the deadline that turns waiting into a failure."""

import asyncio

from tests.support.timeouts import within

DEADLINE_SECONDS = within(10.0)
"""Upper bound for anything that takes a few seconds on an idle machine."""
_POLL_SECONDS = 0.05


class DrillError(Exception):
    """The product broke a promise."""


class NotApplicableError(Exception):
    """The manual rules out a step in the current state, or a program that it needs is not installed."""


def require(condition, problem):
    if not condition:
        raise DrillError(problem)


async def until(find_problem, seconds=DEADLINE_SECONDS):
    """Poll the coroutine function `find_problem` until it finds none. At the deadline, fail with the last one."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + seconds
    while problem := await find_problem():
        require(loop.time() < deadline, problem)
        await asyncio.sleep(_POLL_SECONDS)
