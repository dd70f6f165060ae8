"""A fake node RPC endpoint that serves blocks, validators and slashing data."""

import json
from base64 import b64encode
from contextlib import contextmanager
from urllib.parse import parse_qs, urlsplit

from cmkms.core.votes.wire import message_field, varint_field
from cmkms.nodes.rpc.node_rpc import NodeRpc
from tests.support.web_server import web

OURS = "AB" * 20
OPERATOR = b"o" * 20

PARAMS = message_field(1, varint_field(1, 10_000) + message_field(2, b"50000000000000000"))
"""Slashing parameters: a window of 10,000 blocks, of which 5% must be signed."""


def signing_info(missed=12, until=0, *, tombstoned=False, counted=0):
    jailing = message_field(4, varint_field(1, until)) + varint_field(5, tombstoned)
    return varint_field(3, counted) + jailing + varint_field(6, missed)


@contextmanager
def node(*, chain="c-1", address=OURS, signed=(), sync=None, validators=(OURS,), at=("127.0.0.1", 0), **application):
    """Yield an RPC client for a fake node at height 100.

    `application` may set the signing `info`, the `is_jailed` flag, an `abci` status and result to return for every ABCI
    query, and a `calls` list that collects the requests.
    """
    info = application.get("info")
    abci = application.get("abci")
    calls = application.get("calls", [])
    store = {
        f"0x0114{address.lower()}": signing_info() if info is None else info,
        f"0x2214{address.lower()}": OPERATOR,
        f"0x2114{OPERATOR.hex()}": varint_field(3, application.get("is_jailed", False)),
        "": PARAMS,
    }

    def result(path, query):
        if path == "/status":
            return {"node_info": {"network": chain}, "sync_info": {"latest_block_height": "100"} | (sync or {})}
        if path == "/commit":
            height = int(query["height"][0])
            ours = {"validator_address": address, "block_id_flag": 2} if height in signed else {"block_id_flag": 1}
            theirs = {"validator_address": "CD" * 20, "block_id_flag": 2}
            return {"signed_header": {"commit": {"signatures": [theirs, ours]}}, "canonical": height < 100}
        if path == "/validators":
            page = validators[100 * (int(query["page"][0]) - 1) :][:100]
            return {"validators": [{"address": one, "voting_power": "7"} for one in page], "total": len(validators)}
        return {"response": {"code": 0, "value": b64encode(store.get(query.get("data", [""])[0], b"")).decode()}}

    def answer(_method, target, _data):
        url = urlsplit(target)
        calls.append(target)
        status, body = abci if abci and url.path == "/abci_query" else (200, result(url.path, parse_qs(url.query)))
        return status, json.dumps({"result": body}).encode()

    with web(answer, at=at) as url:
        yield NodeRpc(url)
