"""A bounded record of the sign requests that all replicas have recently completed."""

from collections import defaultdict, deque
from collections.abc import Callable
from itertools import count
from math import inf
from typing import Final

from cmkms.common.reports import RejectedBecause, SignResult
from cmkms.core.votes.names import ChainId
from cmkms.monitoring.timeline import CompletedRequest

_VOTING_SECONDS: Final = 2.0
"""How far a node's last signature may trail another's, since peers report their requests only once a second."""
_MAX_REQUESTS: Final = 120
"""Requests kept per chain, enough for over a dozen blocks even if a relay sends each to three replicas."""
_PROTECTED_SECONDS: Final = 300.0
"""How long a replica's requests cannot be crowded out by another's. After that, the oldest request is evicted first."""
_NODE_RETRY_SECONDS: Final = 10.0
"""Maximum gap between a node's retries. A node disconnects after 5 s without a response, and then asks again."""


class RecentRequests:
    """Each chain's latest requests, and how long its nodes have been waiting for a signature."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._serials = count()
        self._requests = defaultdict[ChainId, dict[int, CompletedRequest]](dict)
        """Each chain's requests by serial number, oldest first."""
        self._serials_by_replica = defaultdict[ChainId, dict[str, deque[int]]](lambda: defaultdict(deque))
        """The same requests by the replica that completed them, so that evicting one takes no search."""
        self._evicted_until: dict[ChainId, float] = {}
        self._unanswered: dict[ChainId, tuple[float, float]] = {}
        """The times of the first and last unanswered requests since the last signature, by chain."""
        self._disconnected_at: dict[tuple[ChainId, str], float] = {}
        """When this replica last lost each node, by chain and address."""

    def node_disconnected(self, chain_id: ChainId, address: str) -> None:
        self._disconnected_at[chain_id, address] = self._clock()

    def last_lost_node(self, chain_id: ChainId, since: float) -> str | None:
        """Return the node that this replica has lost most recently, unless that was before `since`."""
        losses = ((when, address) for (chain, address), when in self._disconnected_at.items() if chain == chain_id)
        when, address = max(losses, default=(-inf, ""))
        return address if when >= since else None

    def add(self, request: CompletedRequest, waiting_since: float) -> None:
        """Record a request whose node has been waiting, including any earlier attempts, since `waiting_since`."""
        chain_id = request.event.chain_id
        if request.event.result == SignResult.ABANDONED:
            self._unanswered[chain_id] = waiting_since, request.when
        elif request.event.is_signed and request.event.reason != RejectedBecause.BLOCKED:
            self._unanswered.pop(chain_id, None)
        serial = next(self._serials)
        requests = self._requests[chain_id]
        requests[serial] = request
        self._serials_by_replica[chain_id][request.at].append(serial)
        if len(requests) > _MAX_REQUESTS:
            self._evict(chain_id)

    def _evict(self, chain_id: ChainId) -> None:
        """Drop the oldest request if it has expired, or else the oldest from the replica that has the most."""
        requests = self._requests[chain_id]
        by_replica = self._serials_by_replica[chain_id]
        now = self._clock()
        oldest = next(iter(requests.values()))
        is_oldest_expired = now - oldest.when > _PROTECTED_SECONDS
        serials = by_replica[oldest.at] if is_oldest_expired else max(by_replica.values(), key=len)
        evicted = requests.pop(serials.popleft())
        if not serials:
            del by_replica[evicted.at]
        evicted_until = max(evicted.when, self.evicted_until(chain_id))
        self._evicted_until[chain_id] = min(evicted_until, now)  # A peer could report a time in the future.

    def of(self, chain_id: ChainId) -> tuple[CompletedRequest, ...]:
        return tuple(self._requests[chain_id].values())

    def _last(self, chain_id: ChainId) -> CompletedRequest | None:
        return next(reversed(self._requests[chain_id].values()), None)

    def evicted_until(self, chain_id: ChainId) -> float:
        """Return the time up to which a chain's requests may have been evicted."""
        return self._evicted_until.get(chain_id, 0.0)

    def unanswered_since(self, chain_id: ChainId, default: float) -> float:
        """Return when the first unanswered request since the last signature began, or `default` if there is none."""
        first_at, _ = self._unanswered.get(chain_id, (default, default))
        return first_at

    def quiet_seconds(self, chain_id: ChainId) -> float:
        """Return the seconds since a node last sent a request."""
        last = self._last(chain_id)
        return inf if last is None else self._clock() - last.when

    def last_signed(self, chain_id: ChainId) -> CompletedRequest | None:
        return next((request for request in reversed(self.of(chain_id)) if request.event.is_signed), None)

    def unanswered_seconds(self, chain_id: ChainId) -> float:
        """Return how long the nodes have been waiting for a signature, or 0 if they have stopped retrying."""
        first_at, last_at = self._unanswered.get(chain_id, (0.0, 0.0))
        return last_at - first_at if self._clock() - last_at <= _NODE_RETRY_SECONDS else 0.0

    def abandoned(self, chain_id: ChainId) -> CompletedRequest | None:
        """Return the last request if it got no signature, and its node is no longer repeating it."""
        last = self._last(chain_id)
        if last is None:
            return None
        newest_first = reversed(self._requests[chain_id].values())
        if any(request.event.is_signed and request.event.hrs >= last.event.hrs for request in newest_first):
            return None
        # A node repeats a request that timed out, but never one that was refused.
        was_refused = last.event.result == SignResult.REFUSED
        has_stopped_retrying = self._clock() - last.when > _NODE_RETRY_SECONDS
        return last if was_refused or has_stopped_retrying else None

    def voting_nodes(self, chain_id: ChainId) -> set[str]:
        """Return the nodes whose last signature is about as high or as recent as that of any other node."""
        last_signed = {request.event.who: request for request in self.of(chain_id) if request.event.is_signed}
        highest = max((last.event.height for last in last_signed.values()), default=0)
        latest = max((last.when for last in last_signed.values()), default=0.0)
        voting = set()
        for node, last in last_signed.items():
            keeps_up = last.event.height >= highest - 1 or last.when >= latest - _VOTING_SECONDS
            # A restarted node reconnects long before it rejoins consensus, so its earlier votes prove nothing.
            has_voted_since_disconnect = last.when > self._disconnected_at.get((chain_id, node), -inf)
            if keeps_up and has_voted_since_disconnect:
                voting.add(node)
        return voting
