"""Record signatures in batches while they arrive in quick succession.

Between two votes, other processes evict our code from the CPU's caches, so a batch costs less than its signatures would
one at a time. A signature that follows a pause, as on most chains, is still recorded at once.
"""

from collections import deque
from collections.abc import Callable
from math import inf
from typing import Final

BATCH_SECONDS: Final = 0.05
"""The least time between two batches. A longer batch would hold up the next vote."""


class Backlog:
    """Runs jobs in order. Call `flush` periodically, and before reading anything that the jobs record."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._jobs = deque[Callable[[], None]]()
        self._due_at = -inf

    def add(self, job: Callable[[], None]) -> None:
        """Run a job with the next batch, which is now unless one has just run."""
        self._jobs.append(job)
        if self._clock() >= self._due_at:
            self.flush()

    def flush(self) -> None:
        if self._jobs:
            self._due_at = self._clock() + BATCH_SECONDS
        while self._jobs:
            self._jobs.popleft()()
