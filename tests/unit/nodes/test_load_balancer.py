"""RPC endpoints behind a load balancer: an address counts as a sentry if any of its backends is one."""

import threading
import time
from contextlib import ExitStack, contextmanager
from itertools import cycle

import pytest
import urllib3

from cmkms.core.guard.observation import VoteObservation
from cmkms.core.votes.hrs import HRS, Step
from cmkms.nodes.backends import SAMPLES, Backends
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc_observer import RpcObserver
from tests.support.web_server import web
from tests.unit.nodes.vote_rpc import OURS, blocks_in, doctor, node, rpc, votes_in

pytestmark = pytest.mark.heavy

VOTED = HRS(100, 0, Step.PRECOMMIT)
NODES = {
    "o": {"own": True, "shows": False, "node_id": "0a" * 20},
    "s": {"votes": [(0, 2)], "node_id": "5e" * 20},
    "b": {"node_id": "b1" * 20},
    "h": {"version": "0.37.1", "node_id": "4a" * 20},
    "l": {"newest": 90},
    "c": {"rewrite": lambda body: body.replace('"sync_info": {', '"sync_info": {"catching_up": true, ')},
    "f": {"network": "c-2"},
}
"""The validator's own node, sentries that did and did not see the vote, a node that hangs on a vote query, and sentries
that lag, are catching up or follow a foreign chain."""
HEIGHT_ONLY = VoteObservation((100, -1))


@contextmanager
def balancer(order, votes=None):
    """Proxy round-robin to the nodes with these letters, where "-" is a node that is down and "w" never responds.

    Queries for the votes follow their own order, if `votes` gives one.
    """
    turns = cycle(order)
    vote_turns = cycle(votes) if votes else turns
    lock = threading.Lock()
    closed = threading.Event()
    with ExitStack() as stack:
        urls = {letter: stack.enter_context(rpc(**NODES[letter])) for letter in NODES.keys() & order}

        def forward(_method, path, _data):
            with lock:
                letter = next(vote_turns if path == "/dump_consensus_state" else turns)
            if letter == "w":
                closed.wait()
            url = urls.get(letter)
            reply = url and urllib3.request("GET", url + path, retries=False)
            return (reply.status, reply.data) if reply else (502, b"")

        url = stack.enter_context(web(forward))
        stack.callback(closed.set)
        yield url


def observe(order, polls, height=100, votes=None):
    with balancer(order, votes) as url:
        witness = RpcObserver(NodeRpc(url), "c-1", OURS)
        for _ in witness.survey():
            pass
        return [observed for _ in range(polls) for observed in votes_in(witness.show(height))]


@pytest.mark.parametrize("order", ["os", "oos", "o" * (SAMPLES - 1) + "s", "o-", "ooo-"])
def test_address_is_not_treated_as_own_node_if_a_sentry_may_be_behind_it(order):
    with balancer(order) as url:
        witness = RpcObserver(NodeRpc(url), "c-1", OURS)
        shown = [observed for _ in range(SAMPLES) for observed in blocks_in(witness.show(1))]
    assert shown
    assert not any(observed.is_own for observed in shown)


@pytest.mark.parametrize("order", ["oos", "bs"])
def test_vote_that_only_one_backend_shows_is_reported(order):
    assert VOTED in [observed.voted for observed in observe(order, polls=8)]


def test_votes_are_not_requested_if_that_would_hang_any_backend():
    assert {observed.voted for observed in observe("sh", polls=4)} == {None}


def test_sentry_shows_its_height_if_every_query_for_the_votes_reaches_the_blocked_node():
    assert observe("os", polls=1, votes="w") == [HEIGHT_ONLY]


@pytest.mark.parametrize(
    ("later", "position"),
    [("o", None), ("-", None), ("w", None), ("c", None), ("f", None), ("l", (91, -1))],
    ids=["removed", "down", "hung", "catching up", "other chain", "behind"],
)
def test_only_a_sentry_that_is_at_the_height_now_makes_the_guard_hold_a_vote(later, position):
    order = "s" + "o" * (SAMPLES + 4) + later * 2 * SAMPLES
    assert observe(order, polls=1, votes="w") == [VoteObservation(position)]


def test_blocked_node_does_not_excuse_errors_other_than_timeouts():
    assert observe("os", polls=1, votes="wo") == [VoteObservation()]


def test_blocked_node_does_not_excuse_a_sentry_that_never_shows_its_votes():
    polls = SAMPLES // 2  # Each poll queries both backends.
    *excused, hung, recovered, excused_again = observe("os", polls + 2, votes="w" * (SAMPLES + 1) + "s")
    assert excused == [HEIGHT_ONLY] * (polls - 1)
    assert (hung, recovered.voted, excused_again) == (VoteObservation(), VOTED, HEIGHT_ONLY)


def test_query_before_the_survey_is_abandoned_once_the_blocked_node_is_discovered():
    with balancer("ssso", votes="w") as url:
        witness = RpcObserver(NodeRpc(url), "c-1", OURS)
        assert votes_in(witness.show(100)) == [HEIGHT_ONLY]
    assert "also leads to the validator's node" in str(witness.problem)


def test_query_before_the_survey_still_waits_for_a_slow_sentry():
    def delay_votes(body):
        if "round_state" in body:
            time.sleep(1.2)
        return body

    with node(votes=[(0, 2)], rewrite=delay_votes) as witness:
        assert [observed.voted for observed in votes_in(witness.show(100))] == [VOTED]


def test_search_sends_no_request_that_would_outlast_it():
    replies = []

    def delay(body):
        replies.append(body)
        time.sleep(0.2)
        return body

    with rpc(rewrite=delay) as url:
        backends = Backends(NodeRpc(url), {OURS})
        backends.sample()
        assert list(backends.search(0.19)) == []
    assert len(replies) == 1


def test_hung_sentry_without_the_blocked_node_shows_nothing():
    assert observe("s", polls=1, votes="w") == [VoteObservation()]


def test_own_node_becomes_a_sentry_when_one_appears_behind_it():
    with balancer("o" * 2 * SAMPLES + "s" * 100) as url:
        witness = RpcObserver(NodeRpc(url), "c-1", OURS)
        is_own = [blocks_in(witness.show(1))[-1].is_own for _ in range(2 * SAMPLES)]
    assert (is_own[0], is_own[-1]) == (True, False)


def test_doctor_warns_about_an_address_with_several_node_ids(tmp_path):
    with balancer("oos") as url:
        warning, _ = doctor(url, tmp_path)
    assert warning.kind == "doubt"
    assert "2 different nodes respond there, including the validator's own" in warning.text
