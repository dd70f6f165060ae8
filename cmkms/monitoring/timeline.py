"""Work out where a vote's time went, from the spans of time that the replicas have measured.

A node waits for its signer before it does anything else, so one stalled vote also costs the blocks that the node never
asks about. A timeline can therefore be drawn for any period, and not only for a request. All times are monotonic.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from cmkms.common.reports import SignEvent, SignKind, Stage
from cmkms.monitoring.eviction import to_evict
from cmkms.monitoring.times import short_duration

STALL_SECONDS: Final = 0.25
"""The length from which a span counts as a stall. A signature normally takes a few milliseconds."""
LATE_SECONDS: Final = 1.0
"""The latency from which a signature is logged as a warning. CometBFT waits 1 s for a round's votes by default."""
REACH_LAG_SECONDS: Final = 3.5
"""How long it may take to learn that a node was reachable: a keepalive, a sample and a peer's report."""
_JITTER_SECONDS: Final = 0.1
_MAX_STALLS: Final = 64
_MAX_SPANS: Final = 256
_STAGES: Final = tuple(Stage)
_AWAIT_DISK: Final = frozenset({Stage.QUORUM, Stage.GUARDS, Stage.LEADER, Stage.PROCESSING})
"""A write counts only while a vote is in one of these stages, because one slow disk need not delay anything."""


class Period(NamedTuple):
    """A period of time."""

    start: float
    end: float


class Span(Struct, frozen=True):
    """A period spent in one stage. `detail` names the replicas, node or sentry concerned."""

    stage: Stage
    start: float
    end: float
    detail: str = ""
    is_local: bool = True

    def is_continued_by(self, span: Span) -> bool:
        """Return True if `span` is in the same stage, and overlaps this span or starts just after it."""
        return span.stage is self.stage and self.start <= span.end and span.start <= self.end + _JITTER_SECONDS


class Spans:
    """Recent spans from all replicas. Stalls are kept apart, so that quick votes cannot displace them.

    A peer's reports cannot displace the local spans either.
    """

    def __init__(self) -> None:
        self.stalls: Final = deque[Span]()
        self._local = deque[Span](maxlen=_MAX_SPANS)
        self._reported = deque[Span](maxlen=_MAX_SPANS)

    def __iter__(self) -> Iterator[Span]:
        return iter((*self._reported, *self._local, *self.stalls))

    def record(self, span: Span) -> None:
        """Record a span, or extend the stall that it continues."""
        if span.end - span.start < STALL_SECONDS:
            short_spans = self._local if span.is_local else self._reported
            short_spans.append(span)
            return
        for stall in reversed(self.stalls):
            if stall.is_continued_by(span):
                self.stalls.remove(stall)
                span = _merge(span, stall)
                break
        self.stalls.append(span)
        if len(self.stalls) > _MAX_STALLS:
            self.stalls.remove(to_evict(self.stalls, attrgetter("is_local")))


def _merge(new: Span, old: Span) -> Span:
    """Return a span that covers both, with the detail of whichever has one."""
    # Rank first by having a detail, and then by being local, because a peer's text is shown as a quotation.
    described = max(new, old, key=lambda span: (bool(span.detail), span.is_local))
    return replace(described, start=min(new.start, old.start), end=max(new.end, old.end))


class CompletedRequest(Struct, frozen=True):
    """A completed sign request."""

    when: float
    """The time at which it was answered."""
    at: str
    """The replica that received it from the node."""
    event: SignEvent
    waited: float
    """Seconds that the node waited for a signature, including earlier unanswered attempts."""
    round_trip: float = 0.0
    """The round-trip time between that replica and the node."""
    unix_time: float = 0.0
    """`when` by the wall clock, for display only."""
    awaited_other_node: bool = False
    """Whether its delay is explained by a deliberate wait for another of the validator's nodes."""

    @property
    def asked_at(self) -> float:
        return self.when - self.event.seconds - self.round_trip / 2

    @property
    def began_at(self) -> float:
        """When the node began to wait. Before a prevote, it spends one more round trip to request the public key."""
        return self.asked_at - self.round_trip if self.event.kind == SignKind.PREVOTE else self.asked_at

    @property
    def received_at(self) -> float:
        return self.when + self.round_trip / 2


def first_responses(requests: Iterable[CompletedRequest]) -> list[CompletedRequest]:
    """Return the earliest response for each vote, newest vote first. Behind a relay, several replicas answer it."""
    newest_first = sorted(requests, key=attrgetter("received_at"), reverse=True)
    by_vote = {request.event.hrs: request for request in newest_first}  # An earlier response overwrites a later one.
    return [*by_vote.values()]


class Timeline(NamedTuple):
    """The seconds that each stage took, longest first, and the details of the stages that have any."""

    seconds: Mapping[Stage, float]
    details: Mapping[Stage, str]

    @property
    def slowest_stage(self) -> Stage:
        return next(iter(self.seconds))


def describe_stages(seconds: Mapping[Stage, float]) -> str:
    return ", ".join(f"{stage.replace('-', ' ')} {short_duration(time)}" for stage, time in seconds.items())


class Evidence(NamedTuple):
    """What a replica knows about one chain's recent votes. It has heard of every request from `since` until `now`."""

    requests: Sequence[CompletedRequest]
    spans: Sequence[Span]
    since: float
    now: float
    reached: Sequence[Period]
    """When a request from a node would have arrived, and this replica would have heard of it."""

    def timeline(self, start: float, end: float) -> Timeline:
        """Divide a period among the stages. Where spans overlap, the stage that comes first in `Stage` counts."""
        nearby = (request for request in self.requests if request.received_at > start)
        spans = [span for span in (*self.spans, *_spans_of(nearby)) if span.start < end and span.end > start]
        # Sweep over the spans' starts (+1) and ends (-1), counting the open spans of each stage. The time between two
        # edges goes to one of the stages that are open then.
        edges = [(max(span.start, start), 1, span.stage) for span in spans]
        edges += [(min(span.end, end), -1, span.stage) for span in spans]
        seconds = dict[Stage, float]()
        open_spans = Counter[Stage]()
        previous_edge = start
        for time, change, stage in sorted(edges):
            blamed = _stage_to_blame(open_spans)
            if blamed is not None and time > previous_edge:
                seconds[blamed] = seconds.get(blamed, 0.0) + time - previous_edge
            open_spans[stage] += change
            previous_edge = time
        longest_first = {stage: seconds[stage] for stage in sorted(seconds, key=lambda stage: -seconds[stage])}
        return Timeline(longest_first, {span.stage: span.detail for span in spans if span.detail})

    def timeline_of(self, request: CompletedRequest) -> Timeline:
        return self._replace(requests=(request,)).timeline(request.asked_at, request.received_at)

    def without_quick_heights(self, min_seconds: float) -> Evidence:
        """Keep only the stalls, and the heights at which the signer cost the node at least `min_seconds` in all."""
        seconds_by_height = defaultdict[int, float](float)
        for request in first_responses(self.requests):
            seconds_by_height[request.event.height] += request.received_at - request.began_at

        def is_slow(request: CompletedRequest) -> bool:
            has_stalled = request.received_at - request.asked_at >= STALL_SECONDS
            return has_stalled or seconds_by_height[request.event.height] >= min_seconds

        slow = [*filter(is_slow, self.requests)]

        def is_kept(span: Span) -> bool:
            """Keep a stall, and any shorter span that overlaps a slow request."""
            if span.end - span.start >= STALL_SECONDS:
                return True
            return any(request.asked_at < span.end and span.start < request.received_at for request in slow)

        return self._replace(requests=slow, spans=[*filter(is_kept, self.spans)])


def _stage_to_blame(open_spans: Mapping[Stage, int]) -> Stage | None:
    """Return the first stage that has an open span. A disk write counts only while a vote is waiting for it."""
    active = [stage for stage in _STAGES if open_spans.get(stage)]
    if Stage.DISK in active and _AWAIT_DISK.isdisjoint(active):
        active.remove(Stage.DISK)
    return active[0] if active else None


def _spans_of(requests: Iterable[CompletedRequest]) -> Iterator[Span]:
    """Yield general spans for each request, which account for any time that no more specific stage explains."""
    for request in requests:
        yield Span(Stage.PROCESSING, request.when - request.event.seconds, request.when)
        if request.round_trip:
            yield Span(Stage.NODE_LINK, request.began_at, request.received_at)
