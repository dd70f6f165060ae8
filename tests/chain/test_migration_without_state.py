"""Migration without a state file on a live chain, with the validator's own node as the only source of blocks."""

import json

import pytest

from judge.signer_process import run_cmkms
from tests.chain.networks import four_validators
from tests.chain.other_signers import CHAIN, PrivValServer, Replicas
from tests.support.binaries import COMETBFT_0_38, REFERENCE_SIGNER
from tests.support.timeouts import wait_until, within

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(900)]

PROGRAMS = (COMETBFT_0_38, REFERENCE_SIGNER)

_SECONDS = within(60.0)
"""Time limit for four nodes to produce 30 blocks."""


def test_own_node_proves_a_height_above_every_signature_of_old_signer(make_node, tmp_path, ended):
    nodes = four_validators(make_node, CHAIN)
    node = nodes[0]
    old = PrivValServer(tmp_path, nodes[0])
    ended.callback(old.stop)
    for each in nodes:
        each.start()
    old.start()
    wait_until(node.everybody_voted, _SECONDS, "every validator votes", node.logs)
    replicas = Replicas(tmp_path, node.key_file, node)
    ended.callback(replicas.stop)

    for config in tmp_path.rglob("config.toml"):
        if "validator_addr" in config.read_text():
            config.write_text(f'rpc = "{node.rpc}"\n{config.read_text()}')
    replicas.start()
    old.stop()
    signed = int(json.loads(old.state.read_text())["height"])
    run_cmkms("cluster", "activate", CHAIN, "--home", replicas.home, "--yes", "--confirm", CHAIN)
    node.wait_for_height(signed + 3, _SECONDS)
    wait_until(node.everybody_voted, _SECONDS, "every validator votes again", node.logs)
    assert replicas.first_signed() > signed
    node.check_commits(1, node.height() - 1)
