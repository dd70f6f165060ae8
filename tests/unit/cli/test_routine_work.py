"""A command waits out the work that the replicas start on their own, such as an election or a scheduled renewal."""

import pytest
from msgspec.structs import replace

from cmkms.cli.commands.shares import _renew
from cmkms.cli.deadline import Deadline
from cmkms.cli.replica_client import ReplicaClient
from cmkms.core.errors import TryAgainError
from cmkms.monitoring.status import status_json
from cmkms.replica.control.replies import Done, StatusReply
from cmkms.replica.control.requests import GetShares, GetStatus, HandOver, RenewShares
from tests.support.fake_replica import FakeReplica
from tests.support.states import ALL_STATES, Cluster
from tests.unit.replica.control.golden import EXCHANGES


class ElectingReplica(FakeReplica):
    """Has no leader for its first three status reports, and obeys a handover after that."""

    reports = 0

    def _answer(self, request):
        is_electing = self.reports < 3
        if isinstance(request, HandOver):
            assert not is_electing
            lease = replace(self.status.lease, leader=request.to)
            self.status = replace(self.status, leader_id=request.to, lease=lease)
            return Done()
        assert request == GetStatus()
        self.reports += 1
        return StatusReply(status_json(ALL_STATES["An election"](Cluster()).status() if is_electing else self.status))


@pytest.fixture
def home(ready):
    (ready.home / "data").mkdir(exist_ok=True)
    return ready.home


@pytest.fixture
def electing(ready, home):
    with ElectingReplica(home) as replica:
        replica.status = Cluster().status()
        yield ready


def test_health_check_outlasts_an_election(electing):
    assert electing.at_home("status", "--check").code == 0


def test_doctor_outlasts_an_election(electing):
    report = electing.at_home("doctor", "--json").out
    assert ("can sign, and" in report, "no-leader" in report) == (True, False)


def test_handover_outlasts_an_election(electing):
    assert "kms-2 is the leader" in electing.at_home("cluster", "handover", "kms-2").out


class RenewingReplica(FakeReplica):
    """Refuses the first request for a renewal because of a session that then produces the second share set."""

    shares = next(reply for request, reply in EXCHANGES if isinstance(request, GetShares))
    requests = 0

    def _answer(self, request):
        if isinstance(request, GetShares):
            return replace(self.shares, epoch=1 + self.requests)
        assert isinstance(request, RenewShares)
        self.requests += 1
        if self.requests == 1:
            raise TryAgainError("new shares are being generated")
        return replace(self.shares, epoch=2)


def test_renewal_waits_for_a_running_session_and_then_starts_its_own(home):
    with RenewingReplica(home):
        assert _renew(ReplicaClient(str(home)), Deadline(30)).epoch == 3
