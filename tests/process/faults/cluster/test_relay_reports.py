"""What replicas report about a real relay: its late copies of requests, and the members that it rejects."""

import asyncio
import json
import re
import sys

import httpx
import pytest

from cmkms.nodes.relay.late_copies import REPORT_SECONDS
from judge.errors import RemoteSignerError
from judge.signer_process import run_cmkms
from tests.support.network.fault_controls import FaultControls
from tests.support.relay_process import behind_relay
from tests.support.releases import Build, command_of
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


@pytest.mark.slow
async def test_rejection_by_an_earlier_relay_that_gives_no_reason_still_raises_a_warning(unborn, node):
    def warning_codes():
        pages = (httpx.get(f"http://{unborn.replica(member).http_addr}/metrics").text for member in unborn.members)
        return [re.findall(r'cmkms_warning\{.*code="(re.+)"', page) for page in pages]

    earlier = command_of(Build.WITHOUT_REJECTION_REASONS, unborn.directory)
    with behind_relay(unborn, node, ["node-0", "node-1"], earlier):
        await asyncio.to_thread(unborn.wait_ready, READY)
        await signed(node, vote(1))
        await eventually(lambda: warning_codes() == [[], [], ["reaches-no-node"]], unborn.logs, READY)


@pytest.mark.slow
async def test_earlier_replica_does_not_take_a_rejection_for_a_request(unborn, node):
    unborn.replica("node-2").program = command_of(Build.WITHOUT_REJECTION_REASONS, unborn.directory)
    with behind_relay(unborn, node, ["node-0", "node-1"]):
        await asyncio.to_thread(unborn.wait_ready, READY)
        await signed(node, vote(1))
        await eventually(lambda: chain_status(unborn, "node-0")["parts"][2]["node"], unborn.logs, READY)
        assert chain_status(unborn, "node-2")["connections"][0]["requests"] == 0
        for home in unborn.homes.values():
            await asyncio.to_thread(run_cmkms, "cluster", "wait", "--all", "--home", str(home))
