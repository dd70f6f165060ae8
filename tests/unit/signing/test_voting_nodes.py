"""A weaker request waits for the validator's other voting nodes, and for nothing else."""

import pytest

from cmkms.signing.route_types import LocalLeader
from cmkms.signing.voting_nodes import HEAD_START_SECONDS, MAX_WAIT_SECONDS, MIN_WAIT_SECONDS, WAIT_SECONDS
from tests.support.votes import NIL, precommit, prevote, proposal
from tests.unit.signing.fakes import DelayedQuorum
from tests.unit.signing.routed_signer import RoutedSigner, result

TICK = 0.06
PRICES = b"prices"


def voted(extensions, *, pace=2.0):
    """Return a leader from which each of the named nodes has obtained the precommit at height 10."""
    leader = RoutedSigner(LocalLeader())
    leader.node_ids = {*extensions}
    leader.chain.pace = pace
    leader.quorum.at_once = True
    leader.arbiter.lead(1)
    for node, extension in extensions.items():
        leader.ask(precommit(extension=extension), node)
    leader.clock.advance(1)
    return leader


@pytest.fixture
def leader():
    return voted({"first": b"", "second": b""})


@pytest.fixture
def oracle():
    """Only the first node has a working oracle."""
    return voted({"first": PRICES, "second": b""})


# ------------------------------------------------------------------------------------------------------------ nil votes


def test_nil_vote_loses_to_a_later_vote_for_the_block_in_every_round(leader):
    for round_ in range(4):
        early = leader.ask(prevote(11, round_, NIL), "second")
        leader.clock.advance(WAIT_SECONDS - 2 * TICK)
        assert result(leader.ask(prevote(11, round_), "first")) == "signed"
        leader.clock.advance(TICK)
        assert result(early) == "other_node"
        for node in ("first", "second"):
            leader.ask(precommit(11, round_, NIL), node)
        leader.clock.advance(TICK)


@pytest.mark.parametrize("vote", [prevote, precommit])
def test_nil_vote_is_signed_as_soon_as_the_other_node_agrees(leader, vote):
    asked = leader.ask(vote(11, block=NIL), "second")
    assert result(asked) == "waiting"
    assert result(leader.ask(vote(11, block=NIL), "first")) == "signed"
    leader.clock.advance(TICK)
    assert result(asked) == "signed"


def test_nil_vote_waits_for_every_other_voting_node():
    leader = voted({"first": b"", "second": b"", "third": b""})
    nil_votes = [leader.ask(prevote(11, block=NIL), node) for node in ("first", "second")]
    leader.clock.advance(2 * TICK)
    assert result(leader.ask(prevote(11), "third")) == "signed"
    leader.clock.advance(TICK)
    assert [*map(result, nil_votes)] == ["other_node"] * 2


def test_nil_vote_waits_only_once_for_a_node_that_is_gone(leader):
    asked = leader.ask(prevote(11, block=NIL), "second")
    leader.clock.advance(WAIT_SECONDS + TICK)
    assert result(asked) == "signed"
    assert result(leader.ask(precommit(11, block=NIL), "second")) == "signed"


def test_node_that_has_let_a_wait_run_out_is_awaited_again_once_it_asks(leader):
    leader.ask(prevote(11, block=NIL), "second")
    leader.clock.advance(3 * WAIT_SECONDS)
    assert result(leader.ask(prevote(11), "first")) == "other_node"
    assert result(leader.ask(prevote(11, 1, NIL), "second")) == "waiting"


@pytest.mark.parametrize(("height", "expected"), [(11, "waiting"), (12, "signed")])
def test_node_that_has_missed_a_height_is_not_awaited(leader, height, expected):
    assert result(leader.ask(prevote(height, block=NIL), "first")) == expected


@pytest.mark.parametrize(("lag", "expected"), [(0.24, "waiting"), (0.26, "signed")])
def test_node_that_lags_by_over_half_a_block_is_not_awaited(lag, expected):
    leader = voted({"first": b"", "second": b""}, pace=0.5)
    leader.ask(precommit(11), "first")
    leader.clock.advance(lag)
    assert result(leader.ask(precommit(11), "second")) == "signed"
    assert result(leader.ask(prevote(12, block=NIL), "first")) == expected


@pytest.mark.parametrize(
    ("pace", "vote", "seconds"),
    [
        (0.1, precommit(11, block=NIL), MIN_WAIT_SECONDS),
        (0.5, precommit(11, block=NIL), 0.25),
        (1.0, precommit(11, 3, NIL), 0.5),
        (6.0, precommit(11, block=NIL), WAIT_SECONDS),
        (0.5, prevote(11, block=NIL), WAIT_SECONDS),
        (0.5, prevote(11, 1, NIL), 2 * WAIT_SECONDS),
        (0.5, prevote(11, 9, NIL), MAX_WAIT_SECONDS),
        (3.0, prevote(11, block=NIL), 1.0),
        (60.0, prevote(11, block=NIL), MAX_WAIT_SECONDS),
    ],
)
def test_wait_depends_on_the_block_time_and_the_vote(pace, vote, seconds):
    leader = voted({"first": b"", "second": b""}, pace=pace)
    asked = leader.ask(vote, "first")
    leader.clock.advance(seconds - TICK)
    assert result(asked) == "waiting"
    leader.clock.advance(2 * TICK)
    assert result(asked) == "signed"


@pytest.mark.parametrize(("lead", "expected"), [(WAIT_SECONDS - TICK, "waiting"), (WAIT_SECONDS + TICK, "signed")])
def test_node_that_has_stalled_after_its_prevote_is_not_awaited(leader, lead, expected):
    leader.ask(prevote(11), "second")
    leader.clock.advance(lead)
    assert result(leader.ask(prevote(11, block=NIL), "first")) == "other_node"
    assert result(leader.ask(precommit(11, block=NIL), "first")) == expected


@pytest.mark.parametrize(
    ("seconds_served", "expected"),
    [(None, "signed"), (7, "signed"), (8, "waiting")],
    ids=["disconnected", "restarted", "same connection"],
)
def test_node_is_awaited_only_on_the_connection_of_its_last_request(leader, seconds_served, expected):
    leader.clock.advance(9)
    leader.seconds_served["second"] = seconds_served
    assert result(leader.ask(prevote(11, block=NIL), "first")) == expected


@pytest.mark.parametrize(
    ("has_prevoted", "seconds", "expected"),
    [
        pytest.param(False, 2.9, "waiting", id="within two blocks"),
        pytest.param(False, 3.1, "signed", id="after two blocks"),
        pytest.param(True, 60, "waiting", id="node has prevoted"),
    ],
)
def test_precommit_does_not_wait_for_a_node_that_halted_two_blocks_ago(leader, has_prevoted, seconds, expected):
    if has_prevoted:
        leader.ask(prevote(11), "second")
    leader.clock.advance(seconds)
    assert result(leader.ask(precommit(11, block=NIL), "first")) == expected


def test_wait_ends_when_the_other_node_disconnects(leader):
    asked = leader.ask(prevote(11, block=NIL), "first")
    leader.seconds_served["second"] = None
    leader.clock.advance(TICK)
    assert result(asked) == "signed"


def test_late_copy_of_a_request_does_not_make_its_node_late(leader):
    leader.ask(prevote(), "first")
    assert result(leader.ask(prevote(11, block=NIL), "second")) == "waiting"


def test_nodes_are_awaited_after_the_chain_has_started_over(leader):
    leader.signatures.follow(2)
    leader.signer.majority = DelayedQuorum()
    leader.signer.majority.at_once = True
    for node in ("first", "second"):
        assert result(leader.ask(precommit(1), node)) == "signed"
    assert result(leader.ask(prevote(2, block=NIL), "first")) == "waiting"


def test_node_that_is_no_longer_listed_is_not_awaited():
    leader = voted({"first": b"", "second": b"", "third": b""})
    leader.node_ids.remove("third")
    leader.ask(prevote(11, block=NIL), "first")
    assert result(leader.ask(prevote(11, block=NIL), "second")) == "signed"


@pytest.mark.parametrize("asked", [proposal(11), prevote(11), precommit(11), precommit(11, skip=True)])
def test_vote_for_a_block_never_waits_on_a_chain_without_extensions(leader, asked):
    assert result(leader.ask(asked, "second")) == "signed"


@pytest.mark.parametrize("asked", [prevote(11, block=NIL), precommit(11, block=NIL), precommit(11)])
def test_single_node_never_waits(asked):
    assert result(voted({"first": PRICES}).ask(asked, "first")) == "signed"


# ----------------------------------------------------------------------------------------------------------- extensions


@pytest.mark.parametrize("lead", [0.0, WAIT_SECONDS - 2 * TICK])
def test_fuller_extension_gets_a_head_start(oracle, lead):
    empty = oracle.ask(precommit(11), "second")
    oracle.clock.advance(lead)
    assert result(oracle.ask(precommit(11, extension=PRICES), "first")) == "signed"
    oracle.clock.advance(HEAD_START_SECONDS - TICK)
    assert result(empty) == "waiting"
    oracle.clock.advance(2 * TICK)
    assert result(empty) == "signed"


@pytest.mark.parametrize(("lag", "expected"), [(0.0, "waiting"), (HEAD_START_SECONDS + TICK, "signed")])
def test_empty_extension_that_comes_second_waits_for_the_rest_of_the_head_start(oracle, lag, expected):
    oracle.ask(precommit(11, extension=PRICES), "first")
    oracle.clock.advance(lag)
    assert result(oracle.ask(precommit(11), "second")) == expected


def test_empty_extension_is_signed_as_soon_as_the_other_node_has_none_either(oracle):
    asked = oracle.ask(precommit(11), "second")
    assert result(oracle.ask(precommit(11), "first")) == "signed"
    oracle.clock.advance(TICK)
    assert result(asked) == "signed"
    assert result(oracle.ask(precommit(12), "second")) == "signed"


def test_empty_extension_beats_a_nil_precommit(oracle):
    empty = oracle.ask(precommit(11), "second")
    nil = oracle.ask(precommit(11, block=NIL), "first")
    oracle.clock.advance(TICK)
    assert (result(empty), result(nil)) == ("signed", "other_node")


def test_empty_extension_waits_only_once_for_a_node_that_is_gone(oracle):
    asked = oracle.ask(precommit(11), "second")
    oracle.clock.advance(WAIT_SECONDS + TICK)
    assert result(asked) == "signed"
    assert result(oracle.ask(precommit(11, 1), "second")) == "signed"
