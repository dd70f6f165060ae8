"""Blocks missed during guard verification after a restart, reboot, node outage or restore, per `rpc` setting.

The results are in benchmarks/README.md. `check_commits` rejects any block with evidence of a double-sign.
"""

import time

import pytest

from tests.realnode.chain import READY_SECONDS, kill_all
from tests.realnode.restores import (
    RestoreHarness,
    reboot_while_the_chain_waits,
    restore_while_the_chain_waits,
)
from tests.support.timeouts import wait_until

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(400)]

_AWAY_SECONDS = 15.0
"""Long enough for the chain to produce several blocks."""


@pytest.mark.parametrize(("rpc", "most"), [("none", 2), ("own", 2), ("sentry", 2), ("silent", 8)])
def test_few_blocks_are_missed_after_a_restart(make_node, ended, figure, rpc, most):
    """An idle machine misses none. With an unresponsive sentry, signing pauses for three times the downtime."""
    world = RestoreHarness(make_node, ended, rpc)
    cluster, costs = world.cluster, {}
    kill_all(cluster)
    cluster.start_all()
    cluster.wait_ready(READY_SECONDS)
    costs["processes restarted"] = world.missed()
    kill_all(cluster)
    world.forget_notes()
    cluster.start_all()
    cluster.wait_ready(READY_SECONDS)
    costs["machines rebooted"] = world.missed()
    world.first.stop()
    time.sleep(_AWAY_SECONDS)
    world.first.start()
    wait_until(lambda: cluster.connected_to(world.first.laddr), READY_SECONDS, "a node is served", cluster.logs)
    wait_until(lambda: world.first.height() >= world.nodes[1].height() - 1, READY_SECONDS, "it is there", cluster.logs)
    costs["the node away"] = world.missed()
    figure(f"rpc {rpc}: " + ", ".join(f"{what}: {missed}" for what, missed in costs.items()) + " missed")
    assert max(costs.values()) <= most, (costs, cluster.logs())


@pytest.mark.parametrize("rpc", ["none", "own", "sentry"])
def test_halted_chain_resumes_after_a_reboot(make_node, ended, rpc):
    reboot_while_the_chain_waits(RestoreHarness(make_node, ended, rpc))


def test_restore_on_a_halted_chain_causes_no_double_sign(make_node, ended, tmp_path):
    restore_while_the_chain_waits(RestoreHarness(make_node, ended, "sentry"), tmp_path)
