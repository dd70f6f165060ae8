"""The manual's routine procedures, for one of four validators with three replicas and a healthy sentry in `rpc`."""

import json
import re
import shutil
import subprocess
from operator import gt

from judge.guard_files import read_watermark
from judge.signer_process import CMKMS, environment, run_cmkms
from tests.chain.networks import AT_THE_USUAL_PACE, four_validators
from tests.chain.node import Transport
from tests.support.binaries import COMETBFT_0_38
from tests.support.liveness_markers import marker_path
from tests.support.logged_process import Child
from tests.support.ports import free_port
from tests.support.relay_process import Relay
from tests.support.standalone_replica import UP
from tests.support.timeouts import wait_until

CHAIN = "routine-1"
FOUNDERS = ("node-0", "node-1", "node-2")
SECONDS = 120.0
AWAY_SECONDS = 1.6
"""How long the node has no relay in `relay_outage`: longer than one block, and shorter than two."""


class Validator:
    """The four nodes, and the first one's replicas and relay. `program` is the release that they start with."""

    def __init__(self, directory, make_node, ended, *, has_relay, program=CMKMS):
        self._directory = directory
        self._make_node = make_node
        self._ended = ended
        self._program = program
        self._nodes = four_validators(make_node, CHAIN, transport=Transport.UNIX if has_relay else Transport.TCP)
        self.node, self.sentry, *_ = self._nodes
        self.address = self.node.validator_address()
        self._key_file = self.node.key_file
        self._addresses = {name: f"127.0.0.1:{free_port()}" for name in FOUNDERS}
        self._running = {}
        self._rpc = self.sentry.rpc
        self._relay = self._make_relay(self.node) if has_relay else None
        nodes = [f"--replica={name}={address}" for name, address in self._addresses.items()]
        init = ("cluster", "init", *self._settings, *nodes, "--key", self._key_file, "--out", self._home(""))
        subprocess.run([*program, *init], check=True, capture_output=True)
        if self._relay:
            self._start_relay(self._relay)
        for name in FOUNDERS:
            self._start(name, "--never-signed", CHAIN)
        self._wait_for_all("node-0")
        # A replica signs before it has finished starting, but slowly, which must not count against the procedure.
        wait_until(lambda: all(UP in log for log in self.full_logs()), SECONDS, "the replicas are up", self.logs)
        for node in self._nodes:
            node.start()
        self.wait_until_voting()

    def wait_until_voting(self):
        self.sentry.wait_for_height(self.sentry.height() + 2, SECONDS)
        wait_until(self.sentry.everybody_voted, SECONDS, "every validator votes", self.logs)

    def membership_change(self, turn):
        """Replace a host, add a fourth one or remove it again, depending on the turn."""
        member = FOUNDERS[turn // 3 % 3]
        other = FOUNDERS[(turn // 3 + 1) % 3]
        match turn % 3:
            case 0:
                self._discard(member)
                self._add(member, via=other)
            case 1:
                self._add("node-3", via=other)
            case 2:
                run_cmkms("cluster", "remove", "node-3", "--yes", "--home", self._home(other))
                self._discard("node-3")
        self._wait_for_all(other)

    def rolling_restart(self, _turn, *, reboots=False):
        serving = self._shown_nodes()[0]["served_by"]
        for name in sorted(self._running, key=serving.__contains__):
            self._running[name].stop()
            if reboots:
                self._remove_liveness_marker(name)
            self._start(name)
            self._wait_for_all(name)

    def rolling_reboot(self, turn):
        self.rolling_restart(turn, reboots=True)

    def full_reboot(self, _turn):
        """Reboot all hosts at once."""
        for name, replica in self._running.items():
            replica.kill_9()
            self._remove_liveness_marker(name)
        for name in self._addresses:
            self._start(name)

    def upgrade(self, turn):
        """Switch the replicas to this release, and then the relay."""
        self._program = CMKMS
        self.rolling_restart(turn)
        if self._relay:
            self._relay.program = CMKMS
            self.relay_handover(turn)

    def rpc_edit(self, _turn):
        """Replace the sentry on all hosts at once."""
        former = self._rpc
        self._rpc = next(node.rpc for node in self._nodes[2:] if node.rpc != self._rpc)
        self._edit(lambda text: text.replace(former, self._rpc))

    def node_restart(self, _turn):
        self.node.stop()
        self.node.start()

    def node_move(self, _turn):
        """Add a node with its own relay, wait until it is voting, and remove the old one."""
        old = self.node
        old_relay = self._relay
        addresses = [self._validator_addr]
        self.node = self._make_node(
            COMETBFT_0_38, f"moved-{free_port()}", transport=old.transport, chain_id=CHAIN, consensus=AT_THE_USUAL_PACE
        )
        self.node.join(old.genesis(), self._nodes[1:])
        if old_relay:
            self._relay = self._make_relay(self.node)
            self._start_relay(self._relay)
        addresses.append(self._validator_addr)
        self._list_nodes(*addresses)
        self.node.start()
        # A count would not do: a peer's last report may still list the old relay under its address without an ID.
        wait_until(
            lambda: {node["address"] for node in self._shown_nodes() if node["is_voting"]} >= {*addresses},
            SECONDS,
            "both nodes are voting",
            self.logs,
        )
        self._list_nodes(self._validator_addr)
        old.stop()
        if old_relay:
            old_relay.stop()

    def relay_handover(self, _turn):
        """Hand over to a standby and back, as the installer does."""
        for relay in self._relays:
            for _ in range(2):
                relay.hand_over(SECONDS)
            relay.wait_ready(SECONDS)

    def relay_outage(self, _turn):
        self._relay.replace_after(AWAY_SECONDS, SECONDS)
        self._relay.wait_ready(SECONDS)

    def relay_restart(self, _turn):
        self._relay.stop()
        self._relay.start()
        self._relay.wait_ready(SECONDS)

    def status(self, *options):
        return run_cmkms("status", *options, "--home", self._home(next(iter(self._running))))

    def logs(self):
        return "\n".join(replica.tail() for replica in self._running.values())

    def full_logs(self):
        return [replica.log.read_text() for replica in self._running.values()]

    @property
    def _settings(self):
        addresses = [relay.address for relay in self._relays] or [self.node.laddr]
        return "--chain-id", CHAIN, "--rpc", self._rpc, *(f"--validator-addr={address}" for address in addresses)

    @property
    def _relays(self):
        return [self._relay] if self._relay else []

    @property
    def _validator_addr(self):
        return self._relay.address if self._relay else self.node.laddr

    @property
    def _homes(self):
        return {name: self._directory / "homes" / name for name in self._addresses}

    def _home(self, name):
        return str(self._directory / "homes" / name)

    def _start(self, name, *options):
        arguments = (
            "start",
            "--home",
            self._home(name),
            "--http-addr",
            f"127.0.0.1:{free_port()}",
            "--allow-unsafe-disk",
        )
        self._running[name] = Child(
            [*self._program, *arguments, *options], self._directory / f"{name}.log", environment()
        )
        self._ended.callback(self._running[name].kill_9)
        self._running[name].start()

    def _remove_liveness_marker(self, name):
        guard = read_watermark((self._homes[name] / "data" / CHAIN / "guard").read_bytes())
        marker_path(guard).unlink()

    def _make_relay(self, node):
        return Relay(node.directory / "relay", node.laddr, node_rpc=node.rpc, program=self._program)

    def _start_relay(self, relay):
        relay.initialize(self._homes)
        self._ended.callback(relay.kill_9)
        relay.start()
        wait_until(lambda: "relay is up" in relay.logs(), SECONDS, "the relay starts", relay.logs)

    def _list_nodes(self, *addresses):
        self._edit(lambda text: re.sub(r"(?m)^validator_addr = .*$", f"validator_addr = {json.dumps(addresses)}", text))

    def _edit(self, change):
        """Edit every replica's config.toml, and wait until all have applied it."""

        def reloads():
            return [log.count("config.toml has changed") for log in self.full_logs()]

        before = reloads()
        for config in (home / "config.toml" for home in self._homes.values()):
            config.write_text(change(config.read_text()))
        wait_until(lambda: all(map(gt, reloads(), before, strict=True)), SECONDS, "the replicas reload", self.logs)

    def _shown_nodes(self):
        return json.loads(self.status("--output=json"))["chains"][0]["nodes"]

    def _add(self, name, *, via):
        address = self._addresses[name] = f"127.0.0.1:{free_port()}"
        peers = f"--peer={name}={address}", f"--peer={via}={self._addresses[via]}"
        said = run_cmkms(
            "init", "--home", self._home(name), "--id", name, "--raft-addr", address, *self._settings, *peers
        )
        shutil.copy(self._key_file, self._homes[name] / "priv")
        self._start(name)
        run_cmkms("cluster", "add", re.search(r"cmkms cluster add (\S+)", said)[1], "--yes", "--home", self._home(via))

    def _discard(self, name):
        self._running.pop(name).stop()
        del self._addresses[name]
        shutil.rmtree(self._home(name))

    def _wait_for_all(self, name):
        run_cmkms("cluster", "wait", "--all", "--home", self._home(name))
