"""Count how often each of a validator's several nodes has restarted, which may be too quick to cost it a vote.

A node that restarts loses its connections to all replicas at once. One that has lost only some of them says nothing
about the node, because the replicas restart too.
"""

from collections import defaultdict, deque
from collections.abc import Iterable
from typing import Final

from cmkms.common.reports import NodeSeen, NodeState

RESTART_WINDOW_SECONDS: Final = 300.0
"""How long a restart is remembered."""
_NEW_SECONDS: Final = 3
"""The age up to which a connection is new. Replicas report whole seconds, once a second."""
_MAX_RESTARTS: Final = 100


class NodeRestarts:
    """Follows the age of the oldest connection to each of a chain's nodes. Times are monotonic."""

    def __init__(self) -> None:
        self._settled: set[str] = set()
        """The nodes whose oldest connection was not new when they last had one."""
        self._times = defaultdict[str, deque[float]](lambda: deque(maxlen=_MAX_RESTARTS))

    def observe(self, node: str, views: Iterable[NodeSeen], now: float) -> None:
        """Take a sample of the replicas' connections to a node. Call this every second."""
        oldest = max((view.seconds for view in views if view.state != NodeState.AWAY), default=None)
        if oldest is None:
            return  # A restart counts once the node is back.
        if oldest > _NEW_SECONDS:
            self._settled.add(node)
        elif node in self._settled:
            self._settled.remove(node)
            self._times[node].append(now)

    def count(self, node: str, now: float) -> int:
        return sum(now - time <= RESTART_WINDOW_SECONDS for time in self._times.get(node, ()))
