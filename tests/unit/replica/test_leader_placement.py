"""Who had better hold the lease: whoever reaches the guards of the most chains, of those that the cluster signs for."""

from types import SimpleNamespace

from cmkms.core.guard.status import GuardPhase
from cmkms.replica.peers.leader_placement import LeaderPlacement


def other(member, *armed, able=None):
    status = SimpleNamespace(able=armed if able is None else able)
    guards = {chain_id: SimpleNamespace(phase=GuardPhase.ARMED) for chain_id in armed}
    return SimpleNamespace(member=member, heard=0.0, status=status, guards=guards)


def fitter(own, *others, healthy=True, unserved=()):
    """Whom a replica that signs for `own` leaves the lease to."""

    class Known(list):
        quiet = 1.0
        leadership = SimpleNamespace(members=frozenset({"node-0", "node-1", "node-2"}))

    chains = {one: SimpleNamespace(key_id=one, was_able=True, healthy=healthy) for one in own}
    return LeaderPlacement(chains, Known(others), lambda: 0.0, lambda: 0, frozenset(unserved)).better_leader()


def test_the_leader_stays_among_equals():
    assert fitter(("a",), other("node-1", "a"), other("node-2", "a")) is None


def test_a_replica_with_a_disabled_guard_does_not_lead():
    assert fitter(("a",), other("node-1", "a"), other("node-2", "a"), healthy=False) == "node-1"


def test_a_replica_that_could_not_open_a_chain_does_not_lead():
    """The chain was refused at its start; the lease holder did not know it, and the others waited for ever."""
    assert fitter(("b",), other("node-1", "a", "b"), other("node-2", "a", "b")) == "node-1"


def test_a_replica_that_reaches_only_a_better_one_does_not_lead():
    """What stands in its own configuration was made up by nobody."""
    assert fitter(("b",), other("node-1", "a", "b"), unserved=("a",)) == "node-1"


def test_a_chain_without_guards_does_not_change_the_leader():
    assert fitter(("b",), other("node-1", "b"), other("node-2", "b"), unserved=("a",)) is None


def test_chains_invented_by_one_replica_do_not_count():
    assert fitter(("a",), other("node-1", "a", "b", "c"), other("node-2", "a")) is None
