"""How a signer treats several nodes: the lock, lost races and a node that is on an earlier chain."""

import math

import pytest

from cmkms.privval.messages import encode_request
from cmkms.signing.messages import ForwardFromNode, node_id_of
from cmkms.signing.node_arbiter import BREAKS_LOCK, FAR_AHEAD, FAR_HEIGHTS
from cmkms.signing.route_types import LocalLeader
from cmkms.signing.voting_nodes import MAX_WAIT_SECONDS, WAIT_SECONDS
from tests.support.votes import BLOCK_A, BLOCK_B, CHAIN, NIL, precommit, prevote, proposal
from tests.unit.signing.routed_signer import ELECTION, FAR, RoutedSigner, answer_to, result

AGAINST_LOCK = prevote(10, 1, BLOCK_B)
TICK = 0.06
TERM = 1


@pytest.fixture
def leader():
    signer = RoutedSigner(LocalLeader())
    signer.node_ids = {"first", "second"}
    signer.quorum.at_once = True
    signer.arbiter.lead(TERM)
    return signer


@pytest.fixture
def locked(leader):
    assert result(leader.ask(precommit(10, 0, BLOCK_A), "first")) == "signed"
    return leader


@pytest.fixture
def follower(leader):
    leader.change_route(FAR)
    leader.barred = False
    return leader


def forward(request, node_id, target="node-0", hops=1):
    return ForwardFromNode(7, CHAIN, target, hops, 5000, encode_request(request), node_id)


# ------------------------------------------------------------------------------------------------------------- the lock


def test_refused_prevote_reaches_no_guard_and_leaves_the_round_to_the_locked_node(locked):
    assert locked.ask(AGAINST_LOCK, "second").answer == BREAKS_LOCK
    assert len(locked.quorum.proposed) == 1
    assert result(locked.ask(AGAINST_LOCK, "first")) == "signed"
    assert result(locked.ask(AGAINST_LOCK, "second")) == "signed"


@pytest.mark.parametrize(
    "harmless",
    [
        prevote(10, 1, BLOCK_A),
        prevote(10, 1, NIL),
        precommit(10, 1, BLOCK_B),
        proposal(10, 1, BLOCK_B),
        prevote(11, 0, BLOCK_B),
        prevote(11, 1, BLOCK_B),
    ],
    ids=["locked block", "nil", "precommit", "proposal", "next height", "next height, later round"],
)
def test_lock_restricts_nothing_but_prevotes_for_another_block(locked, harmless):
    asked = locked.ask(harmless, "second")
    locked.clock.advance(MAX_WAIT_SECONDS + TICK)
    assert result(asked) == "signed"


def test_lock_outlasts_a_nil_precommit(locked):
    locked.ask(precommit(10, 1, NIL), "second")
    assert result(locked.ask(precommit(10, 1, NIL), "first")) == "signed"
    assert locked.ask(prevote(10, 2, BLOCK_B), "second").answer == BREAKS_LOCK


def test_node_that_obtains_the_same_precommit_holds_the_lock_too(locked):
    locked.ask(precommit(10, 0, BLOCK_A, seconds=1), "second")
    assert result(locked.ask(AGAINST_LOCK, "second")) == "signed"


@pytest.mark.parametrize(("relocked", "other"), [(BLOCK_A, BLOCK_B), (BLOCK_B, BLOCK_A)], ids=["same", "other"])
def test_later_precommit_moves_the_lock_to_its_node(locked, relocked, other):
    locked.ask(precommit(10, 1, relocked), "second")
    assert locked.ask(prevote(10, 2, other), "first").answer == BREAKS_LOCK
    assert result(locked.ask(prevote(10, 2, other), "second")) == "signed"


def test_precommit_locks_while_it_is_still_being_signed(leader):
    leader.quorum.at_once = False
    leader.ask(precommit(), "first")
    assert leader.ask(AGAINST_LOCK, "second").answer == BREAKS_LOCK


def test_precommit_locks_if_its_node_reconnects_while_a_key_store_signs_it(leader):
    in_store = []
    sign = leader.signing_key.sign
    leader.signing_key.sign = lambda *arguments: in_store.append(arguments)
    leader.signer.withdraw(leader.ask(precommit(), "first").pending)
    sign(*in_store.pop())
    assert leader.ask(precommit(), "first").answer.replayed
    assert leader.ask(AGAINST_LOCK, "second").answer == BREAKS_LOCK


def test_refused_precommit_is_no_lock(leader):
    leader.ask(precommit(block=NIL), "second")
    assert result(leader.ask(precommit(), "first")) == "other_node"
    assert result(leader.ask(AGAINST_LOCK, "second")) == "signed"


def test_lock_binds_a_node_that_connects_after_the_precommit(leader):
    leader.node_ids = {"first"}
    leader.ask(precommit(), "first")
    leader.node_ids.add("second")
    assert leader.ask(AGAINST_LOCK, "second").answer == BREAKS_LOCK


@pytest.mark.parametrize(("holder", "voter"), [(None, "second"), ("first", None), (None, None), ("first", "unlisted")])
def test_nodes_that_are_not_known_to_differ_are_not_restricted(leader, holder, voter):
    leader.ask(precommit(), holder)
    assert result(leader.ask(AGAINST_LOCK, voter)) == "signed"


@pytest.mark.parametrize("node_ids", [{"reinstalled"}, {"reinstalled", "second"}])
def test_node_whose_relay_has_a_new_id_is_not_restricted(locked, node_ids):
    locked.node_ids = node_ids
    assert result(locked.ask(AGAINST_LOCK, "reinstalled")) == "signed"


def test_vote_that_the_chain_needs_is_signed_at_once(locked):
    locked.chain.chain_needs_key = True
    assert result(locked.ask(AGAINST_LOCK, "second")) == "signed"


@pytest.mark.parametrize(("is_needed", "expected"), [(False, "other_node"), (True, "signed"), (None, "signed")])
def test_prevote_waits_briefly_for_the_voting_power(locked, is_needed, expected):
    locked.chain.chain_needs_key = None
    asked = locked.ask(AGAINST_LOCK, "second")
    locked.clock.advance(WAIT_SECONDS - TICK)
    assert result(asked) == "waiting"
    locked.chain.chain_needs_key = is_needed
    locked.clock.advance(2 * TICK)
    assert result(asked) == expected


def test_lock_outlasts_a_lapse_of_the_lease(locked):
    locked.change_route(ELECTION)
    locked.arbiter.lead(TERM)
    locked.change_route(LocalLeader())
    assert locked.ask(AGAINST_LOCK, "second").answer == BREAKS_LOCK


def test_leader_of_a_later_term_knows_no_lock_even_after_replaying_the_precommit(locked):
    locked.arbiter.lead(TERM + 2)
    assert result(locked.ask(precommit(), "first")) == "signed"
    assert result(locked.ask(AGAINST_LOCK, "second")) == "signed"


# ----------------------------------------------------------------------------------------------------------- forwarding


def test_forwarded_prevote_is_ruled_on_again_after_waiting(locked):
    locked.chain.chain_needs_key = None
    locked.signer.serve("node-1", forward(AGAINST_LOCK, "second"))
    locked.chain.chain_needs_key = False
    locked.clock.advance(TICK)
    assert [reply.answer for _, reply in locked.replies] == [BREAKS_LOCK]


def test_node_id_is_sent_and_relayed(follower):
    follower.ask(prevote(), "second")
    follower.signer.serve("node-2", forward(prevote(), "second", "node-1", hops=2))
    assert [(type(sent), node_id_of(sent)) for _, sent in follower.forwards] == [(ForwardFromNode, "second")] * 2


def test_follower_leaves_a_second_nodes_replay_to_the_leader(follower):
    request = precommit(skip=True)
    follower.ask(request, "first")
    follower.answer(answer_to(request))
    follower.ask(request, "second")
    assert follower.last.node_id == "second"


@pytest.mark.parametrize(
    ("wanted", "node_ids", "is_needed", "expected"),
    [
        pytest.param(AGAINST_LOCK, {"first", "second"}, False, "other_node", id="against the lock"),
        pytest.param(AGAINST_LOCK, {"second"}, False, "waiting", id="only one node"),
        pytest.param(AGAINST_LOCK, {"first", "second"}, True, "waiting", id="chain needs the key"),
        pytest.param(AGAINST_LOCK, {"first", "second"}, None, "waiting", id="power is unknown"),
        pytest.param(prevote(10, 0, BLOCK_B), {"first", "second"}, False, "waiting", id="first round"),
        pytest.param(prevote(10, 1, NIL), {"first", "second"}, False, "waiting", id="nil"),
        pytest.param(precommit(10, 1, BLOCK_B), {"first", "second"}, False, "waiting", id="precommit"),
    ],
)
def test_follower_passes_on_only_a_refusal_that_a_lock_could_explain(follower, wanted, node_ids, is_needed, expected):
    follower.node_ids = node_ids
    follower.chain.chain_needs_key = is_needed
    asked = follower.ask(wanted, "second")
    follower.answer(BREAKS_LOCK)
    assert result(asked) == expected


# ----------------------------------------------------------------------------------------------------------- lost races


@pytest.mark.parametrize(
    ("signed", "late", "reason"),
    [
        (prevote(), prevote(block=NIL), "conflict"),
        (precommit(), prevote(), "regression"),
        (proposal(), proposal(seconds=1), "held"),
    ],
)
def test_losing_a_race_is_routine_but_a_node_that_contradicts_itself_is_not(leader, signed, late, reason):
    leader.ask(signed, "first")
    assert result(leader.ask(late, "second")) == "other_node"
    assert result(leader.ask(late, "first")) == reason


def test_node_that_is_far_behind_the_other_one_loses_routinely(leader):
    leader.ask(prevote(100), "first")
    assert result(leader.ask(prevote(10), "second")) == "other_node"


@pytest.mark.parametrize(("height", "reason"), [(10, "other_node"), (9, "other_node"), (8, "regression")])
def test_new_leader_tells_a_lost_race_from_two_nodes_that_are_both_behind(locked, height, reason):
    locked.arbiter.lead(TERM + 1)
    assert [result(locked.ask(prevote(height), node)) for node in ("second", "first")] == [reason, reason]


# ----------------------------------------------------------------------------------------------------- an earlier chain

FAR_ABOVE = prevote(10 + FAR_HEIGHTS + 1, block=NIL)


@pytest.mark.parametrize("asked", [FAR_ABOVE, proposal(200_000), precommit(200_000)])
def test_request_far_above_the_other_node_and_the_sentries_reaches_no_guard(locked, asked):
    locked.chain.height = 10
    assert locked.ask(asked, "second").answer == FAR_AHEAD
    assert len(locked.quorum.proposed) == 1
    assert result(locked.ask(prevote(11, block=NIL), "first")) == "signed"


@pytest.mark.parametrize(
    ("other_node", "sentries"),
    [(11, 10), (10, 11), (10, math.inf)],
    ids=["near the other node", "near the sentries", "no recent block"],
)
def test_one_witness_is_not_enough_to_refuse_a_high_request(leader, other_node, sentries):
    leader.ask(precommit(other_node), "first")
    leader.chain.height = sentries
    assert result(leader.ask(precommit(10 + FAR_HEIGHTS + 1), "second")) == "signed"


@pytest.mark.parametrize("node_ids", [{"first"}, {"first", "second"}])
def test_node_that_voted_last_may_jump_ahead_of_the_sentries(locked, node_ids):
    locked.node_ids = node_ids
    locked.chain.height = 10
    assert result(locked.ask(FAR_ABOVE, "first")) == "signed"


def test_node_that_shared_the_last_signature_may_jump_only_once_the_other_has_too(locked):
    locked.chain.height = 10
    locked.ask(precommit(), "second")
    assert locked.ask(prevote(200_000), "second").answer == FAR_AHEAD
    assert result(locked.ask(prevote(200_000), "first")) == "signed"


def test_new_leader_holds_a_high_request_until_another_node_has_voted(locked):
    locked.chain.height = 10
    locked.arbiter.lead(TERM + 1)
    asked = locked.ask(prevote(200_000), "second")
    locked.clock.advance(2 * locked.chain.pace)
    assert result(locked.ask(prevote(11), "first")) == "signed"
    locked.clock.advance(TICK)
    assert asked.answer == FAR_AHEAD


def test_new_leader_does_not_hold_a_request_that_only_the_sentries_contradict(locked):
    locked.chain.height = 0
    locked.arbiter.lead(TERM + 1)
    assert result(locked.ask(prevote(10 + FAR_HEIGHTS), "second")) == "signed"


def test_new_leader_signs_a_high_request_if_no_other_node_is_voting(locked):
    locked.chain.height = 10
    locked.arbiter.lead(TERM + 1)
    asked = locked.ask(prevote(200_000), "second")
    locked.clock.advance(3 * locked.chain.pace + 5 - TICK)
    assert result(asked) == "waiting"
    locked.clock.advance(2 * TICK)
    assert result(asked) == "signed"


def test_high_request_is_refused_before_its_node_is_listed(leader):
    leader.node_ids = {"first"}
    leader.chain.height = 10
    leader.ask(precommit(), "first")
    assert leader.ask(FAR_ABOVE, "second").answer == FAR_AHEAD


@pytest.mark.parametrize(("holder", "voter"), [(None, "second"), ("first", None)])
def test_high_request_is_signed_unless_the_nodes_are_known_to_differ(leader, holder, voter):
    leader.chain.height = 10
    leader.ask(precommit(), holder)
    assert result(leader.ask(FAR_ABOVE, voter)) == "signed"


@pytest.mark.parametrize(("sentries", "expected"), [(10, "other_node"), (11, "waiting"), (math.inf, "waiting")])
def test_follower_passes_on_the_refusal_of_a_high_request_only_if_its_own_sentries_agree(follower, sentries, expected):
    follower.chain.height = sentries
    asked = follower.ask(FAR_ABOVE, "second")
    follower.answer(FAR_AHEAD)
    assert result(asked) == expected
