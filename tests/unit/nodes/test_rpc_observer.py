"""The RPC observer: what it learns about one height from CometBFT 0.38 and Sei responses."""

import json
import re
import time

import pytest
from msgspec import msgpack, to_builtins

from cmkms.core.guard.observation import ChainObservation
from cmkms.core.votes.hrs import HRS, NEVER, Step
from cmkms.nodes.rpc_observer import pack, unpack
from tests.unit.nodes.vote_rpc import OURS, doctor, node, rpc


def settled(witness, height=100):
    """Return the last observation once the node has been at the height long enough to settle."""
    [*witness.show(height)]
    time.sleep(0.4)
    *_, last = witness.show(height)
    return last


@pytest.mark.parametrize(
    ("votes", "voted"),
    [([], None), ([(0, 1), (0, 2)], HRS(100, 0, Step.PRECOMMIT)), ([(0, 2), (1, 1)], HRS(100, 1, Step.PREVOTE))],
)
def test_sentry_shows_the_last_vote_of_this_key(votes, voted):
    with node(votes=votes) as witness:
        reported = settled(witness)
    assert (reported.round, reported.voted) == (1, voted)


def as_sei(body):
    """Convert a response to Sei's format: no JSON-RPC envelope, and votes with `index=` and the full address."""
    return json.dumps(json.loads(body)["result"]).replace(f"Vote{{1:{OURS[:12]} ", f"Vote{{index=1:{OURS} ")


@pytest.mark.parametrize(("votes", "voted"), [([], None), ([(0, 1), (0, 2)], HRS(100, 0, Step.PRECOMMIT))])
def test_sei_sentry_shows_the_last_vote_of_this_key(votes, voted):
    with node(votes=votes, rewrite=as_sei) as witness:
        reported = settled(witness)
    assert (reported.round, reported.voted) == (1, voted)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (f"1:{OURS[:12]}", f"1:{OURS[:12].lower()}"),
        (f"1:{OURS[:12]}", f"1:{OURS[:16]}"),
        ("Vote{1:", "Vote{val=1 addr="),
        ('"nil-Vote"]', '{"validator": 1}]'),
        ('"prevotes"', '"pre_votes"'),
        ('"proposal": null', '"proposal": null, "last_commit": {"votes": ["Vote[1]"]}'),
    ],
)
def test_sentry_with_unknown_vote_format_counts_as_unresponsive(old, new):
    with node(votes=[(0, 1)], rewrite=lambda body: body.replace(old, new)) as witness:
        assert settled(witness).round is None
        assert re.search("(unknown|unexpected) format", str(witness.problem))


def test_vote_of_this_key_counts_even_next_to_one_in_unknown_format():
    with node(votes=[(0, 1)], rewrite=lambda body: body.replace("nil-Vote", "none")) as witness:
        assert [*witness.show(100)][-1].voted == HRS(100, 0, Step.PREVOTE)


def test_proposal_counts_as_a_signature():
    with node(proposes=True) as witness:
        assert settled(witness).voted == HRS(100, 1, Step.PROPOSE)


@pytest.mark.parametrize("where", [{"at": (99, 0)}, {"peers": ()}, {"peers": (98,)}, {"peers": (100, 900, 901)}])
def test_lagging_or_isolated_node_shows_nothing(where):
    with node(**where) as witness:
        assert settled(witness).round is None


@pytest.mark.parametrize(
    ("how", "is_own"),
    [
        pytest.param({"own": True, "shows": False}, True, id="the validator's own node waits for this signature"),
        pytest.param({"shows": False}, False, id="no answer about votes"),
        pytest.param({"version": "0.37.1"}, False, id="a release that hangs after this call"),
    ],
)
def test_node_that_cannot_report_votes_is_not_taken_as_reporting_none(how, is_own):
    with node(**how) as witness:
        shown = [*witness.show(100)]
    assert ({reported.round for reported in shown}, shown[-1].is_own) == ({None}, is_own)


@pytest.mark.parametrize(("power", "needs_key"), [(9, False), (10, True), (0, False)])
def test_reports_whether_the_chain_needs_this_key(power, needs_key):
    with node(power=power) as witness:
        assert next(witness.show(100)).needs_key is needs_key


@pytest.mark.parametrize(
    ("how", "found"),
    [
        ({}, "reports what the c-1 key has signed"),
        ({"own": True}, "could double-sign after a restore"),
        ({"shows": False}, "does not report votes"),
        ({"version": "0.34.28"}, "does not report votes"),
        ({"network": "c-2"}, "is on chain c-2"),
    ],
)
def test_doctor_runs_the_same_queries_as_guard_verification(how, found, tmp_path):
    with rpc(**how) as url:
        (finding,) = doctor(url, tmp_path)
    assert found in finding.text


def test_block_time_comes_from_the_previous_commit():
    with node(newest=105) as witness:
        reported = next(witness.show(100))
    assert reported.newest == 105
    assert time.time() - 20 < reported.made < time.time() - 5


@pytest.mark.parametrize(
    ("signers", "height", "expected"),
    [
        pytest.param([OURS, "CD" * 20], 100, True, id="present"),
        pytest.param([OURS.lower()], 100, True, id="lower case"),
        pytest.param(["CD" * 20], 100, False, id="absent"),
        pytest.param(["CD" * 20, "cosmosvalcons1"], 100, None, id="unknown address format"),
        pytest.param([], 100, None, id="no signatures"),
        pytest.param(["CD" * 20], 105, None, id="commit of another height"),
    ],
)
def test_key_is_absent_from_a_commit_only_if_every_signer_is_identified(signers, height, expected):
    def rewrite(body):
        reply = json.loads(body)
        if "signed_header" in reply["result"]:
            signatures = [{"block_id_flag": 2, "validator_address": signer} for signer in signers]
            reply["result"]["signed_header"]["commit"] = {"height": str(height), "signatures": signatures}
        return json.dumps(reply)

    with node(newest=105, rewrite=rewrite) as witness:
        assert [shown.is_in_commit for shown in witness.show(100)] == [None, expected]


@pytest.mark.parametrize("made", [None, 1e9])
def test_relay_observation_keeps_the_encoding_of_earlier_releases(made):
    observed = ChainObservation("c-1", 5, 4, made, is_own=True, needs_key=True)
    fields = msgpack.decode(pack(observed))
    assert (fields["made"], fields["round"], fields["voted"]) == (made or 0.0, -1, to_builtins(NEVER))
    assert unpack(pack(observed)) == observed


def test_wrong_chain_reports_only_its_chain_id_and_stopped_node_nothing():
    with node(network="other-1") as witness:
        assert [(reported.chain_id, reported.round) for reported in witness.show(100)] == [("other-1", None)]
    assert [*witness.show(100)] == []


@pytest.mark.parametrize("data", [b"", b"\x93", pack(ChainObservation("c-1", 5))[:-1], b"x" * 1024])
def test_invalid_observation_from_a_relay_is_ignored(data):
    assert unpack(data) is None
