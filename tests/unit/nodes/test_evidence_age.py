"""How long a retired key can still be slashed, as far as the chain's own parameters say."""

import json

import pytest

from cmkms.nodes.rpc.node_rpc import evidence_age
from tests.support.web_server import web

PARAMS = {"consensus_params": {"evidence": {"max_age_num_blocks": "100", "max_age_duration": "60000000000"}}}


@pytest.mark.parametrize(
    ("consumer_store", "expected"),
    [
        pytest.param({"code": 6, "codespace": "sdk", "log": "no such store"}, (100, 60.0), id="sovereign chain"),
        pytest.param({"code": 0}, (0, 0.0), id="consumer chain"),
        pytest.param({"code": 111222, "codespace": "undefined"}, (0, 0.0), id="query fails"),
    ],
)
def test_age_is_known_only_for_a_chain_without_a_provider(consumer_store, expected):
    def answer(_method, target, _body):
        result = {"response": consumer_store} if target.startswith("/abci_query") else PARAMS
        return 200, json.dumps({"result": result}).encode()

    with web(answer) as url:
        assert evidence_age([url]) == expected
