"""Check that members converge on one leader for a membership change, and that no member can keep the turn."""

from itertools import count

import pytest
from msgspec import msgpack

from cmkms.cluster.peers.messages import RosterMessage
from cmkms.core.guard.roster import Plan
from cmkms.core.membership.signed_statements import Approval, ApprovedPlan, Machine
from cmkms.replica.membership.messages import AskToClose
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.operators import begin_change
from tests.support.votes import CHAIN, prevote


@pytest.mark.parametrize("size", [3, 5])
def test_change_does_not_wait_for_an_offline_leader(tmp_path, size):
    cluster = Cluster(tmp_path, size).up()
    offline, *others = cluster.hosts
    cluster.kill(offline)
    cluster.run(1)
    begin_change(cluster, others[-1], *others)
    assert cluster.run(0.1, until=lambda: _have_changed(cluster, others))


@pytest.mark.parametrize("size", [3, 5])
def test_member_that_keeps_claiming_the_turn_cannot_keep_the_guards_closed(tmp_path, size):
    cluster = Cluster(tmp_path, size).up()
    liar, *honest = cluster.hosts
    _keep_closing(cluster, liar, honest)
    assert cluster.run(1, until=lambda: all(cluster.process(name).open_key.guards.is_closed for name in honest))
    assert cluster.run(10, until=lambda: _have_changed(cluster, honest))
    assert cluster.ask(prevote(1)).signed


@pytest.mark.parametrize("head_start", [3, 20, 61])
@pytest.mark.parametrize("liar", ["node-0", "node-1", "node-2"])
def test_member_cannot_block_its_removal_by_driving_the_others_apart(tmp_path, liar, head_start):
    cluster = Cluster(tmp_path, threshold=2).up()
    early, late = honest = cluster.others_than(liar)
    cluster.kill(late)
    _keep_closing(cluster, liar, honest)
    cluster.run(head_start)
    cluster.start(late)
    assert cluster.run(2, until=lambda: cluster.process(late).network.is_connected(early))

    def is_removed():
        return all(cluster.process(name).open_key.roster.member(liar) is None for name in honest)

    # The members may first reopen their guards by keeping the roster, which voids the approvals.
    for _ in range(2):
        cluster.run(0.3)
        number = cluster.process(early).open_key.roster.number
        if not is_removed():
            for name in honest:
                begin_change(cluster, name, *honest)
            assert cluster.run(5, until=lambda number=number: _have_changed(cluster, honest, number))
    assert is_removed()


def _keep_closing(cluster, liar, victims):
    """Have `liar` answer no ballot, and ask for ever higher promises under the current roster until that changes."""
    process = cluster.process(liar)
    ballots = count(2, 1000)
    change = process.open_key.roster_change
    roster = process.open_key.roster
    change.received = change.step = lambda *_: None
    machines = tuple(Machine(member.id, member.identity) for member in roster.members)
    approval = change._sign(Approval(roster.id.hash, machines, roster.needed, 0))
    approved = ApprovedPlan(Plan(roster.members, roster.needed, roster.epoch), (approval,))

    def again():
        request = RosterMessage(CHAIN, msgpack.encode(AskToClose(roster.id.hash, next(ballots), approved)))
        for name in victims:
            cluster.links.send(process, name, request)
        cluster.events.later(0.05, again)

    again()


def _have_changed(cluster, names, number=1):
    return all(cluster.process(name).open_key.roster.number > number for name in names)
