"""The RPC observer: what it learns about one height from CometBFT 0.38 and Sei responses."""

import json
import re
import time

import pytest
from msgspec import msgpack

from cmkms.core.guard.observation import ChainObservation, VoteObservation
from cmkms.core.votes.hrs import HRS, Step
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc_observer import RpcObserver, pack, unpack
from tests.unit.nodes.vote_rpc import OTHERS, OURS, blocks_in, doctor, node, rpc, votes_in

pytestmark = pytest.mark.heavy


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
    assert reported == VoteObservation((100, 1), voted)


def as_sei(body):
    """Convert a response to Sei's format: no JSON-RPC envelope, and votes with `index=` and the full address."""
    return json.dumps(json.loads(body)["result"]).replace(f"Vote{{1:{OURS[:12]} ", f"Vote{{index=1:{OURS} ")


def as_sei_6_3(body, author=None):
    """Like `as_sei`, with Go's field names in the consensus state, and optionally a proposal by `author`."""
    result = json.loads(as_sei(body))
    if state := result.get("round_state"):
        state |= {"height": int(state["height"]), "proposal": author and {"round": 1, "proposer_address": author}}
        result["round_state"] = {name.title(): value for name, value in state.items()}
        for peer in result["peers"]:
            peer["peer_state"] = {"PRS": {"Height": peer["peer_state"]["round_state"]["height"], "Proposal": False}}
    return json.dumps(result)


@pytest.mark.parametrize("rewrite", [as_sei, as_sei_6_3])
@pytest.mark.parametrize(("votes", "voted"), [([], None), ([(0, 1), (0, 2)], HRS(100, 0, Step.PRECOMMIT))])
def test_sei_sentry_shows_the_last_vote_of_this_key(votes, voted, rewrite):
    with node(votes=votes, rewrite=rewrite) as witness:
        reported = settled(witness)
    assert reported == VoteObservation((100, 1), voted)


@pytest.mark.parametrize(("author", "voted"), [(OURS, HRS(100, 1, Step.PROPOSE)), (OTHERS[0], None)])
def test_author_in_a_proposal_overrides_the_proposer_in_the_validator_set(author, voted):
    with node(proposes=author != OURS, rewrite=lambda body: as_sei_6_3(body, author)) as witness:
        assert votes_in(witness.show(100)) == [VoteObservation((100, -1), voted)]


def test_sei_sentry_explains_a_standstill_like_any_other():
    with node(votes=[(1, 1)]) as usual, node(votes=[(1, 1)], rewrite=as_sei_6_3) as sei:
        assert sei.explain_standstill(99) == usual.explain_standstill(99)


@pytest.mark.parametrize("field", ["round_state", "votes", "prevotes", "peer_state"])
def test_vote_at_the_requested_height_counts_in_a_response_of_unknown_structure(field):
    with node(votes=[(0, 2), (1, 1)], rewrite=lambda body: body.replace(f'"{field}"', '"renamed"')) as witness:
        assert votes_in(witness.show(100)) == [VoteObservation(voted=HRS(100, 1, Step.PREVOTE)), VoteObservation()]
        assert votes_in(witness.show(101)) == [VoteObservation()] * 2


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
        assert settled(witness).position is None
        assert re.search("(unknown|unexpected) format", str(witness.problem))


def test_vote_of_this_key_counts_even_next_to_one_in_unknown_format():
    with node(votes=[(0, 1)], rewrite=lambda body: body.replace("nil-Vote", "none")) as witness:
        assert votes_in(witness.show(100))[0].voted == HRS(100, 0, Step.PREVOTE)


def test_proposal_counts_as_a_signature():
    with node(proposes=True) as witness:
        assert settled(witness).voted == HRS(100, 1, Step.PROPOSE)


@pytest.mark.parametrize("where", [{"at": (99, 0)}, {"peers": ()}, {"peers": (98,)}, {"peers": (100, 900, 901)}])
def test_lagging_or_isolated_node_shows_nothing(where):
    with node(**where) as witness:
        assert settled(witness).position is None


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
    assert (votes_in(shown), blocks_in(shown)[-1].is_own) == ([] if is_own else [VoteObservation()], is_own)


@pytest.mark.parametrize(("power", "needs_key"), [(9, False), (10, True), (0, False)])
def test_reports_whether_the_chain_needs_this_key(power, needs_key):
    with node(power=power) as witness:
        assert witness.inspect(100)[0].needs_key is needs_key


@pytest.mark.parametrize(
    ("how", "needs_key"), [({"power": 9}, False), ({"power": 10}, True), ({"power": 10, "version": "0.37.1"}, None)]
)
def test_voting_power_before_a_forks_first_block_comes_from_the_consensus_state(how, needs_key):
    with node(newest=0, **how) as witness:
        assert witness.inspect(100)[0].needs_key is needs_key


@pytest.mark.parametrize(
    ("others", "peers", "position"),
    [(0, (0,), (100, 1)), (1, (0,), None), (0, (), None), (0, (101,), None)],
    ids=["only validator", "another validator", "no peer", "peer is ahead"],
)
def test_sentry_of_the_only_validator_needs_no_height_from_its_node(others, peers, position):
    with node(power=100, peers=peers, rewrite=Edits({'"20"': f'"{others}"'})) as witness:
        assert settled(witness).position == position


class Edits(dict):
    """Text replacements for a node's responses, which the test changes as it goes."""

    def __call__(self, body):
        for old, new in self.items():
            body = body.replace(old, new)
        return body


SYNCING = {'"latest_block_height"': '"catching_up": true, "latest_block_height"'}


@pytest.mark.parametrize(("change", "needs_key"), [({'"20"': '"21"'}, False), ({'"total": "2"': '"total": "3"'}, None)])
def test_voting_power_is_read_once_per_block_from_the_complete_set(change, needs_key):
    with node(newest=98, power=10, rewrite=(edits := Edits())) as witness:
        witness.inspect(100)
        edits |= change
        assert [observed.needs_key for observed in blocks_in(witness.show(100))] == [True]
        edits['"98"'] = '"99"'
        assert witness.inspect(100)[0].needs_key is needs_key


@pytest.mark.parametrize("fault", [SYNCING, {'"peers": [': '"peers": [], "former": ['}, {"result": "error"}])
def test_sentry_that_is_syncing_isolated_or_down_has_not_responded_and_must_settle_again(fault):
    with node(at=(100, 0), rewrite=(edits := Edits())) as witness:
        assert settled(witness).position == (100, 0)
        edits |= fault
        assert votes_in(witness.show(100)) == [VoteObservation()]
        edits.clear()
        assert (votes_in(witness.show(100)), witness.problem) == ([VoteObservation((100, -1))], None)


@pytest.mark.parametrize(("power", "total", "position"), [(1, 2, (100, -1)), (0, 2, None), (1, 3, None)])
def test_key_is_the_only_validator_only_if_it_is_known_to_have_all_the_power(power, total, position):
    edits = Edits({'"20"': '"0"', '"total": "2"': f'"total": "{total}"'})
    with node(power=power, peers=(0,), rewrite=edits) as witness:
        assert votes_in(witness.show(100)) == [VoteObservation(position)]


@pytest.mark.parametrize(
    ("proposes", "edits", "expected"),
    [
        pytest.param(True, {}, VoteObservation((100, -1), HRS(100, 0, Step.PROPOSE)), id="ours"),
        pytest.param(True, {'"proposal"': '"other"'}, VoteObservation((100, -1)), id="our turn, but no proposal"),
        pytest.param(True, {'"proposer"': '"other"'}, VoteObservation(), id="unknown author"),
        pytest.param(False, {'"proposer"': '"other"'}, VoteObservation((100, -1)), id="no proposal and no proposer"),
    ],
)
def test_sentry_responds_only_if_the_author_of_any_proposal_is_known(proposes, edits, expected):
    with node(at=(100, 0), proposes=proposes, rewrite=Edits(edits)) as witness:
        assert votes_in(witness.show(100))[-1] == expected


def test_sentry_responds_before_it_has_a_last_commit():
    with node(rewrite=Edits({'"proposal"': '"last_commit": {"votes": null}, "proposal"'})) as witness:
        assert votes_in(witness.show(100)) == [VoteObservation((100, -1))]


def test_tip_of_a_syncing_node_is_marked_as_lagging():
    with node(rewrite=Edits(SYNCING)) as witness:
        assert unpack(pack(witness.show_own_node())).is_lagging


@pytest.mark.parametrize(
    ("addresses", "ours", "theirs", "needs_key"),
    [({OURS, "34" * 20}, 1, 0, True), ({"34" * 20}, 1, 1, False), ({OURS}, 0, 0, False)],
    ids=["sole validator with a pending key", "outside the set", "no voting power at all"],
)
def test_voting_power_is_that_of_whichever_key_is_in_the_set(addresses, ours, theirs, needs_key):
    with rpc(power=ours, rewrite=Edits({'"20"': f'"{theirs}"'})) as url:
        observed = RpcObserver(NodeRpc(url), "c-1", OURS, addresses).show_own_node()
    assert (observed.is_own, observed.needs_key) == (True, needs_key)


@pytest.mark.parametrize(("theirs", "is_only_validator"), [(0, True), (1, False)])
def test_reports_whether_the_key_is_the_only_validator(theirs, is_only_validator):
    with node(power=10, rewrite=Edits({'"20"': f'"{theirs}"'})) as witness:
        assert witness.inspect(100)[0].is_only_validator is is_only_validator
        assert witness.query_power(0).is_only_validator is is_only_validator


@pytest.mark.parametrize("is_own", [False, True])
def test_own_node_does_not_pass_for_a_sentry_before_it_is_identified(is_own):
    with node(own=is_own) as witness:
        first = next(witness.show(100))
    assert (first.is_own, first.is_from_sentry) == (False, not is_own)


def test_tip_has_its_time_and_says_whose_node_it_is():
    with node(
        own=True, rewrite=Edits({'"sync_info": {': '"sync_info": {"latest_block_time": "1970-01-01T00:01:00Z", '})
    ) as witness:
        witness.inspect(100)
        (observed,) = witness.show_tip()
    assert (observed.is_own, observed.newest_at) == (True, 60)


def test_sentry_without_peers_still_objects():
    with node(votes=[(0, 1)], peers=(), rewrite=Edits({'"peers": []': '"peers": null'})) as witness:
        assert votes_in(witness.show(100)) == [VoteObservation(voted=HRS(100, 0, Step.PREVOTE))]


def test_slow_sentry_still_objects():
    def slowly(body):
        time.sleep(0.6 * ("round_state" in body))
        return body

    with node(votes=[(0, 1)], rewrite=slowly) as witness:
        assert votes_in(witness.show(100))[-1].voted


def test_vote_is_not_reported_after_the_sentry_has_been_reset():
    with node(votes=[(0, 1)], rewrite=(edits := Edits())) as witness:
        assert votes_in(witness.show(100))[-1].voted
        edits[OURS[:12]] = "CD" * 6
        assert not votes_in(witness.show(100))[-1].voted


def test_vote_above_the_requested_height_is_not_reported():
    with node(at=(900, 0), votes=[(0, 1)]) as witness:
        assert not votes_in(witness.show(100))[-1].voted


@pytest.mark.parametrize(("how", "codes"), [({}, ["key-needed"]), ({"own": True}, ["no-sentry"]), ({"power": 9}, [])])
def test_doctor_names_the_exception_that_applies(how, codes, tmp_path):
    with rpc(**{"power": 10} | how) as url:
        assert [finding.code for finding in doctor(url, tmp_path) if finding.kind == "doubt"] == codes


@pytest.mark.parametrize(("theirs", "would_halt"), [(0, False), (20, True)])
def test_doctor_warns_that_a_reboot_would_halt_a_chain_with_other_validators(theirs, would_halt, tmp_path):
    with rpc(power=10, own=True, rewrite=Edits({'"20"': f'"{theirs}"'})) as url:
        (finding,) = doctor(url, tmp_path)
    assert ("the chain will halt" in finding.text) is would_halt


@pytest.mark.parametrize(
    ("how", "found"),
    [
        ({}, "reports what the c-1 key has signed"),
        ({"own": True}, "Add a sentry to config.toml"),
        ({"shows": False}, "/dump_consensus_state failed"),
        ({"version": "0.34.28"}, "hangs when asked for its votes"),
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


def test_tip_is_dated_without_a_request():
    with node() as witness:
        (observed,) = witness.show_tip()
    assert (observed.height, observed.dated, observed.made is None) == (100, 99, False)
    assert witness.show_own_node() is None


@pytest.mark.parametrize(
    "fault",
    [
        pytest.param({'"99"': '"100"'}, id="commit of another height"),
        pytest.param({"signed_header": "pruned"}, id="no commit"),
        pytest.param({"timestamp": "time"}, id="no timestamps"),
        pytest.param({'"block_id_flag": 2': '"block_id_flag": 1'}, id="no signatures"),
    ],
)
def test_committed_height_is_reported_even_if_it_cannot_be_dated(fault):
    with node(newest=100, rewrite=Edits(fault)) as witness:
        assert [*witness.show(100)] == [ChainObservation("c-1", 100, 100, is_provisional=True, is_from_sentry=True)]


@pytest.mark.parametrize(("newest", "is_usable"), [(0, True), (99, False)])
def test_endpoint_must_show_its_latest_commit_if_there_is_one(newest, is_usable):
    with node(newest=newest, rewrite=Edits(signed_header="forbidden")) as witness:
        assert (witness.inspect(100)[1] is None) is is_usable


@pytest.mark.parametrize("made", [None, 1e9])
def test_relay_observation_survives_encoding(made):
    observed = ChainObservation("c-1", 5, 4, made, is_own=True, needs_key=True, commit_round=2, is_only_validator=True)
    assert unpack(pack(observed)) == observed


def test_relay_observation_without_the_commits_round_is_invalid():
    fields = msgpack.decode(pack(ChainObservation("c-1", 5, 4, 1e9)))
    del fields["commit_round"]
    assert unpack(msgpack.encode(fields)) is None


def test_relay_that_omits_the_only_validator_does_not_claim_it():
    fields = msgpack.decode(pack(ChainObservation("c-1", 5, 4, needs_key=True, is_only_validator=True)))
    del fields["is_only_validator"]
    observed = unpack(msgpack.encode(fields))
    assert (observed.needs_key, observed.is_only_validator, observed.is_from_sentry) == (True, False, False)


def test_wrong_chain_reports_only_its_chain_id_and_stopped_node_nothing():
    with node(network="other-1") as witness:
        blocks, votes = witness.show(100)
    assert (blocks.chain_id, votes) == ("other-1", VoteObservation())
    assert [*witness.show(100)] == [VoteObservation()]


@pytest.mark.parametrize("data", [b"", b"\x93", pack(ChainObservation("c-1", 5))[:-1], b"x" * 1024])
def test_invalid_observation_from_a_relay_is_ignored(data):
    assert unpack(data) is None
