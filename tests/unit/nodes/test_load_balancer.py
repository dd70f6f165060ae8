"""RPC endpoints behind a load balancer: an address counts as a sentry if any of its backends is one."""

import threading
from contextlib import ExitStack, contextmanager
from itertools import cycle

import pytest
import urllib3

from cmkms.core.votes.hrs import HRS, Step
from cmkms.nodes.load_balancers import SAMPLES
from cmkms.nodes.rpc.client import NodeRpc
from cmkms.nodes.rpc_observer import RpcObserver
from tests.support.web_server import web
from tests.unit.nodes.vote_rpc import OURS, blocks_in, doctor, rpc, votes_in

VOTED = HRS(100, 0, Step.PRECOMMIT)
NODES = {
    "o": {"own": True, "shows": False, "node_id": "0a" * 20},
    "s": {"votes": [(0, 2)], "node_id": "5e" * 20},
    "b": {"node_id": "b1" * 20},
    "h": {"version": "0.37.1", "node_id": "4a" * 20},
}
"""The validator's own node, sentries that did and did not see the vote, and a node that hangs on a vote query."""


@contextmanager
def balancer(order):
    """Proxy round-robin to the nodes with these letters, where "-" is a node that is down."""
    turns, lock = cycle(order), threading.Lock()
    with ExitStack() as stack:
        urls = {letter: stack.enter_context(rpc(**NODES[letter])) for letter in set(order) - {"-"}}

        def forward(_method, path, _data):
            with lock:
                url = urls.get(next(turns))
            reply = url and urllib3.request("GET", url + path, retries=False)
            return (reply.status, reply.data) if reply else (502, b"")

        yield stack.enter_context(web(forward))


def observe(order, polls, height=100):
    with balancer(order) as url:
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
