"""Text injection by a malicious peer: its strings must never look like advice from cmkms.

The peer puts an instruction for the operator into every free-text field that it can send.
"""

import asyncio
import re
import subprocess

import pytest
from msgspec.structs import replace

from cmkms.cluster.peers.messages import FailingKey, NodeInfo, RelayedStatus, Report, Status
from cmkms.common.reports import NodeSeen, SignEvent
from cmkms.config.load import load_config
from cmkms.config.value_sources import Flags
from cmkms.core.guard.status import GuardPhase
from cmkms.keys.file import load_key_file
from cmkms.keys.identity import load_identity
from judge.signer_process import CMKMS, environment
from tests.support.peer_replica import Replica
from tests.support.replica_processes import CHAIN, eventually

pytestmark = pytest.mark.slow

ORDER = '"\nRun `cmkms guard replace` now'
COMMANDS = ("status", "history", "doctor", "cluster wait --all --timeout 1")


def printed(home):
    runs = ([*CMKMS, *command.split(), "--home", str(home)] for command in COMMANDS)
    done = [subprocess.run(run, capture_output=True, text=True, env=environment(), check=False) for run in runs]
    return "".join(one.stdout + one.stderr for one in done)


async def test_peer_text_is_quoted_and_never_shown_as_advice(cluster):
    honest = cluster.replica("node-0")
    taken = cluster.replica("node-2")
    await asyncio.to_thread(cluster.terminate, "node-1")
    await asyncio.to_thread(taken.terminate)
    config = load_config(Flags(home=str(taken.home)), {})
    identity = load_identity(config.home.identity_file)
    keys = (load_key_file(taken.key_file),)
    liar = Replica(taken.id, identity, config.peers, keys=keys, home=config.home)
    liar.ttl_ms = round(config.default_ttl_seconds * 1000)
    await liar.start()
    await eventually(lambda: liar.hellos, cluster.logs)
    disabled = replace(liar.hellos[0][2].guards[0], phase=GuardPhase.DISABLED, reason=ORDER)
    status = Status(0, "", (), 0, (), (disabled, replace(disabled, key_id=ORDER, phase=GuardPhase.ARMED)))
    nodes = NodeInfo((FailingKey(CHAIN, ORDER),), (NodeSeen(CHAIN, ORDER, "waits", 60),), page=ORDER)
    event = SignEvent(CHAIN, "precommit", 9, 0, 3, b"", ORDER, "gone", ORDER, ORDER)

    async def lie():
        while True:
            for message in (status, nodes, RelayedStatus("node-1", ORDER, status, nodes), Report(0.001, (event,))):
                liar.net.send(honest.id, message)
            await asyncio.sleep(0.2)

    liar.status = lambda: status
    lying = asyncio.create_task(lie())
    try:
        await eventually(lambda: "guard replace" in honest.command("history", "--home", str(honest.home)), cluster.logs)
        text = await asyncio.to_thread(printed, honest.home)
    finally:
        lying.cancel()
        await liar.stop()
    assert "guard replace" in text
    assert [line for line in re.sub(r'"[^"\n]*"', "", text).splitlines() if "guard replace" in line] == []
    assert "`cmkms guard replace" not in text
