"""Leader placement: leadership should move to the replica that can sign for the most chains."""

from types import SimpleNamespace

from cmkms.core.guard.status import GuardPhase
from cmkms.replica.peers.leader_placement import LeaderPlacement


def other(member, *armed, able=None, is_slow=False):
    status = SimpleNamespace(able=armed if able is None else able)
    guards = {chain_id: SimpleNamespace(phase=GuardPhase.ARMED) for chain_id in armed}
    return SimpleNamespace(member=member, status=status, guards=guards, node_info=SimpleNamespace(left=is_slow))


def fitter(own, *others, healthy=True, unserved=(), is_slow=False):
    """Return the replica to which a leader that signs for `own` would transfer leadership, or None."""

    class Known(list):
        leadership = SimpleNamespace(members=frozenset({"node-0", "node-1", "node-2"}))

        def is_silent(self, _other):
            return False

    chains = {one: SimpleNamespace(key_id=one, was_able=True, healthy=healthy) for one in own}
    return LeaderPlacement(chains, Known(others), lambda: 0.0, lambda: 0, unserved, lambda: is_slow).better_leader()


def test_leader_stays_among_equals():
    assert fitter(("a",), other("node-1", "a"), other("node-2", "a")) is None


def test_slow_leader_gives_way_only_to_a_replica_that_is_able_and_not_slow():
    slow = other("node-1", "a", is_slow=True)
    assert fitter(("a",), slow, other("node-2", "a"), is_slow=True) == "node-2"
    assert fitter(("a",), slow, other("node-2", "a", able=()), is_slow=True) is None
    assert fitter(("a",), slow, healthy=False) == "node-1"


def test_replica_with_disabled_guard_gives_up_leadership():
    assert fitter(("a",), other("node-1", "a"), other("node-2", "a"), healthy=False) == "node-1"


def test_replica_that_could_not_open_a_chain_gives_up_leadership():
    """If a leader that failed to load a chain kept the lease, the others would wait forever to sign for it."""
    assert fitter(("b",), other("node-1", "a", "b"), other("node-2", "a", "b")) == "node-1"


def test_one_better_peer_is_enough_for_a_locally_configured_chain():
    """A chain in the replica's own configuration cannot have been invented by the peer."""
    assert fitter(("b",), other("node-1", "a", "b"), unserved=("a",)) == "node-1"


def test_chain_without_guards_does_not_change_the_leader():
    assert fitter(("b",), other("node-1", "b"), other("node-2", "b"), unserved=("a",)) is None


def test_chains_invented_by_one_replica_do_not_count():
    assert fitter(("a",), other("node-1", "a", "b", "c"), other("node-2", "a")) is None
