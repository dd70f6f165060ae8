"""A validator on a real Cosmos SDK chain whose every dependency can be made to fail, and the faults to inject.

Each fault is a context manager that repairs it on exit.
"""

import asyncio
import signal
import subprocess
import sys
import time
from contextlib import closing, contextmanager

import httpx
import yaml

from judge.chain import block_id
from judge.guard_files import read_watermark
from judge.node import SimulatedNode
from judge.signer_cluster import CmkmsCluster, HomeSetup
from judge.signer_process import environment
from judge.values import MessageType, Time, Vote
from tests.chain.chain import READY_SECONDS
from tests.chain.sdk import BLOCKS_SECONDS, CHAIN_ID
from tests.support.binaries import REFERENCE_SIGNER, binary
from tests.support.liveness_markers import marker_path
from tests.support.logged_process import Child
from tests.support.markdown import repository
from tests.support.network.fault_controls import FAILING, FaultControls
from tests.support.ports import free_port
from tests.support.relay_process import Relay
from tests.support.tcp_proxy import TcpProxy
from tests.support.timeouts import wait_until

WINDOW = 1000
_SIGNING_BLOCKS = 4


class Site:
    """Three replicas for our node, whose links to its only peer and to its sentry's RPC go through proxies."""

    def __init__(
        self, chain, ended, *, home_setup=HomeSetup.CLUSTER_INIT, has_relay=False, has_stray_node=False, has_link=False
    ):
        self.chain = chain
        self.ended = ended
        ours = chain.ours
        other = chain.other
        chain.create_genesis(window=WINDOW)
        ours.use_remote_signer()
        self.p2p = self.proxy(other.p2p)
        self.sentry = self.proxy(other.rpc.removeprefix("http://"))
        ours.configure("p2p", persistent_peers=f"{other.run('comet', 'show-node-id').strip()}@{self.p2p.address}")
        ours.configure("p2p", persistent_peers_max_dial_period="1s")
        other.configure("p2p", persistent_peers="")
        self.relay = Relay(ours.directory / "relay", ours.laddr) if has_relay else None
        self.stray_node = f"tcp://127.0.0.1:{free_port()}"
        """A second address for the replicas to dial, where normally nothing listens."""
        self.link = self.proxy(ours.laddr.removeprefix("tcp://")) if has_link else None
        nodes = [f"tcp://{self.link.address}" if has_link else ours.laddr, *[self.stray_node] * has_stray_node]
        self.cluster = ended.enter_context(CmkmsCluster(ours.directory / "kms", CHAIN_ID, nodes, home_setup=home_setup))
        self.cluster.initialize(ours.key_file)
        if self.relay:
            self.relay.initialize(self.cluster.homes)
            ended.callback(self.relay.kill_9)
        self.dials = {member: self._configure(member) for member in self.cluster.members}
        self.prometheus = self.kms = self._other_signer = None
        self.causes = {}
        """The cause that node-0 last gave for each missed height. A single status lists only the latest runs."""

    def proxy(self, target):
        return self.ended.enter_context(closing(TcpProxy(target)))

    def _configure(self, member):
        replica = self.cluster.replica(member)
        config = replica.home / "config.toml"
        dials = self.chain.ours.directory / f"{member}.dials"
        text = config.read_text().replace(self.chain.ours.laddr, self.relay.address) if self.relay else None
        config.write_text(f'rpc = "http://{self.sentry.address}"\n{text or config.read_text()}')
        replica.program = sys.executable, "-m", "tests.support.network.fault_controls", str(dials)
        return FaultControls(dials)

    def move_key_to(self, kms):
        self.kms = kms
        for member, home in self.cluster.homes.items():
            (home / "config.toml").write_text(f"{(home / 'config.toml').read_text()}\n{kms.table}")
            self.cluster.replica(member).command(
                "key", "move", "--to", "aws-kms:alias/validator", "--backed-up", "--home", str(home)
            )

    def slow_down_other_validator(self):
        """Make each block take longer than `timeout_commit`, as on a real network. Call this before `start`."""
        other = self.chain.other
        other.use_remote_signer()
        other.configure("consensus", timeout_commit="0.7s", timeout_propose="3s")
        link = self.proxy(other.laddr.removeprefix("tcp://"))
        state = other.directory / "state.json"
        link.from_target = 0.35
        state.write_text('{"height": "0", "round": 0, "step": 0}')
        flags = f"-addr=tcp://{link.address}", f"-chain-id={CHAIN_ID}", f"-priv-key={other.key_file}"
        command = [str(binary(REFERENCE_SIGNER)), *flags, f"-priv-state={state}"]
        self._other_signer = Child(command, other.directory / "signer.log")
        self.ended.callback(self._other_signer.kill_9)

    def start(self):
        if self.relay:
            self.relay.start()
        self.cluster.start_all()
        self.cluster.wait_ready(READY_SECONDS)
        self._start_prometheus()
        self.chain.start()
        if self._other_signer:  # It gives up dialing after a second.
            self.wait_for("the other node listens", lambda: "SignerListener" in self.chain.other.logs())
            self._other_signer.start()
        self.wait_until_healthy()

    def _start_prometheus(self):
        directory = self.chain.ours.directory
        address = f"127.0.0.1:{free_port()}"
        targets = [self.cluster.replica(member).http_addr for member in self.cluster.members]
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "scrape_configs": [{"job_name": "cmkms", "static_configs": [{"targets": targets}]}],
            "rule_files": [str(repository() / "configs" / "alerts.yaml")],
        }
        (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
        flags = f"--config.file={directory}/prometheus.yml", f"--storage.tsdb.path={directory}/tsdb"
        server = Child(["prometheus", *flags, f"--web.listen-address={address}"], directory / "prometheus.log")
        self.ended.callback(server.kill_9)
        server.start()
        self.prometheus = f"http://{address}"

    def query(self, expression):
        """Return the labels and value of each series in Prometheus that matches."""
        found = httpx.get(f"{self.prometheus}/api/v1/query", params={"query": expression}).json()["data"]["result"]
        return [(series["metric"], float(series["value"][1])) for series in found]

    def run(self, *words, member="node-0"):
        command = [sys.executable, "-m", "cmkms", *words, "--home", self.cluster.homes[member]]
        return subprocess.run(command, capture_output=True, text=True, env=environment(), check=False)

    def get(self, path, member="node-0"):
        return httpx.get(f"http://{self.cluster.replica(member).http_addr}{path}", timeout=30)

    def status(self, member="node-0"):
        (chain,) = self.get("/status", member).json()["chains"]
        if member == "node-0" and chain["misses"]:
            shown = {height: run["cause"] for run in chain["misses"] for height in range(run["first"], run["last"] + 1)}
            self.causes = {height: cause for height, cause in self.causes.items() if height < min(shown)} | shown
        return chain

    def wait_for(self, what, condition):
        wait_until(condition, BLOCKS_SECONDS, what, lambda: self.run("status").stdout + self.run("history").stdout)

    def missed(self, first):
        """Return the heights from `first` on whose final commits lack our precommit, according to the chain."""
        address = self.status()["address"]
        return [height for height in range(first, self.chain.height()) if not self.chain.has_signed(address, height)]

    def wait_until_healthy(self):
        def is_healthy():
            first = self.chain.height() - _SIGNING_BLOCKS
            return first > 1 and not self.missed(first) and not self.status()["missing"] and self.status()["can_sign"]

        self.wait_for("several signed blocks and a healthy status", is_healthy)


@contextmanager
def node_frozen(site):
    site.chain.ours.send_signal(signal.SIGSTOP)
    yield
    site.chain.ours.send_signal(signal.SIGCONT)


@contextmanager
def node_without_peers(site):
    site.p2p.close()
    yield
    site.p2p.open()


@contextmanager
def node_gets_blocks_late(site):
    site.p2p.from_target = 1.6
    yield
    site.p2p.from_target = 0.0


@contextmanager
def votes_leave_late(site):
    site.p2p.to_target = 1.25
    yield
    site.p2p.to_target = 0.0


@contextmanager
def link_slow(site):
    site.link.to_target = site.link.from_target = 0.5
    yield
    site.link.to_target = site.link.from_target = 0.0


@contextmanager
def node_killed(site):
    site.chain.ours.close()
    yield
    site.chain.ours.start()


@contextmanager
def relay_killed(site):
    site.relay.kill_9()
    yield
    site.relay.start()


@contextmanager
def majority_killed(site):
    for member in (victims := site.cluster.others("node-0")):
        site.cluster.kill(member)
    yield
    for member in victims:
        site.cluster.start(member)


@contextmanager
def rebooted_without_sentry(site):
    site.sentry.close()
    for member in site.cluster.members:
        site.cluster.kill(member)
    for data in site.cluster.guard_files().values():
        marker_path(read_watermark(data)).unlink()
    site.cluster.start_all()
    for member in site.cluster.members:
        site.cluster.replica(member).wait_healthy(READY_SECONDS)
    yield
    site.sentry.open()


@contextmanager
def key_store_down(site):
    site.kms.fault = lambda _operation, _arguments: "KMSInternalException"
    yield
    site.kms.recover()


@contextmanager
def key_store_slow(site):
    site.kms.fault = lambda _operation, _arguments: time.sleep(0.9)
    yield
    site.kms.recover()


@contextmanager
def disks_slow(site):
    for dials in site.dials.values():
        dials.turn(sync_seconds=0.8)
    yield
    for dials in site.dials.values():
        dials.turn()


@contextmanager
def disks_fail(site):
    """Two disks fail, which disables their guards for good."""
    for member in site.cluster.others("node-0"):
        site.dials[member].turn(sync_seconds=FAILING)
    yield


@contextmanager
def stray_node_votes_ahead(site):
    """A second node, on a fork with the same chain ID, gets a vote signed at a height that is still to come."""

    async def vote(height, voter):
        async with SimulatedNode(site.stray_node, CHAIN_ID) as node:
            await node.boot()
            await node.sign_vote(Vote(MessageType.PREVOTE, height, 0, block_id(height, 0), Time.now(), voter))

    asyncio.run(vote(site.chain.height() + 14, bytes.fromhex(site.status()["address"])))
    yield
