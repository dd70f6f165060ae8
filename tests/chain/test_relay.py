"""The relay with real nodes: blocks missed during faults, and moving a live cluster to a relay and back.

Three replicas sign for one of four validators. The chain advances without it, so a late precommit is a missed block.
"""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.chain.chain import READY_SECONDS, Chain, replicas_for
from tests.chain.commits import Flag
from tests.chain.networks import four_validators
from tests.chain.node import Transport
from tests.support.binaries import COMETBFT_0_38, COMETBFT_0_40
from tests.support.network.namespaces import why_not
from tests.support.relay_process import Relay
from tests.support.timeouts import wait_until

PROGRAMS = (COMETBFT_0_38, COMETBFT_0_40)
pytestmark = pytest.mark.realnode

REPOSITORY = Path(__file__).parents[2]

_BLOCKS_SECONDS = 90.0

CASES = (
    "leader-cut-off-at-node",
    "leader-frozen-at-node",
    "leader-killed-at-node",
    "leader-cut-from-replicas-at-node",
    "relay-killed",
)
"""The most common of the faults in `python -m tests.chain.outages`."""


@pytest.mark.exclusive  # The killed relay must start again within a block, which it cannot on an overloaded host.
@pytest.mark.timeout(900)
def test_host_failure_costs_no_block_with_relay(figure):
    if lacking := why_not(sys.executable):
        pytest.skip(lacking)
    words = [word for case in CASES for word in ("--case", case)]
    command = [sys.executable, "-m", "tests.chain.outages", "--only", "with", *words]
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    for line in done.stdout.splitlines():
        figure(line)
    relayed = re.findall(r"with the relay +missed \[(\d+)\]", done.stdout)
    assert relayed == ["0"] * len(CASES), done.stdout


@pytest.mark.timeout(900)
def test_live_cluster_moves_to_relay_and_back_without_missing_a_block(make_node, ended, tmp_path, figure):
    nodes = four_validators(make_node, "relayed-1")
    node = nodes[0]
    cluster = ended.enter_context(replicas_for(node))
    relay = Relay(tmp_path / "relay", node.laddr)
    relay.initialize(cluster.homes)
    ended.callback(relay.kill_9)
    cluster.start_all()
    cluster.wait_ready(READY_SECONDS)
    for each in nodes:
        each.start()
    wait_until(node.everybody_voted, _BLOCKS_SECONDS, "every validator votes", cluster.logs)
    begun = node.height()

    def move(member, address):
        """Point a replica at another address, following docs/OPERATING.md."""
        replica = cluster.replica(member)
        config = replica.home / "config.toml"
        text, count = re.subn(r"(?m)^validator_addr = .*$", f'validator_addr = "{address}"', config.read_text())
        assert count == 1
        config.write_text(text)
        cluster.terminate(member)
        cluster.start(member)
        replica.command("cluster", "wait", "--all", "--home", str(replica.home))

    def in_order():
        """Return the replicas, with the one that serves the node last."""
        serving = cluster.connected_to(node.laddr)
        return [*cluster.others(serving), serving]

    relay.start()
    for member in in_order():
        move(member, relay.address)
    relay.wait_ready(READY_SECONDS)
    moved = node.height()
    node.wait_for_height(moved + 5, _BLOCKS_SECONDS)

    first, second, third = cluster.members
    move(first, node.laddr)
    move(second, node.laddr)
    relay.stop()
    move(third, node.laddr)
    back = node.height()
    node.wait_for_height(back + 5, _BLOCKS_SECONDS)

    ours = node.validator_address()
    commits = node.check_commits(begun, node.height() - 1)
    missed = [commit.height for commit in commits if commit.flags[ours] is not Flag.COMMIT]
    figure(f"{len(commits)} blocks, moved to the relay by {moved} and back by {back}; missed {missed}")
    assert not missed, f"{relay.logs()}\n{cluster.logs()}"


def test_noise_node_accepts_relay_by_its_peer_id(make_node, ended, tmp_path, figure):
    node = make_node(COMETBFT_0_40, "node", transport=Transport.NOISE, chain_id="noise-1")
    relay = Relay(tmp_path / "relay", node.laddr)
    cluster = ended.enter_context(replicas_for(node, addresses=[relay.address]))
    relay.initialize(cluster.homes)
    ended.callback(relay.kill_9)
    node.admit(relay.noise_id)
    relay.start()
    chain = Chain(node, cluster)
    chain.start()
    chain.grow(10)
    relay.wait_ready(READY_SECONDS)
    cluster.kill(relay.first())
    pause = chain.grow(10)
    figure(f"{chain.check()}; longest pause {pause:.2f} s")
