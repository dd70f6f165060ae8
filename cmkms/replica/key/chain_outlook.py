"""What the arbiter needs to know about the chain: its height, its pace, and whether it needs the key.

Any block can change the voting power, so a refusal needs the validator set of its own height. The endpoints are queried
for that only when a prevote would break the lock. A periodic query serves the status, if the validator has several
nodes or no sentry.
"""

from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

from cmkms.core.guard.observation import ChainObservation
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.times import unix
from cmkms.nodes.rpc_observer import PowerReport
from cmkms.replica.ports import Environment, RpcNodes
from cmkms.signing.node_arbiter import FAR_HEIGHTS, Need

_REFRESH_SECONDS: Final = 60.0
_RETRY_SECONDS: Final = 5.0
_MAX_SPEEDUP: Final = 2
"""How many times faster than usual a chain is assumed to have run since an endpoint's latest block."""
_MIN_BLOCKS_A_SECOND: Final = 20
"""The lowest pace that the ceiling allows for. No live chain is faster, so a wrong block time cannot stop a node."""
_CEILING_MARGIN: Final = 100
"""How far above the chain a request may always be."""
_RECENT_SECONDS: Final = 120.0
"""An older block sets no ceiling, because its chain may have restarted at a much greater height since."""


class _Block(NamedTuple):
    """A node's latest block, and its Unix time."""

    height: int
    time: float


class RpcChainOutlook:
    """The `ChainOutlook` for one key."""

    def __init__(self, rpc: RpcNodes, environment: Environment, block_seconds: Callable[[], float]) -> None:
        self._rpc = rpc
        self._clock = environment.clock
        self._wall = environment.wall
        self.block_seconds: Final = block_seconds
        self._queried_at = -inf
        self._endpoint_blocks: dict[str, _Block] = {}
        self._relay_blocks: dict[str, _Block] = {}
        self._relay_power: PowerReport | None = None
        """The voting power in the latest report from a relay, or None if there has been none."""
        self.below_ceiling = range(0)

    def observe_endpoint(self, node: str, report: OnChain, voted_height: int) -> None:
        """Note the result of polling an endpoint in `rpc`. `voted_height` is the height of the guard's watermark."""
        block_time = unix(report.block_time) if report.is_current else None
        _note_block(self._endpoint_blocks, node, report.height, block_time, voted_height)

    def observe_relay(self, node: str, shown: ChainObservation, voted_height: int) -> None:
        """Note a relay's report about its node."""
        self._relay_power = PowerReport(shown.height, shown.needs_key, shown.is_only_validator)
        block_time = None if shown.is_lagging else shown.newest_at
        _note_block(self._relay_blocks, node, shown.newest, block_time, voted_height)

    def forget(self, node: str) -> None:
        self._endpoint_blocks.pop(node, None)

    @property
    def chain_needs_key(self) -> bool | None:
        """Whether the chain cannot advance without this key, or None if no endpoint has reported that yet."""
        # If the endpoints disagree, assume that the key is needed.
        results = [report.is_needed for report in self._rpc.powers if report.is_needed is not None]
        return any(results) if results else None

    @property
    def has_relay_blocks(self) -> bool:
        """Whether a relay has ever reported its node's blocks."""
        return self._relay_power is not None

    @property
    def is_needed_among_others(self) -> bool:
        """Whether some node shows that the chain needs this key, and none that the key is its only validator."""
        reports = [report for report in (*self._rpc.powers, self._relay_power) if report is not None]
        return any(report.is_needed for report in reports) and not any(report.is_only_validator for report in reports)

    def check_key_needed(self, height: int) -> Need:
        """Return whether the chain may need this key at `height`. If that is still `PENDING`, query the endpoints."""
        if self.chain_needs_key:
            return Need.POSSIBLE  # A report from any height is enough to assume so, but not to rule it out.
        results = [report.is_needed for report in self._rpc.powers if report.height == height]
        if any(is_needed is False for is_needed in results):  # None means that the query failed.
            return Need.RULED_OUT
        if len(results) == len(self._rpc.names):
            return Need.POSSIBLE  # Every endpoint has failed, or there is none.
        self._query(height)
        return Need.PENDING

    def highest_plausible_height(self) -> float:
        """Return the highest height that the chain can have reached, or infinity if no endpoint has a recent block."""
        shortest_block_seconds = self.block_seconds() / _MAX_SPEEDUP
        heights = []
        for report in self._rpc.reports.values():
            block_time = unix(report.block_time)
            if report.is_current and block_time is not None and shortest_block_seconds > 0:
                # The endpoint may lag, and so may our last poll of it. Its block's age accounts for both.
                age = max(0.0, self._wall() - block_time)
                heights.append(report.height + age / shortest_block_seconds)
        return max(heights, default=inf)

    def is_above_ceiling(self, height: int) -> bool:
        """Return True if a recent block shows that no healthy node can have reached `height`."""
        is_above = height > self._ceiling()
        if not is_above:
            self.below_ceiling = range(height, height + FAR_HEIGHTS)
        return is_above

    def _ceiling(self) -> float:
        """Return a height that no healthy node can exceed, or infinity if no node has shown a recent block."""
        block_seconds = self.block_seconds()
        if block_seconds <= 0:
            return inf
        pace = max(_MAX_SPEEDUP / block_seconds, _MIN_BLOCKS_A_SECOND)
        now = self._wall()
        # The node behind a relay may be the one that is faulty, so it counts only if `rpc` shows nothing recent.
        for blocks in (self._endpoint_blocks, self._relay_blocks):
            ages = ((block.height, abs(now - block.time)) for block in blocks.values())
            if reachable := [height + age * pace for height, age in ages if age <= _RECENT_SECONDS]:
                return max(reachable) + _CEILING_MARGIN
        return inf

    def refresh(self) -> None:
        """Query the current voting power if that is due."""
        interval = _RETRY_SECONDS if self.chain_needs_key is None else _REFRESH_SECONDS
        if self._clock() >= self._queried_at + interval:
            self._query(0)  # 0 asks for the current height.

    def _query(self, height: int) -> None:
        self._queried_at = self._clock()
        self._rpc.query_power(height)


def _note_block(blocks: dict[str, _Block], node: str, height: int, time: float | None, voted_height: int) -> None:
    """Keep a node's latest block in `blocks`, provided that it is dated and the node is on the validator's network.

    A node that is far below our votes may follow a younger network with the same chain ID. One that was level with them
    and has only advanced since does not, and so still counts if a faulty node has raised the watermark step by step.
    """
    previous = blocks.pop(node, None)
    has_advanced = previous is not None and previous.height <= height
    is_level = height + _CEILING_MARGIN >= voted_height
    if height and time is not None and (has_advanced or is_level):
        blocks[node] = _Block(height, time)
