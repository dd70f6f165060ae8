"""Membership changes under a real node: adding, replacing and removing hosts as in docs/OPERATING.md."""

import os
import re
import shlex
import shutil
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from tests.chain.chain import NO_ROUND_IS_LOST_BY_CHANCE
from tests.chain.manual import blocks, filled
from tests.chain.networks import AT_THE_USUAL_PACE
from tests.chain.node import Transport
from tests.support.binaries import COMETBFT_0_38
from tests.support.logged_process import Child
from tests.support.machines import inside, machines, on, why_none
from tests.support.releases import NOW, PREVIOUS, command_of
from tests.support.timeouts import wait_until, within

pytestmark = [pytest.mark.realnode, pytest.mark.skipif(bool(why_none()), reason=why_none()), pytest.mark.timeout(600)]

INVITE, JOIN, _ADD = blocks("OPERATING.md", "Setting up a new host")
NODE = "10.0.0.20"
PORT = 9440
"""The relay's usual port. Here, the node itself listens on it."""
SENTRIES = ("10.0.0.30", "10.0.0.31")
CHAIN = "testnet-1"
BLOCKS_SECONDS = within(60)


class Hosts:
    """A set of hosts, each with a home directory and one replica."""

    def __init__(self, folder, machines):
        self._folder = folder
        self._machines = machines
        self._running = {}

    def type(self, name, commands):
        """Run shell commands from the manual against a host's home and return their output."""
        commands = commands.replace("/var/lib/cmkms", str(self.home(name))).replace("sudo -u cmkms ", "")
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        done = subprocess.run(
            ["sh", "-ec", commands], cwd=self._folder, env=os.environ | {"PATH": path},
            check=False, capture_output=True, text=True, timeout=within(90),
        )  # fmt: skip
        assert done.returncode == 0, f"{commands}\n{done.stdout}{done.stderr}\n{self.logs()}"
        return done.stdout

    def home(self, name):
        return self._folder / name

    def start(self, name, *flags, program=NOW):
        """Start a host's replica, by default from this checkout."""
        command = (*program, "start", "--home", str(self.home(name)), "--allow-unsafe-disk")
        self._running[name] = Child(inside(self._machines[name], *command, *flags), self._folder / f"{name}.log")
        self._running[name].start()

    def upgrade(self, name):
        """Restart a replica with this checkout and wait until all replicas are ready."""
        self._running[name].stop()
        self.start(name)
        self.type(name, "cmkms cluster wait --all --home /var/lib/cmkms")

    def kill(self, *names):
        for name in self._running.keys() & {*names}:
            self._running[name].kill_9()

    def make(self, name):
        """Set up and start a new host with an invitation from kms-0, and return the line for `cluster add`."""
        invitation = re.search(r"--join (cmkms\w+)", self.type("kms-0", f"{INVITE} --home /var/lib/cmkms"))[1]
        # These hosts have no systemd, so run the command that the installer would.
        join = filled(JOIN.partition("install.sh ")[2], {"INVITATION": invitation})
        address = f"10.0.0.{10 + int(name.rpartition('-')[2])}:9430"
        said = self.type(name, f"cmkms init {join} --id {name} --raft-addr {address} --home /var/lib/cmkms")
        self.start(name)
        return re.search(r"cmkms cluster add (\S+)", said)[1]

    def run(self, name, command):
        return self.type(name, f"cmkms cluster {command} --yes --home /var/lib/cmkms")

    def logs(self):
        return "\n".join(machine.tail() for machine in self._running.values())


@pytest.fixture
def hosts(tmp_path, make_node):
    """A node and five other hosts. The test's thread runs in the node's network namespace."""
    names = [f"kms-{number}" for number in range(5)]
    with machines((NODE, *(f"10.0.0.{10 + number}" for number in range(5)))) as (at, *others), on(at):
        node = make_node(
            COMETBFT_0_38, "chain", transport=Transport.TCP, chain_id=CHAIN, consensus=NO_ROUND_IS_LOST_BY_CHANCE
        )
        node._set("", "priv_validator_laddr", f"tcp://{NODE}:{PORT}")
        there = Hosts(tmp_path, dict(zip(names, others, strict=True)))
        try:
            yield node, there
        finally:
            there.kill(*names)
            node.close()


@pytest.fixture
def sentry(hosts, make_node):
    """One node at both `rpc` addresses. New guards do not sign while it is down or behind."""
    node, _ = hosts
    # At full speed, a chain's only validator outruns its sentry.
    node._set("consensus", "timeout_commit", "1s")
    sentry = make_node(
        COMETBFT_0_38,
        "sentry",
        transport=Transport.TCP,
        chain_id=CHAIN,
        consensus=AT_THE_USUAL_PACE,
        keeps_its_key=True,
    )
    for address in SENTRIES:
        subprocess.run(["ip", "address", "add", f"{address}/24", "dev", "switch"], check=True)
    listeners = [sentry.rpc.replace("http", "tcp"), *(f"tcp://{address}:26657" for address in SENTRIES)]
    sentry._set("rpc", "laddr", ",".join(listeners))
    sentry.join(node.genesis(), [node])
    node.join(node.genesis(), [sentry])
    sentry.start()
    return sentry


def test_chain_advances_through_every_documented_membership_change(hosts, sentry, figure):
    node, there = hosts
    rpc = " ".join(f"--rpc http://{address}:26657" for address in SENTRIES)
    there.type(
        "kms-0",
        f"cmkms init --home /var/lib/cmkms --id kms-0 --peer kms-0=10.0.0.10:9430 --chain-id {CHAIN} "
        f"--validator-addr tcp://{NODE}:{PORT} {rpc} && install -m 600 {node.key_file} /var/lib/cmkms/priv/",
    )
    there.start("kms-0", "--never-signed", CHAIN)
    there.type("kms-0", "cmkms cluster wait --home /var/lib/cmkms")
    node.start()
    sentry.wait_for_height(5, BLOCKS_SECONDS)

    def one_to_three():
        lines = [there.make("kms-1"), there.make("kms-2")]
        there.run("kms-0", f"add {' '.join(lines)}")

    def a_machine_is_lost():
        there.kill("kms-2")
        shutil.rmtree(there.home("kms-2"))
        there.run("kms-0", f"add {there.make('kms-2')}")

    def a_guard_is_lost():
        there.kill("kms-1")
        shutil.rmtree(there.home("kms-1") / "data")
        there.start("kms-1")
        wait_until((there.home("kms-1") / "data" / "@control").exists, BLOCKS_SECONDS, "kms-1 is up", there.logs)
        there.run("kms-1", "renew-guard kms-1")

    def three_to_five():
        there.run("kms-0", f"add {there.make('kms-3')} {there.make('kms-4')}")

    def five_to_three():
        there.run("kms-3", "remove kms-0 kms-2")
        there.kill("kms-0", "kms-2")

    for step in (one_to_three, a_machine_is_lost, a_guard_is_lost, three_to_five, five_to_three):
        pause = longest_pause(node, step)
        figure(f"{step.__name__.replace('_', ' ')}: at most {pause:.2f} s without a block")
    commits = node.check_commits(1, node.height() - 1)
    figure(f"{len(commits)} commits verified, {sum(commit.round > 0 for commit in commits)} of them in a later round")


def test_upgrade_followed_by_host_replacement_costs_no_round(tmp_path, hosts, figure):
    node, there = hosts
    source = tmp_path / "released"
    source.mkdir()
    previous = command_of(PREVIOUS, source)
    first = ("kms-0", "kms-1", "kms-2")
    members = " ".join(f"--replica {name}=10.0.0.{10 + number}:9430" for number, name in enumerate(first))
    there.type(
        "homes",
        f"{shlex.join(previous)} cluster init {members} --chain-id {CHAIN} "
        f"--validator-addr tcp://{NODE}:{PORT} --key {node.key_file} --out homes && mv homes/* .",
    )
    for name in first:
        there.start(name, "--never-signed", CHAIN, program=previous)
    there.type("kms-0", "cmkms cluster wait --all --home /var/lib/cmkms")
    node.start()
    node.wait_for_height(5, BLOCKS_SECONDS)

    def upgrade():
        for name in first:
            there.upgrade(name)

    def a_machine_is_lost():
        there.kill("kms-2")
        shutil.rmtree(there.home("kms-2"))
        there.run("kms-0", f"add {there.make('kms-2')}")

    for step in (upgrade, a_machine_is_lost):
        figure(f"{step.__name__.replace('_', ' ')}: at most {longest_pause(node, step):.2f} s without a block")
    assert "version 2" in there.type("kms-1", "cmkms cluster history --home /var/lib/cmkms")
    commits = node.check_commits(1, node.height() - 1)
    figure(f"{len(commits)} commits verified")
    assert [commit for commit in commits if commit.round > 0] == []


def longest_pause(node, step):
    """Run `step`, wait for a few more blocks, and return the longest gap between two blocks."""
    pauses = []
    done = threading.Event()

    def watch():
        while not done.is_set():
            pauses.append(node.longest_pause_until(node.height() + 5, BLOCKS_SECONDS))

    watching = threading.Thread(target=watch)
    watching.start()
    try:
        step()
    finally:
        done.set()
        watching.join()
    return max(pauses)
