"""Routine work on a busy host needs no operator, and a guard refuses a height only if a sentry objects to it.

Three replicas sign for one of four validators, with blocks of about a second and a healthy sentry in `rpc`. The chain
advances without this validator, so every pause leaves its node behind. Two busy processes compete for the CPU.

How many blocks a pause costs depends on the host, so that is only reported.
"""

import re
import shutil
import subprocess
import sys
from contextlib import ExitStack

import pytest

from judge.signer_process import CMKMS, environment, run_cmkms
from tests.realnode.commits import Flag
from tests.realnode.networks import four_validators
from tests.realnode.node import REFUSAL
from tests.support.logged_process import Child
from tests.support.ports import free_port
from tests.support.relay_process import Relay
from tests.support.timeouts import wait_until

# Other tests would add to the load.
pytestmark = [pytest.mark.realnode, pytest.mark.exclusive, pytest.mark.timeout(3600)]

CHAIN = "routine-1"
FOUNDERS = ("node-0", "node-1", "node-2")
SECONDS = 120.0
BUSY_PROCESSES = 2
AWAY_SECONDS = 1.6
"""How long the node has no relay in `relay_outage`: longer than one block, and shorter than two."""


class Validator:
    """One validator's replicas and relay, with the procedures from docs/OPERATING.md."""

    def __init__(self, directory, node, sentry, ended, *, has_relay):
        self._directory, self._node, self._sentry, self._ended = directory, node, sentry, ended
        self._relay = Relay(directory / "relay", node.laddr, node_rpc=node.rpc) if has_relay else None
        self._addresses = {name: f"127.0.0.1:{free_port()}" for name in FOUNDERS}
        self._running = {}
        nodes = [f"--node={name}={address}" for name, address in self._addresses.items()]
        run_cmkms("cluster", "init", *self._settings, *nodes, "--key", str(node.key_file), "--out", self._home(""))
        if self._relay:
            self._relay.initialise(self._homes)
            ended.callback(self._relay.kill_9)
            self._relay.start()
        for name in FOUNDERS:
            self._start(name, "--never-signed", CHAIN)
        self._wait_for_all("node-0")

    def membership_change(self, turn):
        """Replace a host, add a fourth one or remove it again, depending on the turn."""
        member, other = FOUNDERS[turn // 3 % 3], FOUNDERS[(turn // 3 + 1) % 3]
        match turn % 3:
            case 0:
                self._discard(member)
                self._add(member, via=other)
            case 1:
                self._add("node-3", via=other)
            case 2:
                run_cmkms("cluster", "remove", "node-3", "--yes", "--home", self._home(other))
                self._discard("node-3")
        if self._relay:
            self._relay.admit(self._homes)
            self.relay_handover(turn)
        self._wait_for_all(other)

    def rolling_restart(self, _turn):
        for name, replica in self._running.items():
            replica.stop()
            self._start(name)
            self._wait_for_all(name)

    def relay_handover(self, _turn):
        """Hand over to a standby and back, as the installer does."""
        for _ in range(2):
            self._relay.hand_over(SECONDS)
        self._relay.wait_ready(SECONDS)

    def relay_outage(self, _turn):
        self._relay.replace_after(AWAY_SECONDS, SECONDS)
        self._relay.wait_ready(SECONDS)

    def relay_restart(self, _turn):
        self._relay.stop()
        self._relay.start()
        self._relay.wait_ready(SECONDS)

    def logs(self):
        return "\n".join(replica.tail() for replica in self._running.values())

    @property
    def _settings(self):
        address = self._relay.address if self._relay else self._node.laddr
        return "--chain-id", CHAIN, "--validator-addr", address, "--rpc", self._sentry.rpc

    @property
    def _homes(self):
        return {name: self._directory / "homes" / name for name in self._addresses}

    def _home(self, name):
        return str(self._directory / "homes" / name)

    def _start(self, name, *options):
        arguments = ("start", "--home", self._home(name), "--http-addr", f"127.0.0.1:{free_port()}", "--allow-unsafe")
        self._running[name] = Child([*CMKMS, *arguments, *options], self._directory / f"{name}.log", environment())
        self._ended.callback(self._running[name].kill_9)
        self._running[name].start()

    def _add(self, name, *, via):
        address = self._addresses[name] = f"127.0.0.1:{free_port()}"
        peers = f"--peer={name}={address}", f"--peer={via}={self._addresses[via]}"
        said = run_cmkms(
            "init", "--home", self._home(name), "--id", name, "--raft-addr", address, *self._settings, *peers
        )
        shutil.copy(self._node.key_file, self._homes[name] / "priv")
        self._start(name)
        run_cmkms("cluster", "add", re.search(r"cmkms cluster add (\S+)", said)[1], "--yes", "--home", self._home(via))

    def _discard(self, name):
        self._running.pop(name).stop()
        del self._addresses[name]
        shutil.rmtree(self._home(name))

    def _wait_for_all(self, name):
        run_cmkms("cluster", "wait", "--all", "--home", self._home(name))


def keep_busy(stack):
    """Run processes that each use a whole core until `stack` is closed."""
    for _ in range(BUSY_PROCESSES):
        process = stack.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"]))
        stack.callback(process.kill)


PROCEDURES = {
    "membership-relay": (Validator.membership_change, True),
    "membership-direct": (Validator.membership_change, False),
    "rolling-relay": (Validator.rolling_restart, True),
    "rolling-direct": (Validator.rolling_restart, False),
    "relay-handover": (Validator.relay_handover, True),
    "relay-outage": (Validator.relay_outage, True),
    "relay-restart": (Validator.relay_restart, True),
}


@pytest.mark.parametrize(
    ("procedure", "has_relay", "times"),
    [
        pytest.param(*PROCEDURES["relay-outage"], 3, id="relay-outage-3x"),
        *(pytest.param(*case, 20, id=f"{name}-20x", marks=pytest.mark.proof) for name, case in PROCEDURES.items()),
    ],
)
def test_signing_resumes_and_only_objections_cost_votes(
    make_node, ended, tmp_path, figure, procedure, has_relay, times
):
    own, sentry, *_ = nodes = four_validators(make_node, CHAIN)
    validator = Validator(tmp_path, own, sentry, ended, has_relay=has_relay)
    for node in nodes:
        node.start()

    def wait_until_voting():
        sentry.wait_for_height(sentry.height() + 2, SECONDS)
        wait_until(sentry.everybody_voted, SECONDS, "every validator votes", validator.logs)

    wait_until_voting()
    first, logged = sentry.height(), len(own.log.read_text())
    with ExitStack() as load:
        keep_busy(load)
        for turn in range(times):
            procedure(validator, turn)
            wait_until_voting()

    refusals = [line for line in own.log.read_text()[logged:].splitlines() if REFUSAL in line]
    commits = sentry.check_commits(first, sentry.height() - 1)
    signed = sum(commit.flags[own.validator_address()] is Flag.COMMIT for commit in commits)
    figure(f"{len(refusals)} requests refused; {signed} of {len(commits)} blocks have this validator's precommit")
    lines = [line for log in tmp_path.glob("node-*.log") for line in log.read_text().splitlines() if "rule" in line]
    skips = [line for line in lines if "the unverified guard skips a height" in line]
    assert len(skips) < len(lines), "no verification was logged"
    assert all(re.search("already-(committed|voted)", line) for line in skips), "\n".join(skips)
    assert all("is skipped" in line for line in refusals), "\n".join(refusals)
