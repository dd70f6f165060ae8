"""Detection of a previous signer that was left running and is still serving the node."""

import json
from pathlib import Path

import pytest

from judge.signer_process import SignerProcessError, run_cmkms
from tests.chain.other_signers import CHAIN, PrivValServer, Replicas, Tmkms, lay_out
from tests.support.binaries import COMETBFT_0_38, REFERENCE_SIGNER, TMKMS
from tests.support.timeouts import wait_until

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(400)]

PROGRAMS = (COMETBFT_0_38, REFERENCE_SIGNER, TMKMS)

_SECONDS = 150.0
"""Allows for 40 blocks and the next RPC poll, which happens once a minute."""


@pytest.mark.parametrize("signer", [Tmkms, PrivValServer])
def test_running_old_signer_blocks_activation_and_is_reported(signer, tmp_path, ended):
    node, old = lay_out(tmp_path, signer, ended)
    node.start()
    old.start()
    node.wait_for_height(3, _SECONDS)
    replicas = Replicas(tmp_path, old.home, node)
    config = Path(replicas.home, "config.toml")
    config.write_text(f'rpc = "{node.rpc}"\n' + config.read_text())
    ended.callback(replicas.stop)
    replicas.start()

    def begin(*words):
        # Pick a height that the chain reaches only after the replicas have waited long enough for the node.
        above = str(node.height() + 40)
        return run_cmkms("cluster", "activate", CHAIN, "--home", replicas.home, "--above", above, "--yes", *words)

    def says(begins):
        def holds():
            [chain] = json.loads(run_cmkms("status", "--home", replicas.home, "-o", "json"))["chains"]
            return chain["waiting_for"].startswith(begins) if begins else chain["can_sign"]

        wait_until(holds, _SECONDS, begins or "it signs", replicas.children[0].tail)

    with pytest.raises(SignerProcessError, match=f"the node at {node.laddr} is not connected to any replica"):
        begin()
    begin("--confirm", CHAIN)
    says(f"the node at {node.laddr} is using another signer")
