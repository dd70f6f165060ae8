"""The validator that the soak test runs, and the faults that it injects.

It is its chain's only validator, so that every block needs its signatures however fast the chain is. It has three
replicas and two nodes, each behind its own relay. The nodes share no transactions, so they propose different blocks
and compete for the signature. A wiretap in front of each node records every request and response for the oracle.

A node catches up far more slowly than a sole validator can commit, so one that fell behind would never vote again.
The nodes therefore create blocks only for transactions, and receive none while one of them is catching up.

A restart would hide a leak, so one replica and the first relay are never killed. A fourth replica joins and leaves
again, each time as a new host.
"""

import json
import re
import signal
import sys
import threading
import time
from contextlib import suppress
from heapq import merge
from itertools import count
from operator import attrgetter
from pathlib import Path
from tempfile import TemporaryDirectory

import httpx

from judge.oracle import Oracle
from judge.recorder import read_observations
from judge.signer_process import run_cmkms
from tests.chain.chain import NO_ROUND_IS_LOST_BY_CHANCE, READY_SECONDS, kill_all, replicas_for, watermark
from tests.chain.node import Transport, set_value
from tests.support.binaries import COMETBFT_0_38
from tests.support.joining import Joiner, invitation_in
from tests.support.logged_process import Child
from tests.support.relay_process import Relay
from tests.support.tcp_proxy import TcpProxy
from tests.support.timeouts import wait_until

CHAIN = "soak-1"
SURVIVOR = "node-0"
_PAUSE_SECONDS = 2.0
"""Long enough for an election, and for the peers to close their connections."""
_CONSENSUS = NO_ROUND_IS_LOST_BY_CHANCE | {
    "create_empty_blocks": "false",
    "timeout_commit": "0s",
    "peer_query_maj23_sleep_duration": "100ms",  # A node that is behind may need that query to accept a commit.
}
_MAX_LEAD_BLOCKS = 5
"""How far one node goes on without the other, before it waits until they are level."""
_TRANSACTION_SECONDS = 0.02


class NodeHost:
    """A node, its wiretap, its relay, and the proxy through which the replicas reach that relay."""

    def __init__(self, node, ended):
        self.node = node
        config = node.home / "config" / "config.toml"
        set_value(config, "mempool", "broadcast", "false")
        set_value(config, "p2p", "flush_throttle_timeout", "1ms")  # By default, a message may wait for several blocks.
        # Kept outside the node's directory because a Unix socket path is limited to 107 bytes.
        socket = Path(ended.enter_context(TemporaryDirectory(prefix="cmkms-wiretap-"))) / "privval.sock"
        self.recording = node.directory / "recording.jsonl"
        arguments = (f"unix://{socket}", node.laddr, self.recording)
        self.wiretap = Child([sys.executable, "-m", "judge.wiretap", *arguments], node.directory / "wiretap.log")
        self.relay = Relay(node.directory / "relay", f"unix://{socket}", node_rpc=node.rpc)
        self.proxy = TcpProxy(self.relay.address.removeprefix("tcp://"))
        for end in (self.wiretap.kill_9, self.relay.kill_9, self.proxy.close):
            ended.callback(end)

    @property
    def address(self):
        """The proxy's address, with the relay's ID."""
        return re.sub(r"[\d.]+:\d+$", self.proxy.address, self.relay.address)


class SoakedValidator:
    """A running validator. Each fault is a method that returns once the validator has fully recovered."""

    def __init__(self, make_node, ended):
        how = {"transport": Transport.UNIX, "chain_id": CHAIN, "consensus": _CONSENSUS}
        first, second = (make_node(COMETBFT_0_38, name, **how) for name in ("first", "second"))
        second.join(first.genesis(), [first])
        first.join(first.genesis(), [second])
        self.hosts = self.first, self.second = NodeHost(first, ended), NodeHost(second, ended)
        self.cluster = ended.enter_context(replicas_for(first, addresses=[self.first.address], peer_proxies=True))
        for home in self.cluster.homes.values():
            config = home / "config.toml"
            config.write_text(f"rpc = []\n{config.read_text()}")
        for host in self.hosts:
            host.relay.initialize(self.cluster.homes)
            host.wiretap.start()
            host.relay.start()
        self._write_configs(self.hosts)
        self.cluster.start_all()
        self.cluster.wait_ready(READY_SECONDS)
        for host in self.hosts:
            host.node.start()
        self._joiner = None
        """The fourth replica, while there is one."""
        self._joiner_numbers = count(len(self.cluster.members))
        ended.callback(self._stop_joiner)
        self._is_stopping = threading.Event()
        self._sender = threading.Thread(target=self._send_transactions)
        self._sender.start()
        ended.callback(self._stop_transactions)
        self._wait_for_recovery()

    def stop_and_judge(self):
        """Stop every process, and return an oracle that has checked all that the nodes have received."""
        self._stop_transactions()
        kill_all(self.cluster)
        for host in self.hosts:
            host.relay.kill_9()
            assert host.wiretap.wait_after(signal.SIGTERM, READY_SECONDS) == 0, host.wiretap.tail()
            host.node.kill_9()
        oracle = Oracle([CHAIN])
        recordings = [read_observations(host.recording) for host in self.hosts]
        for observation in merge(*recordings, key=attrgetter("answered_at")):
            oracle(observation)
        return oracle

    def logs(self):
        hosts = [log() for host in self.hosts for log in (host.node.logs, host.relay.logs)]
        joiner = self._joiner.service.log_file.read_text() if self._joiner else ""
        return "\n".join([*hosts, self.cluster.logs(), joiner])

    # ----------------------------------------------------------------------------------------------------------- faults

    def kill_leader(self):
        cluster = self.cluster
        while (leader := cluster.wait_leader(READY_SECONDS)) == SURVIVOR:
            self._run("cluster", "handover")
        cluster.kill(leader)
        cluster.start(leader)
        self._wait_for_recovery()

    def kill_second_relay(self):
        self.second.relay.kill_9()
        self.second.relay.start()
        self._wait_for_recovery()

    def kill_first_node(self):
        self.first.node.kill_9()
        self.first.node.start()
        self._wait_for_recovery()

    def pause_each_replica(self):
        for member in self.cluster.members:
            self.cluster.pause(member)
            time.sleep(_PAUSE_SECONDS)
            self.cluster.resume(member)
            self._wait_for_recovery()

    def pause_first_relay(self):
        self.first.relay.process.send_signal(signal.SIGSTOP)
        time.sleep(_PAUSE_SECONDS)
        self.first.relay.process.send_signal(signal.SIGCONT)
        self._wait_for_recovery()

    def reset_peer_connections(self):
        for other in self.cluster.others(SURVIVOR):
            self.cluster.proxies.reset(SURVIVOR, other)
        self._wait_for_recovery()

    def reset_relay_connections(self):
        for host in self.hosts:
            host.proxy.close()
            host.proxy.open()
            self._wait_for_recovery()

    def reload_replicas(self):
        """Remove the second node's relay and RPC endpoint from every replica, and add them again."""
        logs = [self.cluster.replica(member).log_file for member in self.cluster.members]
        for hosts in ([self.first], self.hosts):
            self._reload(logs, "config.toml has changed", self._write_configs, hosts)
        self._wait_for_recovery()

    def reload_first_relay(self):
        """Remove a replica from the relay's list, and add it again."""
        relay = self.first.relay
        homes = self.cluster.homes
        for members in (self.cluster.others(SURVIVOR), self.cluster.members):
            admitted = {member: homes[member] for member in members}
            self._reload([relay.process.log], "reloaded the list of replicas", relay.admit, admitted)
        self._wait_for_recovery()

    def add_replica(self):
        """Set up a new host by invitation, and have the chain advance while the quorum depends on it."""
        invitation = invitation_in(self._run("cluster", "invite"))
        self._joiner = joiner = Joiner(self.cluster.directory, f"node-{next(self._joiner_numbers)}")
        # Because of the proxies, the invitation has an unreachable address for the replica that issued it.
        entry = re.search(rf"{SURVIVOR}=\S+(#\w+)", self._run("identity", "show"))
        joiner.init(invitation, "--peer", f"{SURVIVOR}={self.cluster.replica(SURVIVOR).raft_addr}{entry[1]}")
        joiner.start()
        self._run("cluster", "add", joiner.line, "--yes")
        self._wait_for_recovery()

        follower = self.cluster.others(self.cluster.leader())[-1]
        self.cluster.pause(follower)
        self._wait_for_blocks()
        self.cluster.resume(follower)
        self._wait_for_recovery()

    def remove_replica(self):
        """Remove the fourth replica. That shrinks the majority, so the manual says to stop the nodes first."""
        for host in self.hosts:
            host.node.stop()
        home = self._joiner.operator.home
        run_cmkms("cluster", "remove", self._joiner.name, "--home", str(home), "--yes", "--backed-up")
        self._stop_joiner()
        # No guard has lost a vote, so any height can truthfully be confirmed.
        self._run("chain", "allow-height", CHAIN, str(watermark(self.cluster).height), "--confirm", CHAIN)
        for host in self.hosts:
            host.node.start()
        self._wait_for_recovery()

    # ---------------------------------------------------------------------------------------------------------- helpers

    def _stop_joiner(self):
        if self._joiner is not None:
            self._joiner.service.close()
            self._joiner = None

    def _send_transactions(self):
        nodes = [host.node for host in self.hosts]
        heights = dict.fromkeys(nodes, 0)
        numbers = count()
        is_catching_up = False
        while not self._is_stopping.wait(_TRANSACTION_SECONDS):
            heights = {node: max(height, node.height()) for node, height in heights.items()}
            lead = max(heights.values()) - min(heights.values())
            is_catching_up = lead > 0 if is_catching_up else lead >= _MAX_LEAD_BLOCKS
            if is_catching_up:
                continue
            for node in nodes:
                with suppress(httpx.TransportError):  # The node has been killed.
                    node.ask("broadcast_tx_async", tx=f'"key={next(numbers)}"')

    def _stop_transactions(self):
        self._is_stopping.set()
        self._sender.join()

    def _run(self, *words):
        return self.cluster.replica(SURVIVOR).command(*words, "--home", str(self.cluster.homes[SURVIVOR]))

    def _write_configs(self, hosts):
        settings = {"validator_addr": [host.address for host in hosts], "rpc": [host.node.rpc for host in hosts]}
        for home in self.cluster.homes.values():
            text = (home / "config.toml").read_text()
            for key, value in settings.items():
                text = re.sub(rf"(?m)^{key} = .*$", f"{key} = {json.dumps(value)}", text)
            (home / "config.toml").write_text(text)

    def _reload(self, logs, event, edit, value):
        """Call `edit` with `value`, and wait for the `event` in each log."""
        offsets = {log: log.stat().st_size for log in logs}

        def has_reloaded(log):
            with log.open("rb") as file:  # An hour's log is too large to read again.
                file.seek(offsets[log])
                return event.encode() in file.read()

        edit(value)
        wait_until(lambda: all(map(has_reloaded, logs)), READY_SECONDS, event, self.logs)

    def _wait_for_recovery(self):
        """Wait until every connection is back, every guard is voting, and both nodes have new blocks."""
        size = len(self.cluster.members) + (self._joiner is not None)
        for host in self.hosts:
            host.relay.wait_ready(READY_SECONDS)
            wait_until(lambda relay=host.relay: len(relay.connected()) == size, READY_SECONDS, "replicas", self.logs)
        self.cluster.wait_ready(READY_SECONDS)
        self._run("cluster", "wait", "--all")
        self._wait_for_blocks()

    def _wait_for_blocks(self):
        height = max(host.node.height() for host in self.hosts) + 2
        wait_until(lambda: all(host.node.height() >= height for host in self.hosts), READY_SECONDS, "blocks", self.logs)
