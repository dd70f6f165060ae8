"""In-memory record of all replicas' recent sign requests, their timing, and the missed blocks."""

from __future__ import annotations

import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping
from itertools import chain, repeat
from math import inf
from operator import attrgetter, itemgetter
from statistics import median
from typing import Final

from cmkms.common.durations import Durations
from cmkms.common.reports import (
    MAX_REPORTED,
    MAX_TIMINGS,
    Delays,
    LinkReport,
    Reach,
    SignEvent,
    SpanReport,
    Stage,
    Stall,
    Timings,
)
from cmkms.core.votes.names import ChainId
from cmkms.monitoring.eviction import to_evict
from cmkms.monitoring.missed_blocks import MissedBlocks
from cmkms.monitoring.timeline import STALL_SECONDS, CompletedRequest, Evidence, Period, Span, Spans
from cmkms.monitoring.times import short_duration

SLOW_SYNC_SECONDS: Final = 0.05
"""Write latency threshold for a slow disk, twice that of a busy host. Every signature waits for a write."""

_VOTING_SECONDS: Final = 2.0
"""How far a node's last signature may trail another's, since peers report their requests only once a second."""
_MAX_REQUESTS: Final = 120
"""Requests kept per chain, enough for over a dozen blocks even if a relay sends each to three replicas."""
_PROTECTED_SECONDS: Final = 300.0
"""How long a replica's requests cannot be crowded out by another's. After that, the oldest request is evicted first."""

_MIN_SYNCS: Final = 5
"""Minimum number of samples. Fewer could all be outliers, for example at startup."""

_NODE_RETRY_SECONDS: Final = 10.0
"""Maximum gap between a node's retries. A node disconnects after 5 s without a response, and then asks again."""

_REPORT_SECONDS: Final = 1.0
"""The interval between a peer's reports."""
_SILENT_SECONDS: Final = 3 * _REPORT_SECONDS
"""If all peers are silent for longer than this, they may have signed without telling us."""
_ONGOING_SECONDS: Final = 1.5 * _REPORT_SECONDS
_REPORTED_SECONDS: Final = 0.001
"""Shorter spans are not worth reporting to the peers."""
_BLOCKED_SECONDS: Final = 1.0
"""A single write that takes this long makes the peers disconnect."""
_SLOW_DISK_SECONDS: Final = 15.0
"""How long a disk counts as slow after the last evidence. A replica that has lost its peers has nothing to write."""
_MAX_PERIODS: Final = 16
_MAX_LINKS: Final = 64
"""Upper bound on the links and nodes of one chain, because a peer can report any address."""
_ALL_CHAINS: Final = ChainId("")


class RecentRequests:
    """Tracks recent requests and disk latency."""

    def __init__(
        self,
        me: str,
        chains: Iterable[ChainId],
        noticed: Callable[[CompletedRequest], None],
        clock: Callable[[], float] = time.monotonic,
        wall: Callable[[], float] = time.time,
    ) -> None:
        """Initialize the tracker. Only requests for `chains` are kept, and all times are from the monotonic `clock`."""
        self._me = me
        self.clock: Final = clock
        self._wall = wall
        self._requests = {chain_id: deque[CompletedRequest]() for chain_id in chains}
        self.blocks: Final = {chain_id: MissedBlocks(wall) for chain_id in self._requests}
        self._spans = defaultdict[ChainId, Spans](Spans)
        self.links: Final = defaultdict[ChainId, dict[tuple[str, str], LinkReport]](dict)
        """The latest measurement of each chain's links, by replica and address."""
        self.heights: Final = defaultdict[ChainId, dict[str, int]](dict)
        """The height that each of a chain's nodes last requested."""
        self._height_sources = defaultdict[ChainId, dict[str, str]](dict)
        """The replica that reported each of `heights`."""
        self.failed_disks: Final[set[str]] = set()
        """The replicas on which a guard's write has failed."""
        self._complete_since = clock()
        """The time since which this replica has heard of every request."""
        self._evicted_until: dict[ChainId, float] = {}
        """The time up to which a chain's requests may have been evicted."""
        self._unsent: deque[tuple[SignEvent, float]] = deque()
        self._unsent_spans = deque[tuple[ChainId, Span]](maxlen=MAX_TIMINGS)
        self._unsent_links = deque[LinkReport](maxlen=MAX_TIMINGS)
        self._reached = defaultdict[ChainId, deque[Period]](lambda: deque(maxlen=_MAX_PERIODS))
        self._unsent_reached: dict[ChainId, Period] = {}
        self.pause = Period(-inf, -inf)
        """When this process last failed to run."""
        self._write_blocked_until = -inf
        self._slow_writes: dict[str, tuple[float, float]] = {}
        """The latency of each replica's disk when it last stalled the replica, and when that became known."""
        self._heard_at = {me: inf}
        self._peer_ages: dict[str, tuple[float, ...]] = {}
        self.writes: Final = Durations()
        self._peer_sync_seconds: dict[str, float] = {}
        self._reported_at = clock()
        self._unanswered: dict[ChainId, tuple[float, float]] = {}
        """The times of the first and last unanswered requests since the last signature, by chain."""
        self._noticed = noticed
        """Called with every request that is recorded."""

    def begin_chain(self, chain_id: ChainId) -> None:
        self._requests.setdefault(chain_id, deque())
        self.blocks.setdefault(chain_id, MissedBlocks(self._wall))

    def signed(self, event: SignEvent) -> None:
        """Record a local request that was answered, or abandoned because its node disconnected."""
        self._unsent.append((event, now := self.clock()))
        self._record(self._me, event, now, self._wall())

    def spent(self, chain_id: ChainId, where: Stall, seconds: float, age: float = 0.0, *, share: bool = True) -> None:
        """Record a span that ended `age` seconds ago. Unset `share` if the peers can see it for themselves."""
        end = self.clock() - age
        self._spans[chain_id].record(span := Span(where.stage, end - seconds, end, where.detail))
        if share and seconds >= _REPORTED_SECONDS:
            self._unsent_spans.append((chain_id, span))

    def synced(self, chain_id: ChainId, seconds: float) -> None:
        self.writes.record(seconds)
        if seconds >= STALL_SECONDS:
            self._write_blocked_until = self.clock()
            if seconds >= _BLOCKED_SECONDS or self.writes.low >= STALL_SECONDS:
                self._slow_writes[self._me] = seconds, self.clock()
        if seconds < SLOW_SYNC_SECONDS:
            self.spent(chain_id, Stall(Stage.DISK), seconds)
        else:  # A write blocks the event loop.
            self.spent(_ALL_CHAINS, Stall(Stage.DISK, f"a write on {self._me} took {short_duration(seconds)}"), seconds)

    def measured(self, link: LinkReport) -> None:
        self._keep_link(self._me, link)
        self._unsent_links.append(link)

    def reached(self, chain_id: ChainId, period: Period) -> None:
        """Record that a local connection to a node was alive throughout `period`."""
        if period.start <= period.end:
            self._unsent_reached[chain_id] = period
            self._keep_reached(chain_id, period)

    def heard_vitals(self, member: str, slow_write: float, reaches: Iterable[Reach]) -> None:
        self._slow_writes[member] = slow_write, (now := self.clock())
        if now - max(self._write_blocked_until, self.pause.end) < STALL_SECONDS:
            return  # The report may have waited to be read, and would vouch for that time too. The next one covers it.
        for reach in reaches:
            if reach.chain_id in self._requests and reach.age < _SILENT_SECONDS:
                end = now - reach.age  # We may have missed the requests of any time that earlier reports did not cover.
                self._keep_reached(reach.chain_id, Period(end - min(reach.seconds, _SILENT_SECONDS), end))

    def timed(self, member: str, timings: Timings) -> None:
        """Handle a peer's measurements."""
        for span in timings.spans:
            if span.chain_id in self._requests or span.chain_id == _ALL_CHAINS:
                end = self.clock() - span.age
                self._spans[span.chain_id].record(
                    Span(span.stage, end - span.seconds, end, span.detail, is_local=False)
                )
        for link in timings.links:
            if link.chain_id in self._requests:
                self._keep_link(member, link)

    def delayed(self, member: str, delays: Delays) -> None:
        """Handle a peer's report of its delays, which precedes the report of its requests."""
        self._peer_ages[member] = delays.ages
        write = SpanReport(_ALL_CHAINS, Stage.DISK, f"a write on {member} was slow", delays.slow_write, 0.0)
        self.timed(member, Timings((*delays.stalls, write) if write.seconds else delays.stalls))
        if delays.has_disk_failed:
            self.failed_disks.add(member)

    def heard(self, member: str, sync_seconds: float, events: tuple[SignEvent, ...]) -> None:
        self._peer_sync_seconds[member], self._heard_at[member] = sync_seconds, self.clock()
        before, self._reported_at = self._reported_at, self.clock()
        if self._reported_at - before > _SILENT_SECONDS:
            self._complete_since = self._reported_at
            for chain_id, blocks in self.blocks.items():
                # If a node was waiting on us during the silence, it was not getting votes elsewhere, so those heights
                # were really missed.
                if self._unanswered.get(chain_id, (self._reported_at,))[0] > (before + self._reported_at) / 2:
                    blocks.skip_unseen()
        # Earlier releases report no ages.
        for event, age in zip(events, chain(self._peer_ages.pop(member, ()), repeat(0.0)), strict=False):
            self._record(member, event, self._reported_at - age, self._wall() - age)

    def lost(self, member: str) -> None:
        """Handle a peer's disconnection. Any signatures that it issued since its last report are unknown."""
        self.failed_disks.discard(member)
        for chain_id, blocks in self.blocks.items():
            self.links[chain_id] = {key: link for key, link in self.links[chain_id].items() if key[0] != member}
            if any(request.at == member for request in self._requests[chain_id]):
                blocks.skip_unseen()

    def take_unsent(self) -> tuple[tuple[SignEvent, ...], Delays, Timings]:
        """Return the next report for the peers, with up to `MAX_REPORTED` local requests."""
        now = self.clock()
        requests = [self._unsent.popleft() for _ in range(min(len(self._unsent), MAX_REPORTED))]
        ages = tuple(max(0.0, now - when) for _, when in requests)  # A peer rejects even a rounding error below 0.
        delays = Delays(ages, has_disk_failed=self._me in self.failed_disks)
        spans = (
            SpanReport(chain_id, span.stage, span.detail, span.end - span.start, max(0.0, now - span.end))
            for chain_id, span in self._unsent_spans
        )
        timings = Timings(tuple(spans), tuple(self._unsent_links))
        self._unsent_spans.clear()
        self._unsent_links.clear()
        return tuple(event for event, _ in requests), delays, timings

    def take_reaches(self) -> tuple[Reach, ...]:
        periods, self._unsent_reached = self._unsent_reached, {}
        return tuple(Reach(chain_id, end - start, self.clock() - end) for chain_id, (start, end) in periods.items())

    @property
    def has_unsent(self) -> bool:
        return bool(self._unsent)

    def evidence(self, chain_id: ChainId) -> Evidence:
        since = max(self._complete_since, self._evicted_until.get(chain_id, 0.0))
        spans = *self._spans[chain_id], *self._spans[_ALL_CHAINS]
        requests, links = self.requests(chain_id), self.links[chain_id]
        # A relay or a second node stays connected here while the requests go to a replica that we no longer hear.
        is_bypassed = requests and any(one.is_relay or one.address != requests[-1].event.who for one in links.values())
        until = self._heard_at[requests[-1].at] if is_bypassed else inf
        reached = [Period(start, min(end, until)) for start, end in self._reached[chain_id]]
        return Evidence(requests, spans, since, self.clock(), reached)

    def unreached_seconds(self, chain_id: ChainId) -> float:
        """Return the seconds since any replica was known to reach one of the chain's nodes."""
        return min([self.quiet(chain_id), *(self.clock() - period.end for period in self._reached[chain_id])])

    def slow_write(self, member: str) -> float:
        """Return a replica's write latency if its disk has recently stalled it, or else 0."""
        seconds, when = self._slow_writes.get(member, (0.0, 0.0))
        return seconds if self.clock() - when <= _SLOW_DISK_SECONDS else 0.0

    def stall(self, chain_id: ChainId) -> Stall | None:
        """Return the root cause of the stall that is going on, if any."""
        now, stalls = self.clock(), self._spans[chain_id].stalls
        if not any(stall.end >= now - _ONGOING_SECONDS for stall in stalls):
            return None
        seconds, details = self.evidence(chain_id).timeline(now - _ONGOING_SECONDS - STALL_SECONDS, now)
        return next((Stall(one, details.get(one, "")) for one in Stage if seconds.get(one, 0) >= STALL_SECONDS), None)

    def requests(self, chain_id: ChainId) -> tuple[CompletedRequest, ...]:
        return tuple(self._requests.get(chain_id, ()))

    def quiet(self, chain_id: ChainId) -> float:
        """Return the seconds since a node last sent a request."""
        requests = self._requests.get(chain_id)
        return self.clock() - requests[-1].when if requests else inf

    def last_signed(self, chain_id: ChainId) -> CompletedRequest | None:
        return next((one for one in reversed(self.requests(chain_id)) if one.event.is_signed), None)

    def unanswered_seconds(self, chain_id: ChainId) -> float:
        """Return how long the nodes have been waiting for a signature, in seconds."""
        since, last = self._unanswered.get(chain_id, (0.0, 0.0))
        return last - since if self.clock() - last <= _NODE_RETRY_SECONDS else 0.0

    def abandoned(self, chain_id: ChainId) -> CompletedRequest | None:
        """Return the last request if it got no signature, and its node is no longer repeating it."""
        requests = self._requests.get(chain_id)
        if not requests or any(one.event.is_signed and one.event.hrs >= requests[-1].event.hrs for one in requests):
            return None
        last = requests[-1]
        return last if last.event.result == "refused" or self.clock() - last.when > _NODE_RETRY_SECONDS else None

    def voting_nodes(self, chain_id: ChainId) -> set[str]:
        """Return the nodes that are at the chain's height, where alone a request can get a signature."""
        signed = {one.event.who: one for one in self.requests(chain_id) if one.event.is_signed}
        height = max((one.event.height for one in signed.values()), default=0)
        since = max((one.when for one in signed.values()), default=0.0) - _VOTING_SECONDS
        return {node for node, one in signed.items() if one.event.height >= height - 1 or one.when >= since}

    def block_seconds(self, chain_id: ChainId) -> float:
        return (self.blocks.get(chain_id) or MissedBlocks(self._wall)).block_seconds

    @property
    def sync_seconds(self) -> Mapping[str, float]:
        """Each replica's median guard write latency in seconds, or 0 if unknown."""
        return self._peer_sync_seconds | {self._me: median(self.writes) if len(self.writes) >= _MIN_SYNCS else 0.0}

    def _record(self, member: str, event: SignEvent, now: float, unix_time: float) -> None:
        """Record a request that ended at `now`."""
        if event.chain_id not in self._requests:
            return
        self._keep_height(member, event)
        since = min(now - event.seconds, self._unanswered.get(event.chain_id, (now, now))[0])
        if event.result == "gone":
            self._unanswered[event.chain_id] = since, now
            self.blocks[event.chain_id].requested(event.height)
        elif event.reason == "sealed":
            self.blocks[event.chain_id].requested(event.height)
        elif event.is_signed:
            self._unanswered.pop(event.chain_id, None)
            self.blocks[event.chain_id].signed(event, now - since, now, is_hearsay=member != self._me)
        link = self.links[event.chain_id].get((member, event.who))
        request = CompletedRequest(now, member, event, now - since, link.round_trip if link else 0.0, unix_time)
        self._keep_request(event.chain_id, request)
        self._noticed(request)

    def _keep_request(self, chain_id: ChainId, request: CompletedRequest) -> None:
        requests = self._requests[chain_id]
        requests.append(request)
        if len(requests) > _MAX_REQUESTS:
            now = self.clock()  # A peer chooses the time of the requests that it reports.
            is_expired = now - requests[0].when > _PROTECTED_SECONDS
            evicted = requests[0] if is_expired else to_evict(requests, attrgetter("at"))
            requests.remove(evicted)
            self._evicted_until[chain_id] = min(now, max(evicted.when, self._evicted_until.get(chain_id, 0.0)))

    def _keep_reached(self, chain_id: ChainId, period: Period) -> None:
        periods = self._reached[chain_id]
        for other in [one for one in periods if one.start <= period.end and period.start <= one.end]:
            periods.remove(other)
            period = Period(min(period.start, other.start), max(period.end, other.end))
        periods.append(period)

    def _keep_link(self, member: str, link: LinkReport) -> None:
        links = self.links[link.chain_id]
        links[member, link.address] = link
        if len(links) > _MAX_LINKS:
            del links[to_evict(links, itemgetter(0))]

    def _keep_height(self, member: str, event: SignEvent) -> None:
        heights, sources = self.heights[event.chain_id], self._height_sources[event.chain_id]
        heights[event.who], sources[event.who] = event.height, member
        if len(heights) > _MAX_LINKS:
            node = to_evict(sources, sources.get)
            del heights[node], sources[node]
