"""Leader placement: leadership should move to the replica that can sign for the most chains."""

from math import inf
from types import SimpleNamespace

import pytest

from cmkms.cluster.peers.messages import SigningTime
from cmkms.core.guard.status import GuardPhase
from cmkms.replica.peers.leader_ranking import LeaderRanking
from cmkms.replica.peers.signing_time import is_much_lower


def other(member, *armed, able=None, seconds=None, declines_to_lead=False):
    return SimpleNamespace(
        member=member,
        status=SimpleNamespace(able=armed if able is None else able),
        guards={chain_id: SimpleNamespace(phase=GuardPhase.ARMED) for chain_id in armed},
        node_info=SimpleNamespace(declines_to_lead=declines_to_lead),
        signing_time=None if seconds is None else SigningTime(0.0, 0.0, seconds, 0.0),
    )


def fitter(own, *others, healthy=True, unserved=()):
    """Return the replica to which a leader that signs for `own` would transfer leadership, or None."""

    class Known(list):
        leadership = SimpleNamespace(members=frozenset({"node-0", "node-1", "node-2"}))

        def is_silent(self, _other):
            return False

    keys = {key_id: SimpleNamespace(key_id=key_id, was_able=True, has_usable_guard=healthy) for key_id in own}
    meter = SimpleNamespace(typical_time=SigningTime(0.0, 0.0, 0.1, 0.0))
    return LeaderRanking(keys, Known(others), unserved, meter).fitter_peer()


def test_leader_stays_among_equals():
    assert fitter(("a",), other("node-1", "a"), other("node-2", "a")) is None


@pytest.mark.parametrize(
    ("seconds", "than", "is_lower"),
    [
        pytest.param(0.099, 0.2, True, id="under half"),
        pytest.param(0.1, 0.2, False, id="exactly half"),
        pytest.param(0.001, 0.022, True, id="21 ms less"),
        pytest.param(0.001, 0.02, False, id="19 ms less"),
        pytest.param(0.0, inf, False, id="nothing to compare with"),
    ],
)
def test_much_lower_means_under_half_and_20_ms_less(seconds, than, is_lower):
    assert is_much_lower(seconds, than) == is_lower


def test_successors_are_ranked_by_fitness_then_by_the_operators_choice_then_by_time():
    ranked = [
        other("fast", "a", seconds=0.01),
        other("not timed", "a"),
        other("slow", "a", seconds=0.5),
        other("left", "a", seconds=0.001, declines_to_lead=True),
    ]
    for first in range(len(ranked)):
        unable = other("unable", "a", able=(), seconds=0.0)
        assert fitter(("a",), unable, *reversed(ranked[first:]), healthy=False) == ranked[first].member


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
