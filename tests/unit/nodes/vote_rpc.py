"""A fake node RPC that reports the votes of the current height."""

import json
import time
from contextlib import contextmanager
from datetime import UTC, datetime
from types import SimpleNamespace
from urllib.parse import parse_qs, urlsplit

from cmkms.config.home import Home
from cmkms.core.guard.observation import ChainObservation, VoteObservation
from cmkms.diagnosis.doctor.cluster import diagnose_witnesses
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc_observer import RpcObserver
from tests.support.web_server import web

OURS = "AB" * 20
OTHERS = ["CD" * 20, "EF" * 20, "12" * 20]


def rfc3339(seconds):
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S.%f789Z")


def vote(height, round_, kind):
    name = {2: "PRECOMMIT", 1: "PREVOTE"}[kind]
    place = f"{height}/{round_:02d}/SIGNED_MSG_TYPE_{name}({name.title()})"
    return f"Vote{{1:{OURS[:12]} {place} 1150F730BAE2 A81C5269C74C 000000000000 @ 2026-12-22T12:43:30.67950352Z}}"


@contextmanager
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
    """Yield the URL of a fake node that has produced a block every second."""

    validators = [{"address": OTHERS[0], "voting_power": "20"}, {"address": OURS, "voting_power": str(power)}]
    validators += [{"address": address, "voting_power": "20"} for address in OTHERS[1:others]]

    def commit(height):
        made = rfc3339(time.time() - (newest - height))
        signatures = [{"validator_address": one, "block_id_flag": 2, "timestamp": made} for one in OTHERS]
        signatures.append({"validator_address": "", "block_id_flag": 1, "timestamp": "0001-01-01T00:00:00Z"})
        return {"signed_header": {"commit": {"height": str(height), "signatures": signatures}}}

    def consensus():
        rounds = [
            {
                "round": number,
                "prevotes": [vote(at[0], number, 1) if (number, 1) in votes else "nil-Vote", "nil-Vote"],
                "precommits": ["nil-Vote", vote(at[0], number, 2) if (number, 2) in votes else "nil-Vote"],
            }
            for number in range(at[1] + 1)
        ]
        proposer = {"proposer": {"address": OURS if proposes else OTHERS[0]}, "validators": validators}
        state = {"height": str(at[0]), "round": at[1], "step": step, "votes": rounds, "validators": proposer}
        state["proposal"] = {"height": str(at[0]), "round": at[1]} if proposes else None
        return {"round_state": state, "peers": [{"peer_state": {"round_state": {"height": str(one)}}} for one in peers]}

    def answer(path, query):
        match path:
            case "/status":
                sync = {"latest_block_height": str(newest)}
                me = {"address": OURS if own else OTHERS[0]}
                info = {"id": node_id, "network": network, "version": version}
                return {"node_info": info, "sync_info": sync, "validator_info": me}
            case "/validators":
                return {"validators": validators, "total": str(len(validators))}
            case "/commit":
                return commit(int(query["height"][0]))
            case "/dump_consensus_state" if shows:
                return consensus()
        return None

    def result(_method, path, _data):
        asked = urlsplit(path)
        if asked.path == "/validators" and not newest and at[0] > 1:  # The chain has an `initial_height`.
            return 500, b'{"error": {"data": "could not find validator set for height #1"}}'
        reported = answer(asked.path, parse_qs(asked.query))
        return 200 if reported else 500, rewrite(json.dumps({"result": reported})).encode()

    with web(result) as url:
        yield url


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
