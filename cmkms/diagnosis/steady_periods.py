"""Track for how long each chain's headline has been "can sign".

The replicas are still able to sign while the node is down or blocks are being missed, so that ability cannot date the
headline. Any other headline in the diagnosis table ends the period instead.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from cmkms.core.votes.names import ChainId
from cmkms.diagnosis.facts import gather_facts
from cmkms.diagnosis.rows import NO_PROBLEM, Outcome
from cmkms.diagnosis.verdict import headline_row
from cmkms.monitoring.missed_blocks import MissedBlocks
from cmkms.monitoring.status import NodeStatus
from cmkms.monitoring.times import rfc3339


class SteadyPeriods:
    """Remembers when each chain's period began. `wall` returns the Unix time."""

    def __init__(self, blocks: Mapping[ChainId, MissedBlocks], wall: Callable[[], float]) -> None:
        self._blocks = blocks
        self._wall = wall
        self._began: dict[ChainId, float] = {}

    def observe(self, status: NodeStatus) -> NodeStatus:
        """Begin or end each chain's period, and return the status with `steady_since` filled in."""
        # Whether the headline is "can sign" does not depend on the main problem, so there is no need to find that.
        steady = [
            facts for facts in gather_facts(status) if headline_row(facts, NO_PROBLEM).outcome is Outcome.CAN_SIGN
        ]
        self._began = {facts.chain.chain_id: self._start_of(facts.chain.chain_id) for facts in steady}
        since = {chain_id: rfc3339(began) for chain_id, began in self._began.items()}
        chains = tuple(replace(chain, steady_since=since.get(chain.chain_id, "")) for chain in status.chains)
        return replace(status, chains=chains)

    def _start_of(self, chain_id: ChainId) -> float:
        began = self._began.get(chain_id, self._wall())
        # On a fast chain, a streak of misses can come and go between two statuses.
        return max(began, self._blocks[chain_id].was_missing_at)
