"""The command in docs/OPERATING.md with which a script checks that one of two nodes may be stopped."""

import asyncio
import re
import shlex
import subprocess
from contextlib import AsyncExitStack

import pytest

from cmkms.keys.file import write_key_file
from judge.node import SimulatedNode
from judge.signer_cluster import CmkmsCluster
from judge.signer_process import CMKMS, environment, run_cmkms
from tests.support.markdown import fences, repository
from tests.support.relay_process import Relay, accepted_by
from tests.support.replica_processes import CHAIN, READY, eventually, signed, vote
from tests.support.standalone_replica import KEY

pytestmark = pytest.mark.timeout(300)
FORK = "fork-2"


def may_stop(address, home):
    """Run the manual's check on the replica in this home."""
    blocks = fences((repository() / "docs/OPERATING.md").read_text())
    [script] = (block.text.strip() for block in blocks if "--without" in block.text)
    words = shlex.split(script.replace("10.0.0.20:9440", address).removeprefix("sudo -u cmkms cmkms"))
    command = [*CMKMS, *words, "--home", home, "--timeout", "0"]
    return subprocess.run(command, capture_output=True, env=environment(), check=False).returncode == 0


async def test_node_with_a_prepared_fork_may_be_stopped_only_while_the_other_one_votes(tmp_path, oracle):
    async with AsyncExitStack() as stack:
        nodes = [SimulatedNode("tcp://127.0.0.1:0", CHAIN, name=name, witness=oracle) for name in ("first", "second")]
        for node in nodes:
            node.knows(KEY.pub_key)
            await stack.enter_async_context(node)
        relays = [Relay(tmp_path / f"relay-{number}", node.address) for number, node in enumerate(nodes)]
        first, second = (relay.address for relay in relays)
        write_key_file(key_file := tmp_path / "key.json", KEY)
        cluster = stack.enter_context(CmkmsCluster(tmp_path / "kms", CHAIN, [first, second]))
        await asyncio.to_thread(cluster.initialize, key_file)
        for relay in relays:
            await asyncio.to_thread(relay.initialize, cluster.homes, key_file)
            stack.callback(relay.kill_9)
            relay.start()
        cluster.start_all()
        await asyncio.to_thread(cluster.wait_ready, READY)
        for node, relay in zip(nodes, relays, strict=True):
            await accepted_by(node, relay)
            await eventually(lambda relay=relay: relay.ready() and len(relay.connected()) == 3, relay.logs, READY)
        for node in nodes:
            await signed(node, vote(1))

        for home in cluster.homes.values():
            nodes_of_fork = (f"--validator-addr={address}" for address in (first, second))
            await asyncio.to_thread(run_cmkms, "chain", "add", FORK, *nodes_of_fork, "--home", str(home))
        home = cluster.homes["node-0"]
        activate = ("cluster", "activate", FORK, "--never-signed", "--yes", "--home", str(home))
        await asyncio.to_thread(run_cmkms, *activate)

        def cmkms(*words):
            command = [*CMKMS, *words, "--home", home]
            return subprocess.run(command, capture_output=True, text=True, env=environment(), check=False).stdout

        def report():
            return cmkms("status")

        await eventually(lambda: may_stop(first, home) and may_stop(second, home), report, READY)
        assert not may_stop("tcp://10.0.0.99:9440", home)
        assert re.search(rf"(?m)^{CHAIN} .* 2 *$", report()), "each node counts once, however many replicas serve it"
        assert f"{FORK}: the nodes do not share" not in cmkms("doctor")

        relays[1].kill_9()
        await signed(nodes[0], vote(2))
        await eventually(lambda: may_stop(second, home) and not may_stop(first, home), report, READY)
