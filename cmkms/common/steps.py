"""Long work that can be interrupted, so that no vote has to wait for it. `pacer.py` runs it on the event loop.

A report on hundreds of chains takes hundreds of milliseconds. A thread cannot do that work: the replica's state belongs
to the event loop, and the loop would have to win back the interpreter lock after every system call. The work is
therefore written as `Steps`, a generator that yields wherever it may be interrupted and returns its result.

**Anything can change at a `yield`.** A loop that yields must iterate over a copy, and look each item up again.
"""

from collections.abc import Generator

type Steps[Result] = Generator[None, None, Result]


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
