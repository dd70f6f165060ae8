"""Migration to three replicas on a chain that halts without this validator and must then resume."""

import json

import pytest

from judge.signer_process import run_cmkms
from tests.chain.networks import AT_THE_USUAL_PACE, validators
from tests.chain.other_signers import CHAIN, PrivValServer, Replicas
from tests.support.binaries import COMETBFT_0_38, REFERENCE_SIGNER
from tests.support.timeouts import within

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(600)]

PROGRAMS = (COMETBFT_0_38, REFERENCE_SIGNER)

_SECONDS = within(30.0)
_LONG_PAUSES = AT_THE_USUAL_PACE | {"timeout_commit": "4s"}
"""Long enough to stop the old signer between blocks, since only it could repeat a vote that it has signed."""


@pytest.mark.parametrize("rpc", ["own", "sentry"])
def test_activation_from_the_final_state_resumes_the_chain(make_node, tmp_path, ended, rpc):
    node, other = validators(make_node, CHAIN, (10, 10), _LONG_PAUSES)
    old = PrivValServer(tmp_path, node)
    ended.callback(old.stop)
    node.start()
    old.start()
    other.start()
    node.wait_for_height(2, _SECONDS)
    old.stop()
    last = json.loads(old.state.read_text())
    assert (int(last["height"]), last["step"]) == (node.height(), 3)
    replicas = Replicas(tmp_path, node.key_file, node)
    ended.callback(replicas.stop)
    for config in (tmp_path / "homes").glob("*/config.toml"):
        config.write_text(f'rpc = "{node.rpc if rpc == "own" else other.rpc}"\n{config.read_text()}')
    replicas.start()

    run_cmkms("cluster", "activate", "--home", replicas.home, "--from", str(old.state), "--yes")
    node.wait_for_height(int(last["height"]) + 2, _SECONDS)
