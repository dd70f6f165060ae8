"""The fake of a CometBFT node's RPC endpoint.

A test describes the node with a `NodeState`, and this module puts that into the RPC's formats. It imports nothing from
cmkms, so that it cannot share a mistake with the client.
"""

import json
from base64 import b64encode
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from urllib.parse import parse_qsl, urlsplit

from tests.support.web_server import web

ABSENT = {"block_id_flag": 1, "validator_address": "", "timestamp": "0001-01-01T00:00:00Z", "signature": None}
"""The entry in a commit for a validator that did not vote."""
NO_VOTE = "nil-Vote"

_PAGE_SIZE = 100
_EVIDENCE_PARAMS = {"max_age_num_blocks": "100000", "max_age_duration": str(48 * 3600 * 10**9)}


def commit_entry(address, timestamp=None, signature=None):
    """Return the entry in a commit for a validator that voted for the block."""
    optional = {"timestamp": timestamp, "signature": signature and b64encode(signature).decode()}
    return {"block_id_flag": 2, "validator_address": address} | _present(optional)


def vote_text(address, height, round_, kind, *, at, index=0, block="1150F730BAE2", signature="A81C5269C74C"):
    """Return a vote as the consensus state prints it. `kind` is PREVOTE or PRECOMMIT."""
    position = f"{height}/{round_:02d}/SIGNED_MSG_TYPE_{kind}({kind.title()})"
    return f"Vote{{{index}:{address[:12]} {position} {block[:12]} {signature[:12]} 000000000000 @ {at}}}"


@dataclass(frozen=True, kw_only=True)
class Consensus:
    """The height that a node is deciding. `rounds` holds the prevotes and the precommits of each round so far."""

    height: int
    rounds: Sequence[tuple[Sequence[str], Sequence[str]]]
    peer_heights: Sequence[int]
    step: int | None = None
    proposer: str = ""
    has_proposal: bool = False


@dataclass(frozen=True, kw_only=True)
class NodeState:
    """What a node reports at one moment. A call fails if its part is None."""

    chain_id: str = "c-1"
    height: int = 100
    """The latest block."""
    node_info: Mapping[str, object] = field(default_factory=dict)
    """More fields for that part of the status, such as `id`."""
    sync_info: Mapping[str, object] = field(default_factory=dict)
    """Likewise, such as `catching_up`."""
    own_address: str = ""
    """The address of the node's validator key, if it reports one."""
    powers_at: Callable[[int], Mapping[str, int] | None] = lambda _height: None
    """Returns the voting power of each validator at a height."""
    commit_at: Callable[[int], Mapping[str, object] | None] = lambda _height: None
    """Returns the commit at a height, which needs only its `signatures`."""
    consensus: Consensus | None = None
    store: Mapping[str, bytes] | None = None
    """The application's data. Without it, the application knows no query."""

    def respond(self, target):
        """Return the HTTP status and the body for a request's path and query."""
        url = urlsplit(target)
        result = self._result(url.path, dict(parse_qsl(url.query)))
        if result is None:
            return 500, json.dumps({"error": {"code": -32603, "message": "Internal error"}})
        return 200, json.dumps({"result": result})

    def _result(self, path, query):
        match path:
            case "/status":
                return self._status()
            case "/validators":
                return self._validators(int(query.get("height", self.height + 1)), int(query.get("page", 1)))
            case "/commit":
                return self._commit(int(query.get("height", self.height)))
            case "/dump_consensus_state" if self.consensus:
                return self._consensus_state(self.consensus)
            case "/consensus_params":
                return {"consensus_params": {"evidence": _EVIDENCE_PARAMS}}
            case "/abci_query" if self.store is None:
                return {"response": {"code": 6, "codespace": "sdk", "log": "unknown query path"}}
            case "/abci_query":
                value = self.store.get(query.get("data", ""), b"")
                return {"response": {"code": 0, "value": b64encode(value).decode()}}
        return None

    def _status(self):
        status = {
            "node_info": {"network": self.chain_id, **self.node_info},
            "sync_info": {"latest_block_height": str(self.height), **self.sync_info},
        }
        return status | ({"validator_info": {"address": self.own_address}} if self.own_address else {})

    def _validators(self, height, page):
        if (powers := self.powers_at(height)) is None:
            return None
        rows = _rows(powers)[_PAGE_SIZE * (page - 1) :][:_PAGE_SIZE]
        return {"block_height": str(height), "validators": rows, "total": str(len(powers))}

    def _commit(self, height):
        if (commit := self.commit_at(height)) is None:
            return None
        return {"signed_header": {"commit": {"height": str(height), **commit}}, "canonical": height < self.height}

    def _consensus_state(self, consensus):
        position = {"height": str(consensus.height), "round": len(consensus.rounds) - 1}
        votes = [
            {"round": number, "prevotes": prevotes, "precommits": precommits}
            for number, (prevotes, precommits) in enumerate(consensus.rounds)
        ]
        state = position | _present({"step": consensus.step}) | {"votes": votes}
        if consensus.proposer:
            validators = _rows(self.powers_at(consensus.height))
            state["validators"] = {"proposer": {"address": consensus.proposer}, "validators": validators}
        state["proposal"] = position if consensus.has_proposal else None
        peers = [{"peer_state": {"round_state": {"height": str(height)}}} for height in consensus.peer_heights]
        return {"round_state": state, "peers": peers}


def _rows(powers):
    return [{"address": address, "voting_power": str(power)} for address, power in powers.items()]


def _present(fields):
    return {name: value for name, value in fields.items() if value is not None}


def serve(current_state, *, rewrite=lambda body: body, intercept=lambda _target: None, at=("127.0.0.1", 0)):
    """Serve `current_state()` for the duration of a `with` block, which receives the URL.

    `intercept` sees each request first, and may return a status and a result in place of the node's. `rewrite` may
    change the text of the node's response.
    """

    def answer(_method, target, _body):
        if intercepted := intercept(target):
            status, result = intercepted
            return status, json.dumps({"result": result}).encode()
        status, body = current_state().respond(target)
        return status, rewrite(body).encode()

    return web(answer, at=at)
