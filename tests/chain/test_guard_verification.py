"""Blocks missed during guard verification after a restart, reboot, node outage or restore, per `rpc` setting.

The results are in benchmarks/README.md. `check_commits` rejects any block with evidence of a double-sign.
"""

import time

import pytest

from tests.chain.chain import READY_SECONDS, kill_all
from tests.chain.restores import (
    RestoreHarness,
    confirm_after_a_reboot,
    restore_while_the_chain_waits,
    upgrade_halt_with_a_reboot,
)
from tests.support.timeouts import wait_until

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(400)]

_AWAY_SECONDS = 15.0
"""Long enough for the chain to produce several blocks."""


@pytest.mark.exclusive
@pytest.mark.parametrize(("rpc", "most"), [("none", 4), ("own", 5), ("sentry", 4), ("silent", 8)])
def test_few_blocks_are_missed_after_a_restart(make_node, ended, figure, rpc, most):
    """If no endpoint responds, a reboot needs an operator, whose command must work on a moving chain.

    A sentry shows which heights are committed, so the blocks that pass while the node catches up are refused and count.
    """
    world = RestoreHarness(make_node, ended, rpc)
    cluster = world.cluster
    costs = {}
    kill_all(cluster)
    cluster.start_all()
    cluster.wait_ready(READY_SECONDS)
    costs["processes restarted"] = world.missed()
    kill_all(cluster)
    world.forget_notes()
    cluster.start_all()
    if rpc in ("none", "silent"):
        command = world.advised_confirmation() if rpc == "none" else world.unadvised_confirmation()
        assert len(world.absent(3)) == 3
        world.run(*command)
    costs["machines rebooted"] = world.missed()
    world.first.stop()
    time.sleep(_AWAY_SECONDS)
    world.first.start()
    wait_until(lambda: cluster.connected_to(world.first.laddr), READY_SECONDS, "a node is served", cluster.logs)
    wait_until(lambda: world.first.height() >= world.nodes[1].height() - 1, READY_SECONDS, "it is there", cluster.logs)
    costs["the node away"] = world.missed()
    figure(f"rpc {rpc}: " + ", ".join(f"{what}: {missed}" for what, missed in costs.items()) + " missed")
    assert max(costs.values()) <= most, (costs, cluster.logs())


def test_relay_verifies_rebooted_guards_while_the_sentry_is_down(make_node, ended, figure):
    world = RestoreHarness(make_node, ended, "silent", has_relay=True)
    kill_all(world.cluster)
    world.forget_notes()
    time.sleep(_AWAY_SECONDS)
    world.cluster.start_all()
    missed = world.absent(12)
    figure(f"relay, sentry down: {len(missed)} missed after a reboot")
    assert len(missed) <= 6, world.cluster.logs()


@pytest.mark.parametrize(
    ("rpc", "has_relay"),
    [("sentry", False), ("sentry", True), ("silent", False), ("silent", True), ("own", False), ("none", False)],
)
def test_halted_chain_resumes_after_a_reboot_and_a_confirmation(make_node, ended, rpc, has_relay):
    world = RestoreHarness(make_node, ended, rpc, has_relay=has_relay)
    confirm_after_a_reboot(world, may_refuse=rpc != "sentry", is_advised=has_relay or rpc != "silent")


@pytest.mark.parametrize("has_relay", [False, True])
def test_confirmation_in_advance_lets_the_chain_resume_after_an_upgrade_halt(make_node, ended, has_relay):
    upgrade_halt_with_a_reboot(RestoreHarness(make_node, ended, "sentry", has_relay=has_relay))


def test_restore_on_a_halted_chain_causes_no_double_sign(make_node, ended, tmp_path):
    restore_while_the_chain_waits(RestoreHarness(make_node, ended, "sentry"), tmp_path)
