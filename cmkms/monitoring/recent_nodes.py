"""A bounded record of what all replicas have recently observed about the validator's nodes."""

from collections import defaultdict, deque
from operator import itemgetter
from typing import Final

from cmkms.common.reports import LinkReport, RejectedBecause, SignEvent
from cmkms.core.votes.names import ChainId
from cmkms.monitoring.eviction import to_evict
from cmkms.monitoring.node_restarts import NodeRestarts
from cmkms.monitoring.node_votes import NodeVotes
from cmkms.monitoring.timeline import Period

_MAX_PERIODS: Final = 16
_MAX_LINKS: Final = 64
"""Upper bound on the links and nodes of one chain, because a peer can report any address."""


class RecentNodes:
    """The links to each chain's nodes, the nodes' heights and votes, and when they were reachable."""

    def __init__(self) -> None:
        self.links: Final = defaultdict[ChainId, dict[tuple[str, str], LinkReport]](dict)
        """The latest measurement of each chain's links, by replica and address."""
        self.heights: Final = defaultdict[ChainId, dict[str, int]](dict)
        """The height that each of a chain's nodes last requested."""
        self._height_sources = defaultdict[ChainId, dict[str, str]](dict)
        """The replica that reported each of `heights`."""
        self.leading_height: Final[dict[ChainId, int]] = {}
        """The height of each chain's last request that no other node had preempted."""
        self.votes: Final = defaultdict[ChainId, NodeVotes](NodeVotes)
        """The recent rounds of each chain that has several nodes."""
        self.restarts: Final = defaultdict[ChainId, NodeRestarts](NodeRestarts)
        """The recent restarts of each such chain's nodes."""
        self.reached: Final = defaultdict[ChainId, deque[Period]](lambda: deque(maxlen=_MAX_PERIODS))
        """The periods in which any replica had a live connection to one of a chain's nodes."""

    def add_reach(self, chain_id: ChainId, period: Period) -> None:
        """Record a period, merging it with those that it overlaps."""
        periods = self.reached[chain_id]
        overlapping = [other for other in periods if other.start <= period.end and period.start <= other.end]
        for other in overlapping:
            periods.remove(other)
            period = Period(min(period.start, other.start), max(period.end, other.end))
        periods.append(period)

    def add_link(self, member: str, link: LinkReport) -> None:
        links = self.links[link.chain_id]
        links[member, link.address] = link
        if len(links) > _MAX_LINKS:
            del links[to_evict(links, itemgetter(0))]  # The replica with the most links loses one.

    def add_request(self, member: str, event: SignEvent) -> None:
        """Record the height that a node has requested from `member`."""
        if event.reason != RejectedBecause.OTHER_NODE:
            self.leading_height[event.chain_id] = event.height
        heights = self.heights[event.chain_id]
        sources = self._height_sources[event.chain_id]
        heights[event.who] = event.height
        sources[event.who] = member
        if len(heights) > _MAX_LINKS:
            evicted = to_evict(sources, sources.get)  # The replica that has reported the most nodes loses one.
            del heights[evicted], sources[evicted]

    def remove_links(self, chain_id: ChainId, member: str) -> None:
        links = self.links[chain_id].items()
        self.links[chain_id] = {(replica, address): link for (replica, address), link in links if replica != member}
