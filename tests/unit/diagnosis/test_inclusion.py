"""The status is green only on evidence, and `--check` passes without it only if no vote is due."""

import threading

import pytest
from msgspec.structs import replace

from cmkms.diagnosis.status.inclusion import LONG_BLOCK_SECONDS, Observations, evaluate_inclusion
from cmkms.monitoring.missed_blocks import MissedBlocks
from cmkms.monitoring.on_chain import Block, OnChain, Presence
from cmkms.nodes.rpc_observer import Standstill
from cmkms.problems import Verbatim
from tests.support.reports import sign_event
from tests.support.timeouts import within
from tests.unit.nodes.vote_rpc import OTHERS, OURS, node

NOW = 1e9
MAX_AGE = 10.0
AT_TIP = OnChain(height=99)
PREVOTE = sign_event("c-1", "prevote", height=100, round=1)
REFUSED = replace(PREVOTE, result="refused", reason="conflict")
UPGRADE = {"at": (99, 0), "step": 8}
IDLE = {"at": (100, 0), "step": 2, "own": True, "others": 3}


def signed(first, last, newest_at=NOW):
    return {height: Block(Presence.SIGNED, 0, newest_at - (last - height)) for height in range(first, last + 1)}


def evaluate(*polls, report=AT_TIP, standstills=(), vote=None, other_vote=None, after=0.0, signed_at=()):
    blocks = MissedBlocks(lambda: NOW)
    for shown in polls:
        blocks.observe(shown, NOW, MAX_AGE)
    votes = [*filter(None, (other_vote, vote))]
    seen = Observations(blocks, report, standstills, votes, 2, MAX_AGE, dict(signed_at), lambda address: address)
    return evaluate_inclusion(seen, NOW + after)


@pytest.mark.parametrize("skew", [0, 90, -90])
def test_new_final_commit_is_evidence_for_a_few_blocks_whatever_the_clock(skew):
    polls = signed(first=90, last=95, newest_at=NOW + skew - 3), signed(first=90, last=98, newest_at=NOW + skew)
    assert evaluate(*polls, after=9).text == "block 98 has this validator's precommit"
    assert evaluate(*polls, after=11).state == "unconfirmed"


@pytest.mark.parametrize(
    ("polls", "how"),
    [
        pytest.param((), {"report": None}, id="nothing polled"),
        pytest.param((), {"report": OnChain(trouble="down")}, id="sentry down"),
        pytest.param((signed(first=90, last=98, newest_at=NOW - 60),), {}, id="old block at startup"),
        pytest.param([signed(90, tip, NOW - 158 + tip) for tip in (98, 96, 98)], {}, id="alternating backends"),
        pytest.param(({98: Block(Presence.SIGNED, 0, NOW, is_hearsay=True)},), {}, id="a peer's word"),
        pytest.param((signed(90, 95), signed(90, 98)), {"vote": replace(PREVOTE, height=150)}, id="lagging sentry"),
    ],
)
def test_anything_less_is_unconfirmed(polls, how):
    assert evaluate(*polls, **how).state == "unconfirmed"


def test_no_vote_is_due_outside_the_active_set():
    assert evaluate(report=replace(AT_TIP, is_outside=True)).state == "not-due"


def by_another(body):
    return body.replace(f":{OURS[:12]} ", f":{OTHERS[0][:12]} ")


@pytest.mark.parametrize(
    ("sentry", "vote", "code"),
    [
        pytest.param({}, None, "no-vote-due", id="halted"),
        pytest.param({"votes": [(1, 1)]}, PREVOTE, "no-vote-due", id="halted after our vote"),
        pytest.param({"votes": [(1, 1)]}, REFUSED, "no-vote-due", id="another node of ours has voted"),
        pytest.param({"peers": (100, 100, 10**9)}, None, "no-vote-due", id="one peer exaggerates"),
        pytest.param({"peers": (), "power": 20, "votes": [(1, 1)]}, None, "no-vote-due", id="the chain needs us"),
        pytest.param({"peers": ()}, None, "sentry-isolated", id="no peers"),
        pytest.param({"peers": (100,)}, None, "sentry-isolated", id="our node is the only peer"),
        pytest.param({"peers": (3, 4, 5)}, None, "sentry-isolated", id="peers are syncing"),
        pytest.param({"own": True}, None, "sentry-isolated", id="our own node behind its sentries"),
        pytest.param({"peers": (100, 200)}, None, "left-behind", id="missed upgrade"),
        pytest.param({"peers": (100, 100, 100, 101, 101)}, None, "left-behind", id="most peers missed it too"),
        pytest.param({"votes": [(1, 1)], "rewrite": by_another}, None, "vote-awaited", id="others have voted"),
        pytest.param({"power": 20}, None, "vote-awaited", id="nobody can vote without us"),
        pytest.param(UPGRADE | {"peers": (99, 99, 100, 100)}, None, "no-vote-due", id="some peers have upgraded"),
        pytest.param(UPGRADE, None, "no-vote-due", id="all peers have upgraded"),
        pytest.param({"peers": (99, 99, 99)}, None, "no-vote-due", id="we have upgraded first"),
        pytest.param({"step": 8, "peers": (101, 101)}, None, "no-vote-due", id="upgrade block is not stored yet"),
        pytest.param(UPGRADE | {"power": 20}, None, "vote-awaited", id="upgraded peers need us"),
        pytest.param(UPGRADE | {"peers": (99, 99, 101, 101)}, None, "left-behind", id="one block after the upgrade"),
        pytest.param(IDLE, None, "no-vote-due", id="idle and fully connected"),
        pytest.param(IDLE | {"peers": (100, 100)}, None, "sentry-isolated", id="idle and one peer short"),
        pytest.param(IDLE | {"step": 4}, None, "sentry-isolated", id="small chain that is not idle"),
        pytest.param(IDLE | {"peers": (101, 101, 101)}, None, "left-behind", id="only our node is idle"),
        pytest.param({}, REFUSED, "refused-vote-awaited", id="refused"),
        pytest.param({}, replace(PREVOTE, height=101), "chain-unseen", id="our node has moved on"),
        pytest.param({"shows": False}, None, "chain-unseen", id="call is blocked"),
        pytest.param({"version": "0.37.1"}, None, "chain-unseen", id="call would hang the node"),
    ],
)
def test_standstill_excuses_the_validator_only_if_the_sentry_shows_a_halt(sentry, vote, code):
    with node(**{"peers": (100, 100, 100)} | sentry) as observer:
        inclusion = evaluate(standstills=[observer.explain_standstill(99)], vote=vote)
    assert (inclusion.code, inclusion.state) == (code, "not-due" if code == "no-vote-due" else "unconfirmed")


@pytest.mark.parametrize(("height", "code"), [(100, "no-vote-due"), (101, "chain-unseen")])
def test_chain_without_blocks_waits_at_its_initial_height(height, code):
    with node(newest=0, peers=(100, 100, 100), votes=[(1, 1)]) as observer:
        shown = [observer.explain_standstill(0)]
    assert evaluate(report=OnChain(), standstills=shown, vote=replace(PREVOTE, height=height)).code == code


BUSY = Standstill(99, Verbatim("timed out"), is_busy=True)


@pytest.mark.parametrize(
    ("changed", "code"),
    [
        pytest.param({}, "long-block", id="both are executing"),
        pytest.param({"after": LONG_BLOCK_SECONDS}, "long-block", id="at the limit"),
        pytest.param({"after": LONG_BLOCK_SECONDS + 1}, "block-stuck", id="over the limit"),
        pytest.param({"signed_at": {99: NOW, 100: NOW + 12}, "vote": PREVOTE}, "long-block", id="node finished first"),
        pytest.param({"signed_at": {99: NOW, 100: NOW + 11}, "vote": PREVOTE}, "chain-unseen", id="only sentry hangs"),
        pytest.param({"signed_at": {98: NOW}}, "chain-unseen", id="node stopped earlier"),
        pytest.param({"vote": REFUSED}, "chain-unseen", id="next vote was refused"),
        pytest.param({"standstills": [replace(BUSY, is_own=True)]}, "chain-unseen", id="only own node"),
        pytest.param({"standstills": [replace(BUSY, is_busy=False)]}, "chain-unseen", id="call is blocked"),
        pytest.param({"standstills": [BUSY, Standstill(99, peers_height=105)]}, "left-behind", id="chain moved on"),
        pytest.param({"report": OnChain(trouble="down")}, "chain-unseen", id="sentry went down"),
        pytest.param({"report": OnChain(99, trouble="old", is_behind=True)}, "long-block", id="block looks old"),
    ],
)
def test_long_block_is_excused_only_on_two_nodes_and_for_a_bounded_time(changed, code):
    inclusion = evaluate(**{"standstills": [BUSY], "signed_at": {99: NOW}, "after": 60} | changed)
    assert (inclusion.code, inclusion.state) == (code, "not-due" if code == "long-block" else "unconfirmed")


def test_sentry_is_busy_if_only_its_consensus_state_times_out():
    finished = threading.Event()

    def execute_block(body):
        if "round_state" in body:
            finished.wait(within(30))
        return body

    with node(rewrite=execute_block) as observer:
        standstill = observer.explain_standstill(99)
        finished.set()
    assert (standstill.is_busy, standstill.is_own) == (True, False)
    with node(shows=False) as observer:
        assert not observer.explain_standstill(99).is_busy


LOST_RACE = replace(PREVOTE, who="other", result="refused", reason="other_node")


@pytest.mark.parametrize(
    ("sentry", "other_vote", "code"),
    [
        pytest.param({}, LOST_RACE, "vote-undelivered", id="undelivered"),
        pytest.param({"votes": [(1, 1)]}, LOST_RACE, "no-vote-due", id="delivered"),
        pytest.param({}, replace(LOST_RACE, round=2), "refused-vote-awaited", id="refused in a later round"),
        pytest.param({}, replace(LOST_RACE, height=90), "no-vote-due", id="the other node is behind"),
        pytest.param({}, replace(LOST_RACE, height=200_000), "no-vote-due", id="it is on an earlier chain"),
        pytest.param({}, replace(PREVOTE, who="other"), "no-vote-due", id="both have the vote"),
    ],
)
def test_node_is_named_if_it_holds_the_vote_that_another_was_refused(sentry, other_vote, code):
    with node(**{"peers": (100, 100, 100)} | sentry) as observer:
        standstills = [observer.explain_standstill(99)]
    inclusion = evaluate(standstills=standstills, vote=PREVOTE, other_vote=other_vote, signed_at={100: NOW})
    assert inclusion.code == code
    assert ("the node at node has" in inclusion.text) == (code == "vote-undelivered")
