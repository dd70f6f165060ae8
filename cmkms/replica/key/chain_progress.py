"""Tell from the nodes' latest blocks whether a chain is advancing or halted. Often it is not known to be either.

An operator is invited to confirm a height only during a halt, so a halt needs evidence: a node that is in sync and has
kept responding with the same block. A node that is silent, restarting or catching up shows none, and neither does an
old block that is seen for the first time.
"""

import math
from collections.abc import Callable
from typing import Final, NamedTuple

from cmkms.core.guard.observation import ChainObservation
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.times import unix
from cmkms.replica.ports import Environment

_RECENT_BLOCKS: Final = 4
"""How many block times may pass while a chain still counts as advancing. A block's timestamp is one block old."""
_RECENT_SECONDS: Final = 4.0
"""The lower bound on that time, for fast chains."""
HALT_SECONDS: Final = 15.0
"""The least time for which a node must stay at one block. It allows for slow blocks that are not measured yet."""
_SILENT_SECONDS: Final = 35.0
"""How long a node's response counts. An idle relay reports every 30 s."""


class _Tip(NamedTuple):
    """A node's latest block, and an estimate of the monotonic time since which it has had no other."""

    height: int
    since: float


class _Stay(NamedTuple):
    """The first and the last of an unbroken run of responses in which a node was in sync at its latest block."""

    first_at: float
    last_at: float


class ChainProgress:
    """Follows the blocks that a key's endpoints and relays show. `block_seconds` returns the usual block time."""

    def __init__(self, environment: Environment, block_seconds: Callable[[], float]) -> None:
        self._clock = environment.clock
        self._wall = environment.wall
        self.block_seconds: Final = block_seconds
        self._tips: dict[str, _Tip] = {}
        self._stays: dict[str, _Stay] = {}

    def observe(self, node: str, shown: ChainObservation) -> None:
        """Note a relay's report, or an endpoint's response to a guard's query."""
        self._note_tip(node, shown.newest, None if shown.is_lagging else shown.newest_at)
        stay = self._stays.pop(node, None)
        if shown.is_lagging:
            return
        now = self._clock()
        first_at = stay.first_at if stay is not None and self._is_current(stay) else now
        self._stays[node] = _Stay(first_at, now)

    def observe_poll(self, node: str, report: OnChain) -> None:
        """Note the result of a poll. It cannot show a halt, because it calls any node with an old block behind."""
        if report.has_responded:
            self._note_tip(node, report.height, None if report.is_behind else unix(report.block_time))
        else:
            self._stays.pop(node, None)

    def forget(self, node: str) -> None:
        self._tips.pop(node, None)
        self._stays.pop(node, None)

    def _note_tip(self, node: str, height: int, block_time: float | None) -> None:
        """Note a node's latest block. `block_time` is None if it is unknown, or if the node is behind."""
        previous_tip = self._tips.get(node)
        now = self._clock()
        if previous_tip is not None and height == previous_tip.height:
            return
        if block_time is None:
            # Such a block is not recent, but a first report, which a relay sends from memory, is no cause for alarm.
            since = now if previous_tip is None else -math.inf
        elif previous_tip is not None and height > previous_tip.height:
            since = now  # We have seen the chain advance, so the block's timestamp is not needed.
        else:
            block_age = max(0.0, self._wall() - block_time)
            since = now - block_age
        self._tips[node] = _Tip(height, since)
        self._stays.pop(node, None)

    @property
    def heights(self) -> list[int]:
        """The latest block of each node that has shown one."""
        return [tip.height for tip in self._tips.values()]

    @property
    def is_advancing(self) -> bool:
        """Whether a node has shown a recent block."""
        last_block_at = max((tip.since for tip in self._tips.values()), default=-math.inf)
        block_age = self._clock() - last_block_at
        return block_age <= max(_RECENT_BLOCKS * self.block_seconds(), _RECENT_SECONDS)

    def is_halted(self, voted_height: int) -> bool:
        """Return True if a node has been watched staying at the chain's latest block.

        `voted_height` is the height of the guard's watermark. A node is merely stuck if it lacks the block before that,
        or a block that another node has shown.
        """
        latest_block = max(self.heights, default=0)
        # A chain without blocks may start at any height.
        if self.is_advancing or 0 < latest_block < voted_height - 1:
            return False
        halt_seconds = max(_RECENT_BLOCKS * self.block_seconds(), HALT_SECONDS)
        stays = (stay for node, stay in self._stays.items() if self._tips[node].height == latest_block)
        return any(self._is_current(stay) and stay.last_at - stay.first_at >= halt_seconds for stay in stays)

    def _is_current(self, stay: _Stay) -> bool:
        return self._clock() - stay.last_at <= _SILENT_SECONDS
