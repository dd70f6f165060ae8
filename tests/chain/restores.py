"""Scenarios that reboot or restore the replicas while a real chain is halted and waiting for their vote."""

import json
import re
import shutil
import time
from contextlib import suppress

from judge.signer_process import SignerProcessError, run_cmkms
from tests.chain.chain import READY_SECONDS, kill_all, replicas_for
from tests.chain.commits import Flag
from tests.chain.networks import four_validators
from tests.chain.node import REFUSAL
from tests.support.liveness_markers import forget_markers
from tests.support.relay_process import Relay
from tests.support.screens import unwrapped
from tests.support.timeouts import wait_until

_BLOCKS_SECONDS = 90.0

_NOBODY = "http://127.0.0.1:9"
_CONNECTED = "SignerListener: Connected"


def set_rpc(cluster, url):
    for home in cluster.homes.values():
        config = home / "config.toml"
        config.write_text(f'rpc = "{url}"\n{config.read_text()}')


def run_on(cluster, *words):
    """Run a command on the first replica."""
    return run_cmkms(*words, "--home", str(next(iter(cluster.homes.values()))))


class RestoreHarness:
    """Four validators, one of which signs through three replicas.

    `rpc` selects the endpoint that the replicas poll, either by name or as a function of the nodes.
    """

    def __init__(self, make_node, ended, rpc, *, has_relay=False):
        self.nodes = four_validators(make_node, "forgetful-1")
        self.first = self.nodes[0]
        relay = Relay(self.first.directory / "relay", self.first.laddr, node_rpc=self.first.rpc) if has_relay else None
        self.cluster = ended.enter_context(replicas_for(self.first, addresses=[relay.address] if relay else ()))
        if relay:
            relay.initialize(self.cluster.homes)
            ended.callback(relay.kill_9)
            relay.start()
            # A node exits unless its signer connects within 3 s.
            wait_until(lambda: "relay is up" in relay.logs(), READY_SECONDS, "the relay is up", relay.logs)
        addresses = {"none": None, "own": self.nodes[0].rpc, "sentry": self.nodes[1].rpc, "silent": _NOBODY}
        asked = rpc(self.nodes) if callable(rpc) else addresses[rpc]
        if asked:
            set_rpc(self.cluster, asked)
        self.cluster.start_all()
        self.cluster.wait_ready(READY_SECONDS)
        for node in self.nodes:
            node.start()
        wait_until(self.first.everybody_voted, _BLOCKS_SECONDS, "every validator votes", self.cluster.logs)

    def forget_notes(self):
        forget_markers(self.cluster)

    def missed(self, blocks=8):
        """Count how many of the next `blocks` blocks miss our vote through the signer's fault."""
        return len(self.absent(blocks) & self._held())

    def absent(self, blocks):
        """Return the heights among the next `blocks` blocks that miss our vote for any reason."""
        last = self.nodes[1]
        begin = last.height() + 1
        last.wait_for_height(begin + blocks + 1, _BLOCKS_SECONDS)
        commits = last.check_commits(begin, begin + blocks - 1)
        return {
            height
            for height, commit in enumerate(commits, begin)
            if commit.flags[self.first.validator_address()] is Flag.ABSENT
        }

    def run(self, *words):
        return run_on(self.cluster, *words)

    def unadvised_confirmation(self):
        """Return the command for the current height, which the status must not suggest while no endpoint responds."""

        def is_waiting():
            with suppress(SignerProcessError):  # The replica may still be starting.
                status = unwrapped(self.run("status"))
                assert "allow-height" not in status
                return "too few guards" in status
            return False

        wait_until(is_waiting, _BLOCKS_SECONDS, "the guards wait for proof", self.cluster.logs)
        chain = self.first.genesis()["chain_id"]
        return "chain", "allow-height", chain, str(self.nodes[1].height() + 1), "--confirm", chain

    def advised_confirmation(self, after="too few guards"):
        """Wait until the status says that the guards need proof, and return the command that it gives."""

        found = []

        def has_advice():
            with suppress(SignerProcessError):  # The replica may still be starting.
                found.extend(
                    re.findall(
                        rf"(?s){after}.*What to do.*`cmkms (chain allow-height (\S+) \d+)",
                        unwrapped(self.run("status")),
                    )
                )
            return found

        wait_until(has_advice, _BLOCKS_SECONDS, "the status asks for a confirmation", self.cluster.logs)
        command, chain = found[0]
        return *command.split(), "--confirm", chain

    def _held(self):
        """Return the heights that were not signed promptly. A node that is catching up can be late on its own."""
        logs = (self.first.directory / "replicas").rglob("cmkms.log")
        events = [json.loads(line) for log in logs for line in log.read_text().splitlines() if line.startswith("{")]
        return {
            event["height"] for event in events if "hrs" in event and (event["event"] != "signed" or event["ms"] > 500)
        }


def reboot_while_the_chain_waits(world):
    """Reboot the replicas' hosts while another validator is down, and return the height of the halted chain."""
    world.nodes[3].stop()
    kill_all(world.cluster)
    world.forget_notes()
    time.sleep(5)
    stood = world.nodes[1].height()
    world.cluster.start_all()
    return stood


def confirm_after_a_reboot(world, *, may_refuse=False, is_advised=True):
    """Check that a halted chain resumes after a reboot, but only once the operator has followed the status.

    The guards hold the vote while a sentry shows the halt. Otherwise they refuse it, and the node must be restarted.
    """
    node, sentry, *_ = world.nodes

    def logged(text):
        return node.log.read_text().count(text)

    def is_refused_before(condition, what):
        wait_until(lambda: condition() or logged(REFUSAL) > refusals, _BLOCKS_SECONDS, what, world.cluster.logs)
        return not condition()

    refusals = logged(REFUSAL)
    stood = reboot_while_the_chain_waits(world)
    command = world.advised_confirmation() if is_advised else world.unadvised_confirmation()
    # The node reconnects every 5 s to repeat a held request. That voids a confirmation, so confirm just afterward.
    connections = logged(_CONNECTED) + 2
    is_refused = is_refused_before(lambda: logged(_CONNECTED) >= connections, "the node retries twice")
    assert sentry.height() == stood
    if not is_refused:
        time.sleep(1)  # The other replicas learn of the reconnection up to a heartbeat later.
        world.run(*command)
        is_refused = is_refused_before(lambda: sentry.height() > stood, "the chain resumes")
    if is_refused:
        assert may_refuse, world.cluster.logs()
        time.sleep(6)  # Long enough for the node to request its next vote, which must not be signed either.
        assert sentry.height() == stood
        node.stop()
        world.run(*command)
        node.start()
    sentry.wait_for_height(stood + 4, _BLOCKS_SECONDS)


def upgrade_halt_with_a_reboot(world):
    """Halt every validator, reboot the replicas' hosts, and follow the status before the node is started again."""
    for node in world.nodes:
        node.stop()
    kill_all(world.cluster)
    world.forget_notes()
    world.cluster.start_all()
    sentry = world.nodes[1]
    for node in world.nodes[1:3]:  # The chain needs our vote to resume.
        node.start()
    wait_until(sentry.height, READY_SECONDS, "the sentry is back", sentry.logs)
    assert "Start the node now" in world.run(*world.advised_confirmation("the next vote will not be signed"))
    stood = sentry.height()
    world.first.start()
    sentry.wait_for_height(stood + 4, _BLOCKS_SECONDS)
    commits = sentry.check_commits(stood + 2, stood + 3)
    assert Flag.ABSENT not in {commit.flags[world.first.validator_address()] for commit in commits}


def restore_while_the_chain_waits(world, tmp_path):
    """Restore the node and all replicas from an old backup, and check that the sentry prevents a double-sign."""
    cluster = world.cluster
    node = world.first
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
    time.sleep(5)  # Let the chain halt at a height where this key has voted.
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
