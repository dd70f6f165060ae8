"""A discrete-event scheduler with virtual time and a deterministic order of events."""

import heapq
from collections.abc import Callable
from dataclasses import dataclass


@dataclass(slots=True, eq=False)
class Scheduled:
    """A scheduled event, which can be canceled."""

    job: Callable[[], None]
    off: bool = False

    def cancel(self):
        self.off = True


class Events:
    """A virtual clock that jumps from one event to the next."""

    def __init__(self):
        self.now = 0.0
        self.count = 0
        self._queue = []

    def later(self, delay, job):
        self.count += 1
        scheduled = Scheduled(job)
        heapq.heappush(self._queue, (self.now + delay if delay > 0 else self.now, self.count, scheduled))
        return scheduled

    def run(self, seconds, *, until=lambda: False):
        """Run events for up to `seconds` or until `until()` is true, and return whether it is."""
        queue = self._queue
        end = self.now + seconds
        while not until():
            if not queue or queue[0][0] > end:
                self.now = end
                return until()
            at, _, scheduled = heapq.heappop(queue)
            if not scheduled.off:
                self.now = at
                scheduled.job()
        return True
