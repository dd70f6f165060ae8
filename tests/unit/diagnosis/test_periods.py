"""The "since" under CAN SIGN never spans an outage."""

from collections import defaultdict

from msgspec.structs import replace

from cmkms.diagnosis.periods import Periods
from cmkms.diagnosis.summary import summary
from cmkms.monitoring.missed_blocks import MissedBlocks
from cmkms.monitoring.times import unix
from tests.support.states import CHAIN, NOW, Cluster, all_statuses

HEALTHY = Cluster().status()


class Replica:
    def __init__(self):
        self.now = NOW
        self.blocks = defaultdict(lambda: MissedBlocks(lambda: self.now))
        self._periods = Periods(self.blocks, lambda: self.now)

    def observe(self, *statuses):
        """Observe a status every ten seconds, and return the last one."""
        for status in statuses:
            self.now += 10
            observed = replace(status, chains=tuple(map(self._periods.observe, status.chains)))
        return observed


def test_period_starts_over_after_any_other_headline():
    for state, between in all_statuses().items():
        status = Replica().observe(HEALTHY, between, HEALTHY, HEALTHY)
        began = 10 if summary(between).outcome == "can-sign" else 30
        assert unix(summary(status).since) == NOW + began, state


def test_period_starts_over_after_misses_between_two_statuses():
    replica = Replica()
    replica.observe(HEALTHY)
    replica.blocks[CHAIN].was_missing_at = NOW + 15
    assert unix(summary(replica.observe(HEALTHY)).since) == NOW + 15


def test_outage_of_one_chain_leaves_the_period_of_another():
    other = replace(HEALTHY.chains[0], chain_id="other-1")
    statuses = (HEALTHY, Cluster().node("away").status(), HEALTHY)
    last = Replica().observe(*(replace(status, chains=(*status.chains, other)) for status in statuses))
    assert [unix(chain.steady_since) for chain in last.chains] == [NOW + 30, NOW + 10]
    assert unix(summary(last).since) == NOW + 30
