"""In-memory record of all replicas' recent sign requests, missed votes and disk latency, for the status page."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from math import inf
from typing import Final

from msgspec import Struct

from cmkms.common.reports import MAX_REPORTED, SignEvent
from cmkms.core.votes.names import ChainId
from cmkms.monitoring.missed_votes import MissedVotes

SLOW_SYNC_SECONDS: Final = 0.05
"""Write latency threshold for a slow disk, twice that of a busy host. Every signature waits for a write."""

_MAX_REQUESTS: Final = 60
"""Requests kept per chain. This is about twenty blocks, and as many bars as fit on a phone."""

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

_SILENT_SECONDS: Final = 3.0
"""Peers report every second. If all are silent for longer than this, they may have signed without telling us."""


class CompletedRequest(Struct, frozen=True):
    """A completed sign request.

    Attributes:
        when: The Unix time at which it was answered.
        at: The replica that received it from the node.
        waited: Seconds that the node waited for a signature, including earlier unanswered attempts.
    """

    when: float
    at: str
    event: SignEvent
    waited: float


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
        self._unsent: deque[SignEvent] = deque(maxlen=MAX_REPORTED)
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
        self._unsent.append(event)
        self._record(self._me, event)

    def synced(self, seconds: float) -> None:
        self._syncs.append(seconds)

    def heard(self, member: str, sync_seconds: float, events: tuple[SignEvent, ...]) -> None:
        self._peer_sync_seconds[member] = sync_seconds
        before, self._reported_at = self._reported_at, self._clock()
        if self._reported_at - before > _SILENT_SECONDS:
            for chain_id, votes in self.votes.items():
                # If a node was waiting on us during the silence, it was not getting votes elsewhere, so those heights
                # were really missed.
                if self._unanswered.get(chain_id, (self._reported_at,))[0] > (before + self._reported_at) / 2:
                    votes.skip_unseen()
        for event in events:
            self._record(member, event)

    def lost(self, member: str) -> None:
        """Handle a peer's disconnection. Any signatures that it issued since its last report are unknown."""
        for chain_id, votes in self.votes.items():
            if any(request.at == member for request in self._requests[chain_id]):
                votes.skip_unseen()

    def take_unsent(self) -> tuple[SignEvent, ...]:
        unsent = tuple(self._unsent)
        self._unsent.clear()
        return unsent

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

    def _record(self, member: str, event: SignEvent) -> None:
        if event.chain_id not in self._requests:
            return
        now = self._clock()
        since = min(now - event.seconds, self._unanswered.get(event.chain_id, (now, now))[0])
        if event.result == "gone":
            self._unanswered[event.chain_id] = since, now
            self.votes[event.chain_id].requested(event.height)
        elif event.is_signed:
            self._unanswered.pop(event.chain_id, None)
            self.votes[event.chain_id].signed(event, now - since)
        request = CompletedRequest(now, member, event, now - since)
        self._requests[event.chain_id].append(request)
        self._noticed(request)
