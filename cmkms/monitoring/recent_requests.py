"""In-memory record of all replicas' recent sign requests, stalls, missed votes and disk latency."""

from __future__ import annotations

import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping
from itertools import chain, repeat
from math import inf
from typing import Final

from cmkms.common.reports import MAX_REPORTED, Delays, MissCause, SignEvent, StallReport
from cmkms.core.votes.names import ChainId
from cmkms.monitoring.miss_causes import CompletedRequest, Evidence
from cmkms.monitoring.missed_votes import MissedVotes
from cmkms.monitoring.stalls import STALL_SECONDS, Finding, Stalls
from cmkms.monitoring.times import short_duration

SLOW_SYNC_SECONDS: Final = 0.05
"""Write latency threshold for a slow disk, twice that of a busy host. Every signature waits for a write."""

_MAX_REQUESTS: Final = 120
"""Requests kept per chain, enough for over a dozen blocks even if a relay sends each to three replicas."""

_MAX_SYNCS: Final = 15
"""The number of recent writes used for the median latency, about five blocks' worth."""

_MIN_SYNCS: Final = 5
"""Minimum number of samples. Fewer could all be outliers, for example at startup."""

_NODE_RETRY_SECONDS: Final = 10.0
"""Maximum gap between a node's retries. A node disconnects after 5 s without a response, and then asks again."""

_RECENT_SECONDS: Final = 20.0
"""How far back we look for refusals. It spans a few blocks, because one of two nodes may be lagging."""
_REFUSED_SECONDS: Final = 3.0
"""How long refusals must persist to be reported. A restarting node briefly requests old votes, which we refuse."""

_REPORT_SECONDS: Final = 1.0
"""The interval between a peer's reports."""
_SILENT_SECONDS: Final = 3 * _REPORT_SECONDS
"""If all peers are silent for longer than this, they may have signed without telling us."""


_UNEXPLAINED: Final = Finding(MissCause.UNKNOWN, "the signature was slow, and no replica reported why")


def _age(now: float, when: float) -> float:
    """Return the seconds since `when`, within bounds that hold even if the clock was set in between."""
    return min(max(now - when, 0.0), _NODE_RETRY_SECONDS)


class RecentRequests:
    """Tracks recent requests and disk latency."""

    def __init__(
        self,
        me: str,
        chains: Iterable[ChainId],
        noticed: Callable[[CompletedRequest], None],
        clock: Callable[[], float] = time.time,
    ) -> None:
        """Initialize the tracker. Only requests for `chains` are kept, and `clock` returns the Unix time."""
        self._me = me
        self._clock = clock
        self._requests = {chain_id: deque[CompletedRequest](maxlen=_MAX_REQUESTS) for chain_id in chains}
        self.votes: Final = {chain_id: MissedVotes() for chain_id in self._requests}
        """The missed-vote counter for each chain."""
        self._stalls: defaultdict[ChainId, Stalls] = defaultdict(Stalls)
        self._slow_writes = Stalls()
        self.failed_disks: Final[set[str]] = set()
        """The replicas on which a guard's write has failed."""
        self._complete_since = clock()
        """The Unix time since which this replica has heard of every request."""
        self._unsent: deque[tuple[SignEvent, float]] = deque()
        self._unsent_stalls: dict[ChainId, tuple[Finding, float, float]] = {}
        self._unsent_write = 0.0
        self._peer_ages: dict[str, tuple[float, ...]] = {}
        self._syncs: deque[float] = deque(maxlen=_MAX_SYNCS)
        self._peer_sync_seconds: dict[str, float] = {}
        self._reported_at = clock()
        self._unanswered: dict[ChainId, tuple[float, float]] = {}
        """The times of the first and last unanswered requests since the last signature, by chain."""
        self._noticed = noticed
        """Called with every request that is recorded."""

    def begin_chain(self, chain_id: ChainId) -> None:
        self._requests.setdefault(chain_id, deque(maxlen=_MAX_REQUESTS))
        self.votes.setdefault(chain_id, MissedVotes())

    def signed(self, event: SignEvent) -> None:
        """Record a local request that was answered, or abandoned because its node disconnected."""
        self._unsent.append((event, now := self._clock()))
        self._record(self._me, event, now)

    def stalled(self, chain_id: ChainId, finding: Finding, seconds: float, *, is_shared: bool) -> None:
        """Record that a chain has been stalled for `seconds`. Set `is_shared` if the peers cannot see that."""
        now = self._clock()
        self._stalls[chain_id].record(finding, now - seconds, now)
        if is_shared:
            self._unsent_stalls[chain_id] = finding, seconds, now

    def synced(self, seconds: float) -> None:
        self._syncs.append(seconds)
        if seconds >= STALL_SECONDS:
            self._unsent_write = max(self._unsent_write, seconds)
            self._wrote_slowly(self._me, seconds, within=0.0)

    def _wrote_slowly(self, member: str, seconds: float, *, within: float) -> None:
        now, detail = self._clock(), f"a write on {member} took {short_duration(seconds)}"
        self._slow_writes.record(Finding(MissCause.DISK, detail), now - seconds - within, now)

    def delayed(self, member: str, delays: Delays) -> None:
        """Handle a peer's report of its delays, which precedes the report of its requests."""
        now = self._clock()
        self._peer_ages[member] = delays.ages
        for stall in delays.stalls:
            if stall.chain_id in self._requests:
                finding, end = Finding(stall.cause, stall.detail), now - stall.age
                self._stalls[stall.chain_id].record(finding, end - stall.seconds, end, is_local=False)
        if delays.slow_write:
            self._wrote_slowly(member, delays.slow_write, within=_REPORT_SECONDS)
        if delays.has_disk_failed:
            self.failed_disks.add(member)

    def heard(self, member: str, sync_seconds: float, events: tuple[SignEvent, ...]) -> None:
        self._peer_sync_seconds[member] = sync_seconds
        before, self._reported_at = self._reported_at, self._clock()
        if self._reported_at - before > _SILENT_SECONDS:
            self._complete_since = self._reported_at
            for chain_id, votes in self.votes.items():
                # If a node was waiting on us during the silence, it was not getting votes elsewhere, so those heights
                # were really missed.
                if self._unanswered.get(chain_id, (self._reported_at,))[0] > (before + self._reported_at) / 2:
                    votes.skip_unseen()
        # Earlier releases report no ages.
        for event, age in zip(events, chain(self._peer_ages.pop(member, ()), repeat(0.0)), strict=False):
            self._record(member, event, self._reported_at - age)

    def lost(self, member: str) -> None:
        """Handle a peer's disconnection. Any signatures that it issued since its last report are unknown."""
        self.failed_disks.discard(member)
        for chain_id, votes in self.votes.items():
            if any(request.at == member for request in self._requests[chain_id]):
                votes.skip_unseen()

    def take_unsent(self) -> tuple[tuple[SignEvent, ...], Delays | None]:
        """Return the next report for the peers: up to `MAX_REPORTED` local requests, and the delays, if any."""
        now = self._clock()
        requests = [self._unsent.popleft() for _ in range(min(len(self._unsent), MAX_REPORTED))]
        delays = Delays(
            tuple(_age(now, when) for _, when in requests),
            tuple(
                StallReport(chain_id, *finding, seconds, _age(now, when))
                for chain_id, (finding, seconds, when) in self._unsent_stalls.items()
            ),
            self._unsent_write,
            self._me in self.failed_disks,
        )
        self._unsent_stalls, self._unsent_write = {}, 0.0
        return tuple(event for event, _ in requests), None if delays == Delays() else delays

    @property
    def has_unsent(self) -> bool:
        return bool(self._unsent)

    def evidence(self, chain_id: ChainId) -> Evidence:
        requests = self.requests(chain_id)
        since = max(self._complete_since, requests[0].when) if len(requests) == _MAX_REQUESTS else self._complete_since
        return Evidence(requests, self._stalls[chain_id], self._slow_writes, since, self._clock())

    def stall(self, chain_id: ChainId) -> Finding | None:
        """Return the cause of the stall that is going on, if any."""
        return self._stalls[chain_id].current(self._clock(), self._slow_writes)

    def requests(self, chain_id: ChainId) -> tuple[CompletedRequest, ...]:
        return tuple(self._requests.get(chain_id, ()))

    def refused(self, chain_id: ChainId) -> SignEvent | None:
        """Return the last refused request if nothing was signed recently or every node is persistently refused."""
        recent = [request for request in self.requests(chain_id) if self._clock() - request.when <= _RECENT_SECONDS]
        if not recent or recent[-1].event.result != "refused":
            return None
        since: dict[str, float | None] = {}
        """When each node's run of refusals began, or None if its last vote was signed."""
        for request in recent:
            if request.event.is_signed:
                since[request.event.who] = None
            elif request.event.result == "refused" and since.get(request.event.who) is None:
                since[request.event.who] = request.when
        is_signed = any(request.event.is_signed for request in recent)
        are_refused = all(begun is not None and recent[-1].when - begun >= _REFUSED_SECONDS for begun in since.values())
        return recent[-1].event if are_refused or not is_signed else None

    def quiet(self, chain_id: ChainId) -> float:
        """Return the seconds since a node last sent a request."""
        requests = self._requests.get(chain_id)
        return self._clock() - requests[-1].when if requests else inf

    def signed_at(self, chain_id: ChainId) -> float | None:
        """Return the Unix time of the last signature, or None if unknown."""
        signed = (one.when for one in reversed(self.requests(chain_id)) if one.event.is_signed)
        return next(signed, None)

    def unanswered_seconds(self, chain_id: ChainId) -> float:
        """Return how long the nodes have been waiting for a signature, in seconds."""
        since, last = self._unanswered.get(chain_id, (0.0, 0.0))
        return last - since if self._clock() - last <= _NODE_RETRY_SECONDS else 0.0

    @property
    def sync_seconds(self) -> Mapping[str, float]:
        """Each replica's median guard write latency in seconds, or 0 if unknown."""
        own = sorted(self._syncs)
        return self._peer_sync_seconds | {self._me: own[len(own) // 2] if len(own) >= _MIN_SYNCS else 0.0}

    def _record(self, member: str, event: SignEvent, now: float) -> None:
        """Record a request that ended at the Unix time `now`."""
        if event.chain_id not in self._requests:
            return
        if event.seconds >= STALL_SECONDS:
            self._stalls[event.chain_id].record(_UNEXPLAINED, now - event.seconds, now)
        since = min(now - event.seconds, self._unanswered.get(event.chain_id, (now, now))[0])
        if event.result == "gone":
            self._unanswered[event.chain_id] = since, now
            self.votes[event.chain_id].requested(event.height)
        elif event.reason == "sealed":
            self.votes[event.chain_id].requested(event.height)
        elif event.is_signed:
            self._unanswered.pop(event.chain_id, None)
            self.votes[event.chain_id].signed(event, now - since)
        request = CompletedRequest(now, member, event, now - since)
        self._requests[event.chain_id].append(request)
        self._noticed(request)
