"""Reading a node's RPC: answers in the form of CometBFT 0.38 and the Cosmos SDK."""

import json
from base64 import b64encode
from contextlib import contextmanager
from socket import socket
from urllib.parse import parse_qs, urlsplit

import pytest

from cmkms.core.votes.wire import message_field, varint_field
from cmkms.monitoring.status import OnChain
from cmkms.nodes.rpc import NodeRpc
from tests.web import web

OURS = "AB" * 20


PARAMS = message_field(1, varint_field(1, 10_000) + message_field(2, b"50000000000000000"))
"""A window of 10 000 blocks, of which a twentieth must be signed."""


@contextmanager
def node(*, chain="c-1", address=OURS, signed=(), slashing=True, sync=None, validators=(OURS,), **where):
    """The RPC of a node at height 100; `signed`: the heights with a signature of the validator `address`."""

    def answer(path, query):
        if path == "/status":
            return {"node_info": {"network": chain}, "sync_info": {"latest_block_height": "100"} | (sync or {})}
        if path == "/commit":
            flag = 2 if int(query["height"][0]) in signed else 1
            ours = {"validator_address": address if flag == 2 else "", "block_id_flag": flag}
            theirs = {"validator_address": "CD" * 20, "block_id_flag": 2}
            return {"signed_header": {"commit": {"signatures": [theirs, ours]}}}
        if path == "/validators":
            page = validators[100 * (int(query["page"][0]) - 1) :][:100]
            return {"validators": [{"address": one, "voting_power": "7"} for one in page], "total": len(validators)}
        assert path == "/abci_query"
        if not slashing:
            return {"response": {"code": 6, "log": "unknown query path"}}
        info = query["path"] == ['"/store/slashing/key"'] and query["data"] == [f"0x0114{OURS.lower()}"]
        return {"response": {"code": 0, "value": b64encode(varint_field(6, 12) if info else PARAMS).decode()}}

    def result(_method, path, _data):
        asked = urlsplit(path)
        return 200, json.dumps({"result": answer(asked.path, parse_qs(asked.query))}).encode()

    with web(result, **where) as url:
        yield NodeRpc(url)


def test_it_returns_the_last_signature_and_the_missed_blocks():
    with node(signed=(98, 99)) as rpc:
        assert rpc.chain_status("c-1", OURS) == OnChain(height=100, signed=99, missed=12, window=10_000, may_miss=9_500)


@pytest.mark.parametrize(
    ("sync", "why"),
    [
        ({"catching_up": True}, "still catching up"),
        ({"latest_block_time": "2023-11-14T22:13:20.123456789Z"}, "newest block is"),
    ],
)
def test_a_node_that_is_behind_is_reported_as_that(sync, why):
    with node(signed=(98, 99), sync=sync) as rpc:
        reported = rpc.chain_status("c-1", OURS)
    assert (why in reported.trouble, reported.signed) == (True, 0)


@pytest.mark.parametrize("validators", [(), ("CD" * 20,), tuple(f"{number:040X}" for number in range(250))])
def test_a_key_without_signatures_is_searched_among_all_validators(validators):
    for others, is_outside in ((validators, True), ((*validators, OURS), False)):
        with node(validators=others) as rpc:
            assert rpc.chain_status("c-1", OURS).is_outside is is_outside


def test_a_chain_without_slashing_has_no_missed_blocks():
    with node(slashing=False) as rpc:
        assert rpc.chain_status("c-1", OURS) == OnChain(height=100)


@pytest.mark.parametrize("answer", [[], {"response": []}, {"response": {"value": "/////w=="}}, "x" * 9000])
def test_an_invalid_answer_is_reported(answer, monkeypatch):
    with node() as rpc:
        right = rpc.ask
        monkeypatch.setattr(rpc, "ask", lambda path: answer if path.startswith("/abci") else right(path))
        assert "is not a node's RPC" in rpc.chain_status("c-1", OURS).trouble


@pytest.mark.parametrize(("chain", "why"), [("c-2", "is a node of c-1, not of c-2"), ("c-1", "no answer")])
def test_an_error_is_returned_not_raised(chain, why):
    with node() as rpc:
        reported = rpc.chain_status(chain, OURS) if chain == "c-2" else None
    assert why in (reported or rpc.chain_status(chain, OURS)).trouble


def test_a_providers_key_in_the_url_is_never_shown():
    with socket() as bound:
        bound.bind(("127.0.0.1", 0))
        host = f"127.0.0.1:{bound.getsockname()[1]}"
        reported = NodeRpc(f"http://me:pass@{host}/v1/secret").chain_status("c-1", OURS).trouble
    assert reported.startswith(f"http://{host}: no answer")
