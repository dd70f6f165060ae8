"""Merge local measurements and the peers' reports into one account of the cluster's recent activity.

Any replica may have served a given vote, so explaining a missed block takes the evidence of all of them.
"""

import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from itertools import chain, repeat
from math import inf
from typing import Final

from msgspec.structs import replace

from cmkms.common.reports import (
    EMPTY_EXTENSION,
    FULL_EXTENSION,
    MAX_WAIT_SECONDS,
    Delays,
    LinkReport,
    Reach,
    RejectedBecause,
    SignEvent,
    SignResult,
    SpanReport,
    Stage,
    Stall,
    Timings,
)
from cmkms.core.votes.names import ChainId
from cmkms.monitoring.backlog import Backlog
from cmkms.monitoring.missed_blocks import MissedBlocks
from cmkms.monitoring.node_directory import NodeDirectory
from cmkms.monitoring.recent_nodes import RecentNodes
from cmkms.monitoring.recent_requests import RecentRequests
from cmkms.monitoring.recent_writes import SLOW_SYNC_SECONDS, RecentWrites
from cmkms.monitoring.timeline import STALL_SECONDS, CompletedRequest, Evidence, Period, Span, Spans
from cmkms.monitoring.times import short_duration
from cmkms.monitoring.unsent_activity import UnsentActivity

_REPORT_SECONDS: Final = 1.0
"""The interval between a peer's reports."""
_SILENT_SECONDS: Final = 3 * _REPORT_SECONDS
"""If all peers are silent for longer than this, they may have signed without telling us."""
_ONGOING_SECONDS: Final = 1.5 * _REPORT_SECONDS
_REPORTED_SECONDS: Final = 0.005
"""Shorter spans are not worth reporting to the peers. Nearly every vote has a few, and they explain no missed block."""
_ALL_CHAINS: Final = ChainId("")
_DELIBERATE_STAGES: Final = frozenset({Stage.VERIFICATION, Stage.MEMBERSHIP, Stage.CUSTODY})
"""The stages in which a vote is held back for safety."""
_FAULT_STAGES: Final = frozenset({Stage.FAILED_DISK, Stage.KEY_STORE, Stage.DISK, Stage.QUORUM, Stage.GUARDS})
"""The stages that are never part of a wait for another node."""


class RecentActivity:
    """Places every replica's activity on the local clock, and tracks the period for which that evidence is complete."""

    def __init__(
        self,
        me: str,
        chains: Iterable[ChainId],
        on_request: Callable[[CompletedRequest], None],
        clock: Callable[[], float] = time.monotonic,
        wall: Callable[[], float] = time.time,
    ) -> None:
        """Track `chains` on the monotonic `clock`, and call `on_request` with every request that is recorded."""
        self._me = me
        self._on_request = on_request
        self.clock: Final = clock
        self._wall = wall
        self.requests: Final = RecentRequests(clock)
        self.writes: Final = RecentWrites(me, clock)
        self.nodes: Final = RecentNodes()
        self.directory: Final = NodeDirectory()
        self.unsent: Final = UnsentActivity(self.writes, clock)
        self.backlog: Final = Backlog(clock)
        """The local signatures that have yet to be logged, counted and recorded here."""
        self.blocks: Final = {chain_id: MissedBlocks(wall) for chain_id in chains}
        self.pause = Period(-inf, -inf)
        """When this process last failed to run."""
        self._spans = defaultdict[ChainId, Spans](Spans)
        self._complete_since = clock()
        """The time since which this replica has heard of every request."""
        self._heard_at = {me: inf}
        """When each replica last reported its requests. The local ones are always known."""
        self._peer_ages: dict[str, tuple[float, ...]] = {}
        self._last_peer_report_at = clock()

    def add_chain(self, chain_id: ChainId) -> None:
        self.blocks.setdefault(chain_id, MissedBlocks(self._wall))

    def record_request(self, event: SignEvent, age: float = 0.0) -> None:
        """Record a local request that was answered `age` seconds ago, or abandoned because its node disconnected."""
        ended_at = self.clock() - age
        self.unsent.requests.append((event, ended_at))
        self._record(self._me, event, ended_at, self._wall() - age)

    def record_span(
        self, chain_id: ChainId, where: Stall, seconds: float, age: float = 0.0, *, share: bool = True
    ) -> None:
        """Record a span that ended `age` seconds ago. Unset `share` if the peers can see it for themselves."""
        end = self.clock() - age
        span = Span(where.stage, end - seconds, end, where.detail)
        self._spans[chain_id].record(span)
        if share and seconds >= _REPORTED_SECONDS:
            self.unsent.spans.append((chain_id, span))

    def record_write(self, chain_id: ChainId, seconds: float) -> None:
        self.writes.record_local(seconds)
        if seconds < _REPORTED_SECONDS:
            return  # So short a write explains no delay.
        if seconds < SLOW_SYNC_SECONDS:
            self.record_span(chain_id, Stall(Stage.DISK), seconds)
        else:  # A write blocks the event loop.
            detail = f"a write on {self._me} took {short_duration(seconds)}"
            self.record_span(_ALL_CHAINS, Stall(Stage.DISK, detail), seconds)

    def record_link(self, link: LinkReport) -> None:
        self.nodes.add_link(self._me, link)
        self.unsent.links.append(link)

    def record_reach(self, chain_id: ChainId, period: Period) -> None:
        """Record that a local connection to a node was alive throughout `period`."""
        if period.start <= period.end:
            self.unsent.reached[chain_id] = period
            self.nodes.add_reach(chain_id, period)

    def receive_vitals(self, member: str, slow_write: float, reaches: Iterable[Reach]) -> None:
        """Handle a peer's report of a stalled disk, and of the periods in which it reached a node.

        Each of those periods is a `Reach`, which ended `age` seconds before the peer sent the report.
        """
        self.writes.record_stall(member, slow_write)
        now = self.clock()
        resumed_at = max(self.writes.blocked_until, self.pause.end)
        if now - resumed_at < STALL_SECONDS:
            # This process has just stalled, so the report may be older than its ages say. Wait for the next one.
            return
        for reach in reaches:
            if reach.chain_id in self.blocks and reach.age < _SILENT_SECONDS:
                end = now - reach.age
                # Accept only the end of a long period, because we may not have received the peer's earlier requests.
                seconds = min(reach.seconds, _SILENT_SECONDS)
                self.nodes.add_reach(reach.chain_id, Period(end - seconds, end))

    def receive_timings(self, member: str, timings: Timings) -> None:
        """Handle a peer's measurements."""
        for span in timings.spans:
            if span.chain_id in self.blocks or span.chain_id == _ALL_CHAINS:
                end = self.clock() - span.age
                self._spans[span.chain_id].record(
                    Span(span.stage, end - span.seconds, end, span.detail, is_local=False)
                )
        for link in timings.links:
            if link.chain_id in self.blocks:
                address = self.directory.address_of(link.chain_id, member, link.address)
                self.nodes.add_link(member, replace(link, address=address))

    def receive_delays(self, member: str, delays: Delays) -> None:
        """Handle a peer's report of its delays, which precedes the report of its requests."""
        self._peer_ages[member] = delays.ages
        spans = delays.stalls
        if delays.slow_write:
            detail = f"a write on {member} was slow"
            spans += (SpanReport(_ALL_CHAINS, Stage.DISK, detail, seconds=delays.slow_write, age=0.0),)
        self.receive_timings(member, Timings(spans))
        if delays.has_disk_failed:
            self.writes.failed_disks.add(member)

    def receive_requests(self, member: str, sync_seconds: float, events: tuple[SignEvent, ...]) -> None:
        """Handle a peer's periodic report of its requests and its median write time."""
        self.writes.record_median(member, sync_seconds)
        self._heard_at[member] = self.clock()
        previous_report_at = self._last_peer_report_at
        self._last_peer_report_at = self.clock()
        if self._last_peer_report_at - previous_report_at > _SILENT_SECONDS:
            self._note_silence(previous_report_at, self._last_peer_report_at)
        # The ages arrived in the preceding message. A request without one counts as new.
        ages = chain(self._peer_ages.pop(member, ()), repeat(0.0))
        for event, age in zip(events, ages, strict=False):
            self._record(member, event, self._last_peer_report_at - age, self._wall() - age)

    def _note_silence(self, start: float, end: float) -> None:
        """Do not count heights as missed for a period in which no peer reported, because one may have signed them."""
        self._complete_since = end
        midway = (start + end) / 2
        for chain_id, blocks in self.blocks.items():
            # If a node was waiting on us, it was not getting votes elsewhere, so those heights were really missed.
            was_node_waiting = self.requests.unanswered_since(chain_id, end) <= midway
            if not was_node_waiting:
                blocks.skip_unseen()

    def peer_down(self, member: str) -> None:
        """Handle a peer's disconnection. Any signatures that it issued since its last report are unknown."""
        self.writes.failed_disks.discard(member)
        self.directory.peer_down(member)
        for chain_id, blocks in self.blocks.items():
            self.nodes.remove_links(chain_id, member)
            if any(request.at == member for request in self.requests.of(chain_id)):
                blocks.skip_unseen()

    def evidence(self, chain_id: ChainId) -> Evidence:
        """Return everything that can explain one of the chain's missed blocks."""
        since = max(self._complete_since, self.requests.evicted_until(chain_id))
        spans = *self._spans[chain_id], *self._spans[_ALL_CHAINS]
        requests = self.requests.of(chain_id)
        until = self._requests_known_until(chain_id, requests[-1]) if requests else inf
        reached = [Period(start, min(end, until)) for start, end in self.nodes.reached[chain_id]]
        return Evidence(requests, spans, since, self.clock(), reached)

    def _requests_known_until(self, chain_id: ChainId, last: CompletedRequest) -> float:
        """Return the time until which a live connection to a node proves that we would know of any further request.

        A relay or a second node can stay connected to us while the requests go to a peer that has stopped reporting.
        """
        links = self.nodes.links[chain_id].values()
        may_ask_elsewhere = any(link.is_relay or link.address != last.event.who for link in links)
        return self._heard_at[last.at] if may_ask_elsewhere else inf

    def unreached_seconds(self, chain_id: ChainId) -> float:
        """Return the seconds since any replica was known to reach one of the chain's nodes."""
        ages = (self.clock() - period.end for period in self.nodes.reached[chain_id])
        return min([self.requests.quiet_seconds(chain_id), *ages])

    def stall(self, chain_id: ChainId) -> Stall | None:
        """Return the root cause of the stall that is going on, if any."""
        now = self.clock()
        stalls = self._spans[chain_id].stalls
        if not any(stall.end >= now - _ONGOING_SECONDS for stall in stalls):
            return None
        seconds, details = self.evidence(chain_id).timeline(now - _ONGOING_SECONDS - STALL_SECONDS, now)
        for stage in Stage:  # The most specific stages come first.
            if seconds.get(stage, 0) >= STALL_SECONDS:
                return Stall(stage, details.get(stage, ""))
        return None

    def was_held_on_purpose(self, event: SignEvent) -> bool:
        """Return True if a slow request that has just ended was waiting by design, and not for a slow component."""
        held_seconds = self.held_seconds(event)
        return held_seconds > 0 and event.seconds - held_seconds < STALL_SECONDS

    def held_seconds(self, event: SignEvent) -> float:
        """Return how much of the node's wait was by design, for a request that has just ended and is not recorded yet.

        That includes any earlier attempts on which the node gave up.
        """
        now = self.clock()
        waited = max(event.seconds, now - self.requests.unanswered_since(event.chain_id, now))
        if waited < STALL_SECONDS:
            return 0.0
        stall = self.stall(event.chain_id)
        if stall is not None and stall.stage in _DELIBERATE_STAGES:
            return waited
        if len(self.directory.nodes(event.chain_id)) > 1 and self._has_awaited_other_node(event):
            request = CompletedRequest(now, self._me, event, waited)
            stages = self.evidence(event.chain_id).timeline_of(request).seconds
            return max(0.0, event.seconds - sum(stages.get(stage, 0.0) for stage in _FAULT_STAGES))
        return 0.0

    def _has_awaited_other_node(self, event: SignEvent) -> bool:
        """Return True if the leader's wait for a better request (`signing/voting_nodes.py`) explains a delay.

        Only the leader knows that it has waited, so go by which requests it holds back, and for how long at most.
        """
        if not STALL_SECONDS <= event.seconds <= MAX_WAIT_SECONDS + STALL_SECONDS:
            return False
        if event.reason == EMPTY_EXTENSION and event.block_hash:
            return any(request.event.reason == FULL_EXTENSION for request in self.requests.of(event.chain_id))
        return not event.block_hash

    def block_seconds(self, chain_id: ChainId) -> float:
        return (self.blocks.get(chain_id) or MissedBlocks(self._wall)).block_seconds

    def _record(self, member: str, event: SignEvent, now: float, unix_time: float) -> None:
        """Record a request that `member` completed at the monotonic time `now`."""
        if event.chain_id not in self.blocks:
            return
        if member != self._me:
            event = replace(event, who=self.directory.address_of(event.chain_id, member, event.who))
        self.nodes.add_request(member, event)
        nodes = self.directory.nodes(event.chain_id)
        if len(nodes) > 1:
            self.nodes.votes[event.chain_id].add(event, nodes, now)
        # The node has waited since its first attempt, if that went unanswered.
        waiting_since = min(now - event.seconds, self.requests.unanswered_since(event.chain_id, now))
        waited = now - waiting_since
        if (
            event.result == SignResult.ABANDONED or event.reason == RejectedBecause.BLOCKED
        ):  # The node gave up, or the height was skipped.
            self.blocks[event.chain_id].requested(event.height)
        elif event.is_signed:
            self.blocks[event.chain_id].signed(event, waited, now, is_hearsay=member != self._me)
        link = self.nodes.links[event.chain_id].get((member, event.who))
        round_trip = link.round_trip if link else 0.0
        awaited_other_node = len(nodes) > 1 and self._has_awaited_other_node(event)
        request = CompletedRequest(now, member, event, waited, round_trip, unix_time, awaited_other_node)
        self.requests.add(request, waiting_since)
        self._on_request(request)
