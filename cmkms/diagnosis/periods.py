"""Date each chain's state: when `can_sign` last changed, and since when the headline has been "can sign".

The replicas are still able to sign while the node is down or blocks are being missed, so the two periods differ.
"""

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from cmkms.core.votes.names import ChainId
from cmkms.monitoring.chain_status import ChainStatus
from cmkms.monitoring.missed_blocks import MissedBlocks
from cmkms.monitoring.status import NodeStatus
from cmkms.monitoring.times import rfc3339
from cmkms.monitoring.verdict import Outcome


class Periods:
    """Compares each status with the previous one. `wall` returns the Unix time."""

    def __init__(self, blocks: Mapping[ChainId, MissedBlocks], wall: Callable[[], float]) -> None:
        self._blocks = blocks
        self._wall = wall
        self._previous: dict[ChainId, ChainStatus] = {}

    def observe(self, status: NodeStatus) -> NodeStatus:
        """Begin or end each chain's periods, and return the status with their times filled in."""
        now = rfc3339(self._wall())
        chains = tuple(self._observe_chain(chain, now) for chain in status.chains)
        self._previous = {chain.chain_id: chain for chain in chains}
        return replace(status, chains=chains)

    def _observe_chain(self, chain: ChainStatus, now: str) -> ChainStatus:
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
