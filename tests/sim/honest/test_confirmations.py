"""Whole clusters: a confirmation is taken only where it can work, and counts only once a quorum has it."""

from cmkms.core.guard.observation import VoteObservation
from cmkms.core.votes.hrs import HRS, Step
from tests.sim.cluster.control import operate
from tests.sim.honest.shorthands import DEPLOYMENTS, do, rebooted, signing
from tests.support.votes import CHAIN, precommit, prevote


def confirmed_heights(life):
    return [process.open_key.guard.verifier.trust.confirmed for process in life.cluster.running]


def test_confirmation_is_refused_while_too_few_guards_are_connected(tmp_path):
    life = rebooted(tmp_path)
    life.cluster.kill("node-1", "node-2")
    life.cluster.run(1)
    assert "reaches only 1" in do(life, "open", height=4)["why"]
    assert confirmed_heights(life) == [None]


def test_confirmation_is_refused_if_no_guard_needs_one(tmp_path):
    assert "need no proof" in do(signing(tmp_path), "open", height=4)["why"]


def test_quorum_is_reported_only_once_the_peers_have_the_confirmation(tmp_path):
    life = rebooted(tmp_path)
    assert not operate(life.cluster.running[0].replica, {"do": "open", "chain": CHAIN, "height": 4})["has_quorum"]
    life.cluster.run(1)
    assert do(life, "confirmation", height=4)["has_quorum"]
    assert life.block()


def test_high_threshold_has_no_quorum_until_the_second_confirmation(tmp_path):
    life = rebooted(tmp_path, threshold=3)
    for replica, has_quorum in enumerate((False, True)):
        do(life, "open", on=replica, height=4)
        assert do(life, "confirmation", on=replica, height=4)["has_quorum"] is has_quorum


def show_lost_prevote(life, current_round):
    shown = VoteObservation((4, current_round), voted=HRS(4, 0, Step.PREVOTE))
    for process in life.cluster.running:
        process.open_key.observe("sentry", shown, process.host.clock())


@DEPLOYMENTS
def test_round_of_a_lost_vote_is_refused_but_a_later_one_can_be_confirmed(tmp_path, size, threshold):
    life = rebooted(tmp_path, size, threshold)
    show_lost_prevote(life, current_round=0)
    for height in (3, 4):
        assert "no guard has recorded" in do(life, "open", height=height)["why"]
    assert set(confirmed_heights(life)) == {None}

    show_lost_prevote(life, current_round=1)
    assert do(life, "open", height=4)["ok"]
    assert do(life, "confirmation", height=4)["has_quorum"]
    assert [life.ask(precommit(4)), life.ask(prevote(4, 1))] == [False, True]
