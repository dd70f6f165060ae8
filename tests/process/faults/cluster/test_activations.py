"""Activation of a three-replica cluster, and what `/status` reports while it is pending."""

import asyncio
import json

import pytest

from judge.errors import RemoteSignerError
from judge.signer_process import SignerProcessError
from tests.support.replica_processes import CHAIN, READY, eventually, vote

pytestmark = pytest.mark.slow


async def waits_for(cluster, member, *words):
    """Wait until the replica's `waiting_for` status contains all of `words`."""

    def says():
        status = cluster.replica(member).status()
        return status is not None and all(word in status.waiting_for for word in words)

    await eventually(says, cluster.logs)


async def test_status_names_replica_configured_for_another_chain(unborn):
    config = unborn.replica("node-2").home / "config.toml"
    config.write_text(config.read_text().replace(CHAIN, "testnet-2"))
    unborn.start_all(never_signed=[])
    await waits_for(unborn, "node-0", f"node-2 (connected, but does not serve chain {CHAIN})")


async def test_new_cluster_shows_activation_command_and_starts_above_state_file(unborn, node):
    """One replica has the state file of a previous signer that stopped at height 100."""
    state = unborn.replica("node-1").key_file.with_name("priv_validator_state.json")
    state.write_text(json.dumps({"height": "100", "round": 0, "step": 3}))
    state.chmod(0o600)
    unborn.start_all(never_signed=[])
    await waits_for(unborn, "node-0", "cmkms cluster activate")
    first = unborn.replica("node-0")
    begin = ("cluster", "activate", "--yes", "--home", str(first.home))
    with pytest.raises(SignerProcessError, match=f"add --confirm {CHAIN}"):
        await asyncio.to_thread(first.command, *begin)
    said = await asyncio.to_thread(first.command, *begin, "--confirm", CHAIN)
    assert "everything up to height 100" in said or "precommit at 100/0" in said
    await asyncio.to_thread(unborn.wait_ready, READY)
    with pytest.raises(RemoteSignerError):
        await node.sign_vote(vote(99))
    assert (await node.sign_vote(vote(101))).reply.vote.signature
