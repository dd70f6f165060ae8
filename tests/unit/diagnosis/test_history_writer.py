"""History sampling: a steady status is rebuilt rarely, yet outages and recoveries are recorded promptly."""

import pytest
from msgspec.structs import replace

from cmkms.common.steps import as_steps, finish
from cmkms.diagnosis.history_writer import HISTORY_SECONDS, HistoryWriter
from cmkms.diagnosis.status.chain import ChainStatuses
from cmkms.monitoring.history import History
from cmkms.monitoring.on_chain import Block, Presence
from tests.support.statuses import CHAIN, STATUS
from tests.unit.replica.homes import activated_home

SERVED = replace(STATUS, chains=(replace(CHAIN, served=1),))
NO_NODE = replace(STATUS, chains=(replace(CHAIN, served=0),))
UNABLE = replace(STATUS, chains=(replace(CHAIN, served=0, can_sign=False),))


class Sampler:
    """A `HistoryWriter` on a simulated clock. `builds` counts how often it requests a status."""

    def __init__(self, folder):
        self.lone = activated_home(folder).start()
        self.status = NO_NODE
        self.builds = 0
        self._now = 0.0
        self.history = History(folder / "history")
        self._keeper = HistoryWriter(self.history, self.lone.replica, self._build, self.lone.ports)

    def _build(self):
        self.builds += 1
        return as_steps(self.status)

    def sample(self, times):
        """Take `times` samples and return the newest history entry, if any."""
        for _ in range(times):
            self._now += HISTORY_SECONDS
            finish(self._keeper.sample(self._now))
            self.history.write()
        return next((entry.text for entry in self.history.latest), None)


@pytest.fixture
def sampler(tmp_path):
    return Sampler(tmp_path)


@pytest.mark.parametrize(("status", "builds"), [(SERVED, 4), (NO_NODE, 4), (UNABLE, 20)])
def test_only_a_steady_status_is_rebuilt_less_often(sampler, status, builds):
    sampler.status = status
    sampler.sample(5)
    before = sampler.builds
    sampler.sample(20)
    assert sampler.builds - before == builds


def test_missing_node_is_recorded_at_the_fifth_sample(sampler):
    assert sampler.sample(4) is None
    assert sampler.sample(1).startswith("No node is connected")


def test_end_of_an_outage_is_recorded_at_the_next_sample(sampler):
    sampler.sample(6)
    sampler.status = SERVED
    sampler.lone.meet("node-1")
    sampler.lone.report_leader("node-1", by="node-1")
    assert sampler.sample(1).startswith("A node is connected")


def test_slow_disk_is_recorded_at_the_next_sample_during_an_outage(sampler):
    sampler.sample(6)
    sampler.lone.ports.recent.receive_requests("node-1", 0.06, ())
    assert sampler.sample(1).startswith("The disk on node-1 is slow")


def test_proposals_lost_in_maintenance_warn_only_once_another_is_lost(sampler):
    ports = sampler.lone.ports
    (chain,) = sampler.lone.replica.keys.values()

    def warns_after_losing(*heights):
        lost = dict.fromkeys(heights, Block(Presence.SIGNED, round=1, time=None, lost_turn=True))
        ports.recent.blocks[chain.chain_id].observe(lost, now=0.0, max_age=60.0)
        sampler.sample(1)
        found = ChainStatuses(ports.recent, ports.environment).find(chain, None)
        return any(problem.code == "proposals-lost" for problem in found.warnings)

    sampler.history.announce(3600)
    assert not warns_after_losing(10, 14)
    sampler.history.announce(0)
    assert not warns_after_losing()
    assert warns_after_losing(15)
