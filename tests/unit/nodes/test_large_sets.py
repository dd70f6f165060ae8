"""A validator set of any size that CometBFT allows is read in full, without delaying a guard's evidence."""

import threading
from contextlib import contextmanager
from types import SimpleNamespace
from urllib.parse import parse_qsl, urlsplit

import pytest

from cmkms.core.guard.observation import VoteObservation
from cmkms.core.votes.hrs import HRS, Step
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc_observer import RpcObserver
from tests.support.fake_rpc import Consensus, NodeState, commit_entry, serve, vote_text
from tests.support.node_rpc import OURS
from tests.support.timeouts import wait_until, within
from tests.unit.nodes.vote_rpc import blocks_in

SIGNED_AT = "2026-12-22T12:43:30.67950352Z"


def validator_set(count, own_power=1):
    """Return the voting power by address, with ours on the last page."""
    return {f"{number:040X}": 1 for number in range(1, count)} | {OURS: own_power}


@contextmanager
def chain(powers, rounds=1):
    """Serve a node at which every validator has voted in each round. Later pages wait until `pages_open` is set."""
    node = SimpleNamespace(tip=99, pages=[], pages_open=threading.Event(), forbids_pages=False)
    node.pages_open.set()
    signatures = [commit_entry(address, SIGNED_AT, bytes(64)) for address in powers]
    votes = [vote_text(address, height=100, round_=0, kind="PREVOTE", at=SIGNED_AT) for address in powers]
    rows = [{"address": address, "voting_power": str(power)} for address, power in powers.items()]

    def intercept(target):
        url = urlsplit(target)
        query = dict(parse_qsl(url.query))
        if url.path == "/commit":
            header = {"validators_hash": "AA", "next_validators_hash": "AA"}
            commit = {"height": query["height"], "signatures": signatures}
            return 200, {"signed_header": {"header": header, "commit": commit}}
        if url.path != "/validators":
            return None
        node.pages.append(query)
        node.pages_open.wait(within(5))
        start = 100 * (int(query["page"]) - 1)
        page = {"block_height": str(node.tip + 1), "validators": rows[start : start + 100], "total": str(len(rows))}
        return (403 if node.forbids_pages else 200), page

    def state():
        consensus = Consensus(height=100, rounds=[(votes, votes)] * rounds, peer_heights=[100])
        return NodeState(height=node.tip, own_address="CD" * 20, consensus=consensus)

    with serve(state, intercept=intercept) as url:
        node.rpc = NodeRpc(url)
        node.observer = RpcObserver(node.rpc, "c-1", OURS)
        try:
            yield node
        finally:
            node.pages_open.set()


@pytest.mark.parametrize("count", [100, 101, 1_001, 10_000])
def test_whole_set_is_read(count):
    with chain(validator_set(count)) as node:
        assert node.rpc.all_powers() == validator_set(count)


def test_pages_of_a_large_set_are_from_one_height():
    with chain(validator_set(1_200)) as node:
        node.rpc.all_powers()
    assert [query.get("height") for query in node.pages] == [None, *["100"] * 11]


def test_set_beyond_the_limit_of_the_protocol_is_refused_after_one_page():
    with chain(validator_set(10_001)) as node, pytest.raises(RpcError, match="10,001 validators, but CometBFT allows"):
        node.rpc.all_powers()
    assert len(node.pages) == 1


def test_commit_and_votes_of_the_largest_set_are_read():
    with chain(validator_set(10_000), rounds=4) as node:
        assert len(node.rpc.commit(99).signed_header.commit.signatures) == 10_000
        assert len(node.rpc.consensus_state().round_state.votes) == 4


def test_signatures_in_the_blocks_of_a_consensus_state_do_not_count_toward_its_limits():
    block = {"last_commit": {"signatures": [{}] * 70_000}}
    state = {"round_state": {"height": "1", "round": 0, "votes": [], "proposal_block": block}, "peers": []}
    with serve(NodeState, intercept=lambda _target: (200, state)) as url:
        assert NodeRpc(url).consensus_state().round_state.height == 1


def test_key_is_looked_up_on_its_previous_page():
    with chain(validator_set(1_200)) as node:
        results = [node.rpc.find_members({OURS, "EF" * 20}) for _ in range(3)]
    assert (results, len(node.pages)) == ([{OURS}] * 3, 12 + 2)


def test_votes_do_not_wait_for_a_large_set_and_the_power_follows():
    with chain(validator_set(1_200, own_power=1_000)) as node:
        node.pages_open.clear()
        shown = list(node.observer.show(100))
        votes = [observed.voted for observed in shown if isinstance(observed, VoteObservation)]
        assert votes == [HRS(100, 0, Step.PRECOMMIT)]
        assert all(blocks.is_provisional for blocks in blocks_in(shown))
        assert node.observer.is_identifying  # A guard holds the vote meanwhile, rather than refusing it.

        node.pages_open.set()
        wait_until(lambda: blocks_in(node.observer.show(100))[-1].needs_key, within(5), "the power is known")
        assert not node.observer.is_identifying


def test_guard_stops_waiting_for_a_large_set_that_cannot_be_read():
    with chain(validator_set(1_200)) as node:
        node.forbids_pages = True
        wait_until(lambda: not blocks_in(node.observer.show(100))[-1].is_provisional, within(5), "the read fails")
        assert not node.observer.is_identifying


def test_relay_reads_an_unchanged_set_only_once():
    with chain(validator_set(1_200, own_power=1_000)) as node:
        for tip in (99, 100, 101):
            node.tip = tip
            assert node.observer.show_own_node().needs_key
    assert len(node.pages) == 12


def test_large_set_of_a_halted_chain_is_read_only_once():
    with chain(validator_set(1_200, own_power=1_000)) as node:
        assert all(node.observer.explain_standstill(99).needs_key for _ in range(3))
    assert len(node.pages) == 12
