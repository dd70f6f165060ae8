"""What replicas report about a real relay: its late copies of requests, and the members that it rejects."""

import asyncio
import json
import sys

import pytest

from cmkms.nodes.relay.late_copies import REPORT_SECONDS
from judge.errors import RemoteSignerError
from tests.support.network.fault_controls import FaultControls
from tests.support.relay_process import behind_relay
from tests.support.replica_processes import READY, eventually, signed, vote


def chain_status(cluster, member):
    replica = cluster.replica(member)
    return json.loads(replica.command("status", "--json", "--home", str(replica.home)))["chains"][0]


def regressions(cluster):
    return sum(chain_status(cluster, member)["refusals"].get("regression", 0) for member in cluster.members)


@pytest.mark.slow
async def test_late_copies_are_not_refusals_but_a_restored_node_is_reported(unborn, node):
    dials = unborn.directory / "dials"
    FaultControls(dials).turn(sync_seconds=0.02)  # The relay sends a slow request to every replica.
    for replica in map(unborn.replica, unborn.members):
        replica.program = sys.executable, "-m", "tests.support.network.fault_controls", str(dials)
    with behind_relay(unborn, node, unborn.members) as relay:
        await asyncio.to_thread(unborn.wait_ready, READY)
        await signed(node, vote(1))
        await asyncio.to_thread(relay.wait_ready, READY)
        for first in range(2, 14, 3):
            late = unborn.others(unborn.leader(), relay.first())[0]
            unborn.pause(late)
            for height in range(first, first + 3):
                await signed(node, vote(height))
            unborn.resume(late)
            await asyncio.sleep(0.3)
        await asyncio.sleep(2 * REPORT_SECONDS)
        assert regressions(unborn) == 0

        with pytest.raises(RemoteSignerError):
            await node.sign_vote(vote(2, block=1))
        await eventually(lambda: regressions(unborn) > 0, unborn.logs)


@pytest.mark.slow
async def test_member_that_the_relay_rejects_is_no_spare(unborn, node):
    with behind_relay(unborn, node, ["node-0"]):
        await asyncio.to_thread(unborn.wait_ready, READY)
        await signed(node, vote(1))
        await eventually(lambda: chain_status(unborn, "node-0")["spare"] == 0, unborn.logs, READY)
        assert [bool(part["node"]) for part in chain_status(unborn, "node-0")["parts"]] == [False, True, True]
