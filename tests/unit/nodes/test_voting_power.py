"""A guard signs without a new block if the chain needs its key, so the voting power must be current."""

import json

import pytest

from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.node_rpc import NodeRpc
from tests.support.web_server import web
from tests.unit.nodes.vote_rpc import OURS


def validator_set(*powers):
    validators = [{"address": OURS, "voting_power": power} for power in powers]
    return 200, json.dumps({"result": {"validators": validators, "total": len(validators)}}).encode()


def test_powers_are_the_latest_unless_a_height_is_given():
    with web(lambda _method, path, _body: validator_set(90 if "height=" in path else 1)) as url:
        node = NodeRpc(url)
        assert (node.all_powers(), node.all_powers(1)) == ({OURS: 1}, {OURS: 90})


def test_empty_validator_set_is_rejected():
    with web(lambda *_: validator_set()) as url, pytest.raises(RpcError, match="0 of 0 validators"):
        NodeRpc(url).all_powers()
