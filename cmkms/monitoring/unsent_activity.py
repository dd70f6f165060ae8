"""The local requests and measurements that have yet to be reported to the peers."""

from collections import deque
from collections.abc import Callable
from typing import Final

from cmkms.common.reports import (
    MAX_REPORTED,
    MAX_TIMINGS,
    Delays,
    LinkReport,
    Reach,
    SignEvent,
    SpanReport,
    Timings,
)
from cmkms.core.votes.names import ChainId
from cmkms.monitoring.recent_writes import RecentWrites
from cmkms.monitoring.timeline import Period, Span


class UnsentActivity:
    """Queues local activity, and converts its times to ages when it is sent, because replicas share no clock."""

    def __init__(self, writes: RecentWrites, clock: Callable[[], float]) -> None:
        self._writes = writes
        self._clock = clock
        self.requests: Final = deque[tuple[SignEvent, float]]()
        """Each request and the time at which it ended."""
        self.spans: Final = deque[tuple[ChainId, Span]](maxlen=MAX_TIMINGS)
        self.links: Final = deque[LinkReport](maxlen=MAX_TIMINGS)
        self.reached: dict[ChainId, Period] = {}

    def take_report(self) -> tuple[tuple[SignEvent, ...], Delays, Timings]:
        """Return the next report for the peers, with up to `MAX_REPORTED` local requests."""
        now = self._clock()
        requests = [self.requests.popleft() for _ in range(min(len(self.requests), MAX_REPORTED))]
        ages = tuple(max(0.0, now - when) for _, when in requests)  # A peer rejects even a rounding error below 0.
        delays = Delays(ages, has_disk_failed=self._writes.has_local_disk_failed)
        spans = (
            SpanReport(chain_id, span.stage, span.detail, span.end - span.start, max(0.0, now - span.end))
            for chain_id, span in self.spans
        )
        timings = Timings(tuple(spans), tuple(self.links))
        self.spans.clear()
        self.links.clear()
        return tuple(event for event, _ in requests), delays, timings

    def take_reaches(self) -> tuple[Reach, ...]:
        periods = self.reached
        self.reached = {}
        return tuple(Reach(chain_id, end - start, self._clock() - end) for chain_id, (start, end) in periods.items())

    @property
    def has_requests(self) -> bool:
        return bool(self.requests)
