"""The command in docs/OPERATING.md with which a script checks that one of two nodes may be stopped."""

import asyncio
import json
import re
import shlex
import shutil
import subprocess
from contextlib import AsyncExitStack

import pytest

from cmkms.keys.file import write_key_file
from judge.node import SimulatedNode
from judge.signer_cluster import CmkmsCluster
from judge.signer_process import CMKMS, environment
from tests.support.markdown import fences, repository
from tests.support.relay_process import Relay, accepted_by
from tests.support.replica_processes import CHAIN, READY, eventually, signed, vote
from tests.support.standalone_replica import KEY

pytestmark = [pytest.mark.skipif(not shutil.which("jq"), reason="needs jq"), pytest.mark.timeout(300)]


def may_stop(address, status):
    """Run the manual's check, with the shell command `status` in place of `cmkms status`."""
    blocks = fences((repository() / "docs/OPERATING.md").read_text())
    [script] = (block.text for block in blocks if "is_voting" in block.text)
    script = re.sub(r"(?m)^node=.*", f"node={address}", script)
    script = script.replace("sudo -u cmkms cmkms status testnet-1", status)
    return subprocess.run(["sh", "-c", script], capture_output=True, env=environment(), check=False).returncode == 0


def printing(*chains):
    """Return a command that prints a status with these chains, and ignores the `--json` that follows it."""
    return f"printf %s%.0s {shlex.quote(json.dumps({'chains': chains}))}"


async def test_node_may_be_stopped_only_while_the_other_one_votes(tmp_path, oracle):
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
        for home in cluster.homes.values():  # The check fails on any warning, and these relays show no blocks.
            config = home / "config.toml"
            config.write_text(f"sign_without_proof = true\n{config.read_text()}")
        cluster.start_all()
        await asyncio.to_thread(cluster.wait_ready, READY)
        for node, relay in zip(nodes, relays, strict=True):
            await accepted_by(node, relay)
            await eventually(lambda relay=relay: relay.ready() and len(relay.connected()) == 3, relay.logs, READY)
        for node in nodes:
            await signed(node, vote(1))

        status = shlex.join([*map(str, CMKMS), "status", CHAIN, "--home", str(cluster.homes["node-0"])])

        def report():
            return json.loads(subprocess.check_output([*shlex.split(status), "--json"], env=environment()))

        await eventually(lambda: may_stop(first, status) and may_stop(second, status), report, READY)
        assert not may_stop("tcp://10.0.0.99:9440", status)

        [chain] = report()["chains"]
        only_first_votes = [node | {"is_voting": node["address"] == first} for node in chain["nodes"]]
        assert may_stop(second, printing(chain | {"nodes": only_first_votes}))
        assert not may_stop(first, printing(chain | {"nodes": only_first_votes}))
        assert not may_stop(first, printing(chain | {"warnings": {"spare-node": "a node is hung"}}))

        relays[1].kill_9()
        await signed(nodes[0], vote(2))
        await eventually(lambda: not may_stop(first, status), report, READY)


@pytest.mark.parametrize("status", ["false", printing(), printing({})], ids=["no output", "no chain", "no fields"])
def test_node_may_not_be_stopped_without_a_status(status):
    assert not may_stop("tcp://10.0.0.20:9440", status)
