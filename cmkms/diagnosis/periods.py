"""Date each chain's state: when `can_sign` last changed, and since when the headline has been "can sign".

The replicas are still able to sign while the node is down or blocks are being missed, so the two periods differ.
"""

from collections.abc import Callable, Iterable, Mapping

from msgspec.structs import replace

from cmkms.core.votes.names import ChainId
from cmkms.monitoring.chain_status import ChainStatus
from cmkms.monitoring.missed_blocks import MissedBlocks
from cmkms.monitoring.times import rfc3339
from cmkms.monitoring.verdict import Outcome


class Periods:
    """Compares each status with the previous one. `wall` returns the Unix time."""

    def __init__(self, blocks: Mapping[ChainId, MissedBlocks], wall: Callable[[], float]) -> None:
        self._blocks = blocks
        self._wall = wall
        self._previous: dict[ChainId, ChainStatus] = {}

    def observe(self, chain: ChainStatus) -> ChainStatus:
        """Begin or end a chain's periods, and return its status with their times filled in."""
        self._previous[chain.chain_id] = observed = self._with_periods(chain, rfc3339(self._wall()))
        return observed

    def keep_only(self, chain_ids: Iterable[ChainId]) -> None:
        """Forget all other chains, so that one that is added again starts afresh."""
        for chain_id in self._previous.keys() - chain_ids:
            del self._previous[chain_id]

    def _with_periods(self, chain: ChainStatus, now: str) -> ChainStatus:
        before = self._previous.get(chain.chain_id)
        since = before.since if before and before.can_sign == chain.can_sign else now
        if chain.verdict.outcome is not Outcome.CAN_SIGN:
            return dated(chain, since, steady_since="")
        began = before.steady_since if before and before.steady_since else now
        # On a fast chain, a streak of misses can come and go between two statuses.
        return dated(chain, since, steady_since=max(began, rfc3339(self._blocks[chain.chain_id].was_missing_at)))


def dated(chain: ChainStatus, since: str, steady_since: str) -> ChainStatus:
    """Fill in a chain's two times, and give its verdict the one that dates the headline."""
    verdict = chain.verdict
    if verdict.outcome in {Outcome.CANNOT_SIGN, Outcome.CUT_OFF}:
        verdict = replace(verdict, since=since)
    elif verdict.outcome is Outcome.CAN_SIGN and not verdict.code:  # Below a problem, it would seem to date that.
        verdict = replace(verdict, since=steady_since)
    return replace(chain, verdict=verdict, since=since, steady_since=steady_since)
