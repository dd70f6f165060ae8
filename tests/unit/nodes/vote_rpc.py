"""A node in the middle of a height, for the tests of what its RPC shows about the votes."""

import time
from contextlib import contextmanager
from datetime import UTC, datetime
from types import SimpleNamespace

from cmkms.config.home import Home
from cmkms.core.guard.observation import ChainObservation, VoteObservation
from cmkms.diagnosis.doctor.cluster import diagnose_witnesses
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc_observer import RpcObserver
from tests.support.fake_rpc import ABSENT, NO_VOTE, Consensus, NodeState, commit_entry, serve, vote_text
from tests.support.node_rpc import OURS

OTHERS = ["CD" * 20, "EF" * 20, "12" * 20]
_VOTED_AT = "2026-12-22T12:43:30.67950352Z"


def rfc3339(seconds):
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S.%f789Z")


def rpc(
    *,
    newest=99,
    at=(100, 1),
    votes=(),
    peers=(100,),
    own=False,
    shows=True,
    proposes=False,
    network="c-1",
    version="0.38.27",
    power=1,
    others=1,
    step=4,
    node_id="5e" * 20,
    rewrite=lambda body: body,
):
    """Serve a node that has produced a block every second. `votes` holds the round and the type of each of ours."""
    height, last_round = at
    powers = {OTHERS[0]: 20, OURS: power} | dict.fromkeys(OTHERS[1:others], 20)

    def commit_at(committed):
        made = rfc3339(time.time() - (newest - committed))
        return {"signatures": [*(commit_entry(address, made) for address in OTHERS), ABSENT]}

    def vote(round_, kind):
        name = {1: "PREVOTE", 2: "PRECOMMIT"}[kind]
        return vote_text(OURS, height, round_, name, index=1, at=_VOTED_AT) if (round_, kind) in votes else NO_VOTE

    def current_state():
        consensus = Consensus(
            height=height,
            rounds=[([vote(number, 1), NO_VOTE], [NO_VOTE, vote(number, 2)]) for number in range(last_round + 1)],
            peer_heights=peers,
            step=step,
            proposer=OURS if proposes else OTHERS[0],
            has_proposal=proposes,
        )
        return NodeState(
            chain_id=network,
            height=newest,
            node_info={"id": node_id, "version": version},
            own_address=OURS if own else OTHERS[0],
            # A chain with an `initial_height` has no validators below it.
            powers_at=lambda asked: powers if newest or asked >= height else None,
            commit_at=commit_at,
            consensus=consensus if shows else None,
        )

    return serve(current_state, rewrite=rewrite)


@contextmanager
def node(**how):
    with rpc(**how) as url:
        yield RpcObserver(NodeRpc(url), "c-1", OURS)


def blocks_in(shown):
    return [observed for observed in shown if isinstance(observed, ChainObservation)]


def votes_in(shown):
    return [observed for observed in shown if isinstance(observed, VoteObservation)]


def doctor(url, home):
    config = SimpleNamespace(id="c-1", chain_id="c-1", rpc=(url,))
    key = SimpleNamespace(address=OURS)
    return [*diagnose_witnesses(SimpleNamespace(config=config, key=key, files=SimpleNamespace(home=Home(home))))]
