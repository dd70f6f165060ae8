"""The status is green only on evidence, and `--check` passes without it only if no vote is due."""

import pytest
from msgspec.structs import replace

from cmkms.common.reports import SignEvent
from cmkms.diagnosis.status.inclusion import Observations, evaluate_inclusion
from cmkms.monitoring.missed_blocks import MissedBlocks
from cmkms.monitoring.on_chain import Block, OnChain, Presence
from tests.unit.nodes.vote_rpc import OTHERS, OURS, node

NOW = 1e9
MAX_AGE = 10.0
AT_TIP = OnChain(height=99)
PREVOTE = SignEvent("c-1", "prevote", 100, 1, 2, b"", "node", "signed")
REFUSED = replace(PREVOTE, result="refused", reason="conflict")
UPGRADE = {"at": (99, 0), "step": 8}
IDLE = {"at": (100, 0), "step": 2, "own": True, "others": 3}


def signed(first, last, newest_at=NOW):
    return {height: Block(Presence.SIGNED, 0, newest_at - (last - height)) for height in range(first, last + 1)}


def evaluate(*polls, report=AT_TIP, standstills=(), vote=None, after=0.0):
    blocks = MissedBlocks(lambda: NOW)
    for shown in polls:
        blocks.observe(shown, NOW, MAX_AGE)
    return evaluate_inclusion(Observations(blocks, report, standstills, vote, 2, MAX_AGE), NOW + after)


@pytest.mark.parametrize("skew", [0, 90, -90])
def test_new_final_commit_is_evidence_for_a_few_blocks_whatever_the_clock(skew):
    polls = signed(90, 95, NOW + skew - 3), signed(90, 98, NOW + skew)
    assert evaluate(*polls, after=9).text == "block 98 has this validator's precommit"
    assert evaluate(*polls, after=11).state == "unconfirmed"


@pytest.mark.parametrize(
    ("polls", "how"),
    [
        pytest.param((), {"report": None}, id="nothing polled"),
        pytest.param((), {"report": OnChain(trouble="down")}, id="sentry down"),
        pytest.param((signed(90, 98, NOW - 60),), {}, id="old block at startup"),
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
