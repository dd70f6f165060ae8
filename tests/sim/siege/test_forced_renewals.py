"""Check that a replica cannot outlast its removal by having the roster renewed, which voids the approvals."""

from cmkms.cli.commands.cluster.approval import approve
from cmkms.cli.replica_client import ReplicaClient
from cmkms.cli.waiting import Deadline
from cmkms.replica.control.requests import ApproveChange, GetProgress, PlanChange
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.control import handle
from tests.sim.cluster.operators import try_to_change
from tests.support.operator import Operator
from tests.support.timeouts import within
from tests.unit.cli.fake_replica import FakeReplica


class Preempted(FakeReplica):
    """The control socket of node-0, whose first approvals each lose the race against a renewal by node-2."""

    def __init__(self, cluster, home, renewals):
        super().__init__(home=home)
        self._cluster, self.renewals = cluster, renewals

    def _answer(self, request):
        if isinstance(request, ApproveChange) and self.renewals:
            self.renewals -= 1
            assert try_to_change(self._cluster, "node-2")["ok"]
            request = GetProgress()
        try:
            return handle(self._cluster.process("node-0").replica, request)
        finally:
            self._cluster.run(0.5)


def test_removal_outlasts_forced_renewals(tmp_path):
    (tmp_path / "sim").mkdir()
    (operator := Operator(tmp_path / "home")).init("--standalone")
    cluster = Cluster(tmp_path / "sim").up()
    cluster.judge.allow_members(["node-0", "node-1"])
    with Preempted(cluster, operator.home, renewals=4) as replica:
        approve([ReplicaClient(str(operator.home))], lambda _: PlanChange(members=["!node-2"]), Deadline(within(10)))
    assert (replica.renewals, cluster.process("node-0").chain.roster.member("node-2")) == (0, None)
