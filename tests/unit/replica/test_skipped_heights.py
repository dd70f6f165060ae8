"""Which reports from operators, nodes and peers reach a guard, and when waiting guards cost the quorum."""

from types import SimpleNamespace

import pytest

from cmkms.cluster.peers.messages import UnsignedHeight
from cmkms.core.guard.trust_transitions import Confirmed
from cmkms.monitoring.health import Participant
from cmkms.problems.guards import GuardAwaitsProof, Offline
from cmkms.problems.signing import QuorumAwaitsBlock
from cmkms.replica.key.skipped_heights import SkippedHeights
from tests.support.votes import CHAIN


class Peers(list):
    me = "a"
    now = 0

    def clock(self):
        return self.now


class Guards:
    """Replica "a", whose roster requires two reports. It records the events that reach its guard and what it sends."""

    key_id = chain_id = CHAIN

    def __init__(self, *sure):
        self.events = []
        self.sent = []
        self.others = Peers([SimpleNamespace(member="b")])
        self.roster = SimpleNamespace(min_reports=2)
        self.report = SimpleNamespace(roster_id=1, custody=None)
        self.all = dict(enumerate(SimpleNamespace(report=SimpleNamespace(is_intact=is_intact)) for is_intact in sure))
        self.local = SimpleNamespace(verifier=SimpleNamespace(apply=self.events.append))
        self.proof = SimpleNamespace(update=lambda: None, needs_operator=True)
        filters = SimpleNamespace(note_repeat=lambda height: self.events.append(("repeated", height)))
        self.heights = SkippedHeights(self, filters, self.proof, lambda _member, message: self.sent.append(message))

    def hear(self, members, height=8, **more):
        for member in members:
            self.heights.observe_remote(member, UnsignedHeight(CHAIN, height, **more))
        return self.events


def test_operator_confirms_the_local_guard_at_once_and_counts_toward_the_others():
    guards = Guards()
    guards.heights.confirm_unsigned(8)
    assert (guards.events, guards.sent) == ([Confirmed(8)], [UnsignedHeight(CHAIN, 8, by_operator=True)])
    assert guards.heights.needs_second_confirmation


@pytest.mark.parametrize(
    ("members", "report", "expected"),
    [
        pytest.param("bc", {"by_operator": True}, [Confirmed(8)], id="two operators"),
        pytest.param("bcb", {"by_operator": True}, [Confirmed(8)], id="a confirmation is used only once"),
        pytest.param("bb", {"by_operator": True}, [], id="one operator twice"),
        pytest.param("bc", {}, [("repeated", 7)], id="a repeated request is no confirmation"),
        pytest.param("bb", {}, [], id="one peer twice"),
        pytest.param("bc", {"round": 0}, [], id="an earlier release's view of a sentry"),
    ],
)
def test_peer_reports_take_effect_once_they_include_an_honest_replica(members, report, expected):
    assert Guards().hear(members, **report) == expected


@pytest.mark.parametrize(
    ("owner", "change", "expected"),
    [
        ("others", {"now": 599}, [Confirmed(9)]),
        ("others", {"now": 600}, []),
        ("report", {"custody": "reclaimed"}, []),
        ("report", {"roster_id": 2}, []),
    ],
)
def test_first_confirmation_lapses_with_time_custody_or_roster(owner, change, expected):
    guards = Guards()
    guards.hear("b", 9, by_operator=True)
    vars(getattr(guards, owner)).update(change)
    assert guards.hear("c", by_operator=True) == expected


def test_inactive_key_ignores_confirmations():
    guards = Guards()
    guards.roster = None
    assert guards.hear("bc", by_operator=True) == []


@pytest.mark.parametrize("is_intact", [True, False])
def test_repeated_request_is_reported_only_if_a_guard_has_a_use_for_it(is_intact):
    guards = Guards(*[True, is_intact])
    guards.heights.note_repeated_request(7)
    assert guards.events + guards.sent == ([] if is_intact else [("repeated", 7), UnsignedHeight(CHAIN, 8)])


@pytest.mark.parametrize(
    ("problems", "height"),
    [
        ([None, GuardAwaitsProof(8), GuardAwaitsProof(9)], 9),
        ([None, GuardAwaitsProof(8), Offline()], 8),
        ([None, None, GuardAwaitsProof(8)], None),
        ([Offline(), Offline(), GuardAwaitsProof(8)], None),
    ],
)
def test_confirmation_is_advised_only_if_it_would_restore_the_quorum(problems, height):
    problem = Guards().heights.quorum_problem([Participant("", problem) for problem in problems], 2)
    assert (problem and problem.height) == height


def test_no_confirmation_is_advised_while_a_new_block_is_expected():
    guards = Guards()
    guards.proof.needs_operator = False
    assert guards.heights.quorum_problem([Participant("", GuardAwaitsProof(8))], 1) == QuorumAwaitsBlock()
