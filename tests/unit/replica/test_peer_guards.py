"""A guard recovers lost votes from its peers' reports, so it must get their latest, and none that was rolled back."""

import pytest
from msgspec.structs import replace

from cmkms.cluster.peers.messages import Status, WatermarkUpdate
from cmkms.core.guard.status import GuardPhase
from cmkms.core.votes.hrs import end_of
from tests.support.votes import CHAIN
from tests.unit.replica.homes import activated_home
from tests.unit.replica.isolated_replica import IDS


class Reports:
    """A replica whose peer, node-1, has reported an active guard at height 10."""

    def __init__(self, folder):
        self._lone = activated_home(folder).start()
        self._lone.meet("node-1")
        self.open_key = self._lone.replica.keys[CHAIN]
        self.status(10)
        self.open_key.step()

    def _claim(self, height, phase):
        member = {"roster_id": self.open_key.roster.id, "file_id": self.open_key.roster.member("node-1").file_id}
        return replace(self.open_key.guards.report, phase=phase, sequence=height, hrs=end_of(height), **member)

    def status(self, height, phase=GuardPhase.ARMED):
        self._lone.handlers.received("node-1", Status(3, "node-1", IDS, 0, (), (self._claim(height, phase),)))

    def update(self, height):
        self._lone.handlers.received("node-1", WatermarkUpdate((self._claim(height, GuardPhase.ARMED),)))

    def close_key(self):
        self._lone.handlers.received("node-1", Status(term=3, leader="node-1", hears=IDS, nodes=0, able=(), guards=()))

    @property
    def heights(self):
        return [guard.report.hrs.height for guard in self.open_key.guards.peers.values()]


@pytest.fixture
def reports(tmp_path):
    return Reports(tmp_path)


@pytest.mark.parametrize("send", [Reports.status, Reports.update])
def test_higher_watermark_replaces_the_last_report(reports, send):
    send(reports, 11)
    assert reports.heights == [11]


@pytest.mark.parametrize("send", [Reports.status, Reports.update])
def test_guard_that_was_rolled_back_no_longer_counts(reports, send):
    send(reports, 9)
    assert reports.heights == []


def test_rolled_back_guard_is_shown_again_once_it_is_disabled(reports):
    reports.status(9)
    reports.status(9, GuardPhase.DISABLED)
    assert reports.heights == [9]


def test_changed_report_is_acted_on_at_the_next_heartbeat(reports):
    assert not reports.open_key.tick(is_turn=False)
    reports.status(11)
    assert reports.open_key.tick(is_turn=False)


def test_guard_of_a_peer_that_has_closed_the_key_no_longer_counts(reports):
    reports.close_key()
    assert reports.heights == []
