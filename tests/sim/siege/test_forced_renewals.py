"""Check that a replica cannot outlast its removal by having the roster renewed, which voids the approvals."""

from cmkms.cli.commands.cluster.approval import approve
from cmkms.cli.deadline import Deadline
from cmkms.replica.control.requests import ApproveChange, GetKeys, GetProgress, PlanChange
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.control import handle
from tests.sim.cluster.operators import change, renew_guard
from tests.support.timeouts import within

RENEWALS = 4


class Preempted:
    """A command's client for node-0, whose first approvals each lose the race against a renewal by node-2."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._renewals = RENEWALS

    def call(self, request):
        if isinstance(request, ApproveChange) and self._renewals:
            self._renewals -= 1
            renew_guard(self._cluster, "node-2")
            change(self._cluster, "node-2")
            request = GetProgress()
        self._cluster.run(0.2)
        return handle(self._cluster.process("node-0").replica, request)

    def served_keys(self):
        return self.call(GetKeys()).keys

    def for_key(self, _key):
        return self


def test_removal_outlasts_forced_renewals(tmp_path):
    cluster = Cluster(tmp_path).up()
    cluster.judge.allow_members(["node-0", "node-1"])
    approve([Preempted(cluster)], lambda _: PlanChange(members=["!node-2"]), Deadline(within(10)))
    roster = cluster.process("node-0").open_key.roster
    assert (roster.number, roster.member("node-2")) == (1 + RENEWALS + 1, None)
