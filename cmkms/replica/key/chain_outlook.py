"""What the arbiter of several nodes needs to know about the chain: its height, its pace, and whether it needs the key.

Any block can change the voting power, so a refusal needs the validator set of its own height. The endpoints are queried
for that only when a prevote would break the lock. A periodic query serves the status. With one node, there is neither.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final

from cmkms.monitoring.times import unix
from cmkms.replica.ports import Environment, RpcNodes
from cmkms.signing.node_arbiter import Need

_REFRESH_SECONDS: Final = 60.0
_RETRY_SECONDS: Final = 5.0
_MAX_SPEEDUP: Final = 2
"""How many times faster than usual a chain is assumed to have run since an endpoint's latest block."""


class RpcChainOutlook:
    """The `ChainOutlook` for one key."""

    def __init__(self, rpc: RpcNodes, environment: Environment, block_seconds: Callable[[], float]) -> None:
        self._rpc = rpc
        self._clock = environment.clock
        self._wall = environment.wall
        self.block_seconds: Final = block_seconds
        self._queried_at = -inf

    @property
    def chain_needs_key(self) -> bool | None:
        """Whether the chain cannot advance without this key, or None if no endpoint has reported that yet."""
        # If the endpoints disagree, assume that the key is needed.
        results = [report.is_needed for report in self._rpc.powers if report.is_needed is not None]
        return any(results) if results else None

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

    def refresh(self) -> None:
        """Query the current voting power if that is due."""
        interval = _RETRY_SECONDS if self.chain_needs_key is None else _REFRESH_SECONDS
        if self._clock() >= self._queried_at + interval:
            self._query(0)  # 0 asks for the current height.

    def _query(self, height: int) -> None:
        self._queried_at = self._clock()
        self._rpc.query_power(height)
