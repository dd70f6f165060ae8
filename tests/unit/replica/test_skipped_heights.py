"""Which reports from operators, nodes and peers reach a guard, and when waiting guards cost the quorum."""

from types import SimpleNamespace

import pytest

from cmkms.cluster.peers.messages import UnsignedHeight
from cmkms.core.guard.trust_transitions import Confirmed
from cmkms.monitoring.health import Participant
from cmkms.problems.guards import GuardAwaitsProof, Offline
from cmkms.problems.signing import QuorumAwaitsBlock, QuorumSeesNoBlock
from cmkms.replica.key.proof_forecast import Prospect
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

    def __init__(self):
        self.events = []
        self.sent = []
        self.others = Peers([SimpleNamespace(member="b")])
        self.roster = SimpleNamespace(min_reports=2)
        self.report = SimpleNamespace(roster_id=1, custody=None)
        self.local = SimpleNamespace(verifier=SimpleNamespace(apply=self.events.append))
        self.proof = SimpleNamespace(update=lambda: None, prospect=Prospect.CONFIRMATION)
        self.logged = []
        log = SimpleNamespace(warning=lambda _event, **fields: self.logged.append(fields["replica"]))
        self.heights = SkippedHeights(self, None, self.proof, lambda _member, message: self.sent.append(message), log)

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
        pytest.param("bc", {}, [], id="a repeated request is no confirmation"),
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


def test_log_has_every_local_confirmation_but_no_flood_from_peers():
    guards = Guards()
    guards.hear("bc" * 50, by_operator=True)
    guards.heights.confirm_unsigned(8)
    guards.heights.confirm_unsigned(9)
    assert guards.logged == ["c", "a", "a"]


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


@pytest.mark.parametrize(
    ("prospect", "expected"), [(Prospect.NEW_BLOCK, QuorumAwaitsBlock()), (Prospect.UNKNOWN, QuorumSeesNoBlock())]
)
def test_no_confirmation_is_advised_without_evidence_of_a_halt(prospect, expected):
    guards = Guards()
    guards.proof.prospect = prospect
    problem = guards.heights.quorum_problem([Participant("", GuardAwaitsProof(8))], 1)
    assert (problem, problem.remedy) == (expected, None)
