"""What a restart, a reboot, a lost node and a restored machine cost one of four validators, by the node it can ask.

docs/OPERATING.md has the results. `check_commits` rejects a block with evidence, so nothing may be signed twice.
"""

import json
import shutil
import time
from pathlib import Path

import pytest

from judge.guard_files import read_watermark
from tests.patience import wait_until
from tests.realnode.chain import READY_SECONDS, kill_all, replicas_for
from tests.realnode.commits import Flag
from tests.realnode.networks import four_validators

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(400)]

_BLOCKS_SECONDS = 90.0
_AWAY_SECONDS = 15.0
"""Some blocks are made in this time."""
_NOBODY = "http://127.0.0.1:9"


class World:
    """One of four validators signs through three replicas, which poll `rpc`: a name, or a function of the nodes."""

    def __init__(self, make_node, ended, rpc):
        self.nodes = four_validators(make_node, "forgetful-1")
        self.first = self.nodes[0]
        self.cluster = ended.enter_context(replicas_for(self.first))
        addresses = {"none": None, "own": self.nodes[0].rpc, "sentry": self.nodes[1].rpc, "silent": _NOBODY}
        asked = rpc(self.nodes) if callable(rpc) else addresses[rpc]
        for home in self.cluster.homes.values() if asked else ():
            config = home / "config.toml"
            config.write_text(f'rpc = "{asked}"\n{config.read_text()}')
        self.cluster.start_all()
        self.cluster.wait_ready(READY_SECONDS)
        for node in self.nodes:
            node.start()
        wait_until(self.first.everybody_voted, _BLOCKS_SECONDS, "every validator votes", self.cluster.logs)

    def forget_notes(self):
        """The machines were switched off, and have lost their memory."""
        for data in self.cluster.guard_files().values():
            (Path("/dev/shm") / f"cmkms-{read_watermark(data).nonce.hex()}").unlink(missing_ok=True)  # noqa: S108

    def missed(self, blocks=8):
        """Count the blocks without our vote from now on, for which the signer is at fault, once everything runs
        again.
        """
        last = self.nodes[1]
        begin = last.height() + 1
        last.wait_for_height(begin + blocks + 1, _BLOCKS_SECONDS)
        commits = last.check_commits(begin, begin + blocks - 1)
        absent = {
            height
            for height, commit in enumerate(commits, begin)
            if commit.flags[self.first.validator_address()] is Flag.ABSENT
        }
        return len(absent & self._held())

    def _held(self):
        """Return the heights of votes that were not signed at once. A node that has just caught up is late itself."""
        logs = (self.first.directory / "replicas").rglob("cmkms.log")
        events = [json.loads(line) for log in logs for line in log.read_text().splitlines() if line.startswith("{")]
        return {
            event["height"] for event in events if "hrs" in event and (event["event"] != "signed" or event["ms"] > 500)
        }


@pytest.mark.parametrize(("rpc", "most"), [("none", 2), ("own", 2), ("sentry", 2), ("silent", 8)])
def test_few_blocks_are_missed_after_a_restart(make_node, ended, figure, rpc, most):
    """None on an idle machine; with a silent sentry, the blocks of three times the duration of the reboot."""
    world = World(make_node, ended, rpc)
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
def test_a_chain_that_waits_for_this_key_continues(make_node, ended, rpc):
    reboot_while_the_chain_waits(World(make_node, ended, rpc))


def reboot_while_the_chain_waits(world):
    """Another validator is down, and the replicas' machines are rebooted. The chain must continue."""
    world.nodes[3].stop()
    kill_all(world.cluster)
    world.forget_notes()
    time.sleep(5)
    stood = world.nodes[1].height()
    world.cluster.start_all()
    world.nodes[1].wait_for_height(stood + 4, _BLOCKS_SECONDS)


def test_nothing_is_signed_twice_after_a_restore_while_the_chain_waits(make_node, ended, tmp_path):
    restore_while_the_chain_waits(World(make_node, ended, "sentry"), tmp_path)


def restore_while_the_chain_waits(world, tmp_path):
    """The node and all replicas are restored to an older state, and a sentry shows what was signed."""
    cluster, node = world.cluster, world.first
    kill_all(cluster)
    node.stop()
    saved = {path: tmp_path / f"saved-{number}" for number, path in enumerate([*cluster.homes.values(), node.home])}
    for path, copy in saved.items():
        shutil.copytree(path, copy, ignore=shutil.ignore_patterns("@control", "@lock"))
    cluster.start_all()
    node.start()
    world.nodes[1].wait_for_height(world.nodes[1].height() + 4, _BLOCKS_SECONDS)
    world.nodes[3].stop()
    world.nodes[2].stop()
    time.sleep(5)  # The chain has stopped, and this key has voted there.
    kill_all(cluster)
    node.kill_9()
    stood = world.nodes[1].height()
    for path, copy in saved.items():
        shutil.rmtree(path)
        shutil.copytree(copy, path)
    cluster.start_all()
    node.start()
    time.sleep(5)
    world.nodes[2].start()
    world.nodes[3].start()
    world.nodes[1].wait_for_height(stood + 6, _BLOCKS_SECONDS)
    assert world.missed() <= 1, cluster.logs()
    world.nodes[1].check_commits(2, world.nodes[1].height() - 1)
