"""Upgrades, hard forks and restarts of a real Cosmos SDK chain cost no block that the node could have signed."""

import json
import shutil
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import httpx
import pytest

from judge.signer_cluster import CmkmsCluster, HomeSetup
from judge.signer_process import run_cmkms
from tests.chain.chain import READY_SECONDS
from tests.chain.sdk import BLOCKS_SECONDS, CHAIN_ID, SdkChain
from tests.support.binaries import MINID, Unavailable
from tests.support.relay_process import Relay
from tests.support.timeouts import wait_until

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(400)]
PROGRAMS = (MINID,)

FORK = "sdk-2"
_INITIAL_HEIGHT = 20_000_001
"""Beyond the height jump that the old chain's guards would allow."""


class Site:
    """Three replicas that sign for our node, either directly or through a relay on a Unix socket."""

    def __init__(self, directory, ended, *, has_relay, home_setup=HomeSetup.CLUSTER_INIT):
        try:
            self.chain = chain = SdkChain(directory, ended, has_sentry=True)
        except Unavailable as reason:
            pytest.skip(str(reason))
        ours = chain.ours
        self.nodes = chain.nodes
        if has_relay:
            ours.laddr = f"unix://{ended.enter_context(tempfile.TemporaryDirectory())}/privval.sock"
        chain.create_genesis(window=1000)
        ours.use_remote_signer()
        self.address = json.loads(ours.key_file.read_text())["address"]
        self.cluster = ended.enter_context(
            CmkmsCluster(directory / "kms", CHAIN_ID, [ours.laddr], home_setup=home_setup)
        )
        self.cluster.initialize(ours.key_file)
        self.validator_addr = ours.laddr
        if has_relay:
            self.relay = Relay(directory / "relay", ours.laddr, node_rpc=ours.rpc)
            self.relay.initialize(self.cluster.homes, ours.key_file)
            ended.callback(self.relay.kill_9)
            self.relay.start()
            self.validator_addr = self.relay.address
        for config in (home / "config.toml" for home in self.cluster.homes.values()):
            text = config.read_text().replace(ours.laddr, self.validator_addr)
            config.write_text(f'rpc = "{chain.sentry.rpc}"\n{text}')
        self.cluster.start_all()
        self.cluster.wait_ready(READY_SECONDS)

    def run(self, *words, member="node-0"):
        return run_cmkms(*words, "--home", str(self.cluster.homes[member]))

    def wait_for(self, what, condition):
        wait_until(condition, BLOCKS_SECONDS, what, lambda: self.chain.ours.logs() + self.cluster.logs())

    def start_chain(self):
        """Start our nodes, and the other validator once ours has voted. A real chain also waits for its validators."""
        chain = self.chain
        chain.ours.start()
        chain.sentry.start()

        def has_voted():
            with suppress(httpx.TransportError):
                return self.address[:12] in str(chain.sentry.ask("consensus_state")["round_state"]["height_vote_set"])

        self.wait_for("our first vote", has_voted)
        chain.other.start()

    def wait_until_signing(self):
        self.wait_for("the validator signs", lambda: self.chain.is_signing(self.address))

    def wait_for_inclusion(self, states):
        def shown(member):
            status = httpx.get(f"http://{self.cluster.replica(member).http_addr}/status").json()
            return {chain["chain_id"]: chain["inclusion"]["state"] for chain in status["chains"]}

        self.wait_for(f"the states {states}", lambda: all(shown(member) == states for member in self.cluster.members))
        self.run("status", "--check")

    def missed(self, first, blocks=0):
        """Wait for `blocks` more, and return the heights from `first` on that lack our precommit."""
        last = max(first, self.chain.height()) + blocks
        self.wait_for(f"height {last}", lambda: self.chain.height() > last)
        return [height for height in range(first, last + 1) if not self.chain.has_signed(self.address, height)]


@pytest.mark.parametrize(
    ("has_relay", "home_setup"),
    [(True, HomeSetup.SHARES), (False, HomeSetup.CLUSTER_INIT)],
    ids=["relay-shares", "direct"],
)
def test_prepared_hard_fork_is_signed_from_its_first_block_and_can_be_abandoned(tmp_path, ended, has_relay, home_setup):
    site = Site(tmp_path, ended, has_relay=has_relay, home_setup=home_setup)
    site.start_chain()
    site.wait_until_signing()
    first = site.chain.height()
    for member in site.cluster.members:
        site.run("chain", "add", FORK, "--validator-addr", site.validator_addr, member=member)
    site.run("cluster", "activate", FORK, "--never-signed", "--yes")
    site.wait_for_inclusion({CHAIN_ID: "included", FORK: "standby"})
    assert f"is on chain {CHAIN_ID}" not in site.run("doctor")
    assert site.missed(first) == []

    for node in site.nodes:
        node.stop()
    genesis = json.loads(site.chain.other.run("export"))
    for node in site.nodes:
        shutil.copytree(node.home, node.directory / "before")
        node.run("comet", "unsafe-reset-all")
        forked = genesis | {"chain_id": FORK, "initial_height": _INITIAL_HEIGHT}
        (node.home / "config" / "genesis.json").write_text(json.dumps(forked))
        node.configure("", "client.toml", **{"chain-id": FORK})
    site.start_chain()
    assert site.missed(_INITIAL_HEIGHT, 6) == []
    site.wait_for_inclusion({CHAIN_ID: "standby", FORK: "included"})

    for node in site.nodes:
        node.stop()
        shutil.rmtree(node.home)
        (node.directory / "before").rename(node.home)
    site.start_chain()
    assert site.missed(genesis["initial_height"], 6) == []
    site.wait_for_inclusion({CHAIN_ID: "included", FORK: "standby"})


def test_node_that_a_supervisor_restarts_at_the_upgrade_height_keeps_signing(tmp_path, ended):
    """Like Cosmovisor, the test kills the halted node and starts it again at once, without removing its socket."""
    site = Site(tmp_path, ended, has_relay=True)
    halt = 10
    for node in site.nodes:
        node.configure("", "app.toml", **{"halt-height": str(halt)})
    site.start_chain()
    site.wait_for("the halt", lambda: all("halt per configuration" in node.log for node in site.nodes))
    assert Path(site.chain.ours.laddr.removeprefix("unix://")).is_socket()
    for node in site.nodes:
        node.configure("", "app.toml", **{"halt-height": "0"})
        node.close()
    site.start_chain()
    assert site.missed(halt + 1, 6) == []
    site.wait_for_inclusion({CHAIN_ID: "included"})


def test_replica_restored_from_before_a_rotation_never_names_the_retired_key(tmp_path, ended):
    site = Site(tmp_path, ended, has_relay=False)
    cluster = site.cluster
    chain = site.chain
    home = site.cluster.homes["node-2"]
    site.start_chain()
    site.wait_until_signing()
    shutil.copytree(home, tmp_path / "backup", ignore=shutil.ignore_patterns("@control", ".*"))
    new = json.loads(site.run("key", "rotate", "--output=json", "--yes"))
    chain.send("staking", "rotate-cons-pub-key", json.dumps(new["pub_key"]))
    site.address = new["address"]
    site.wait_until_signing()
    chain.grow(13)

    cluster.kill("node-2")
    shutil.rmtree(home)
    (tmp_path / "backup").rename(home)
    chain.ours.stop()
    for member in cluster.others("node-2"):  # The restored replica would be the first to reach the node.
        cluster.pause(member)
    cluster.start("node-2")
    cluster.replica("node-2").wait_healthy(READY_SECONDS)
    chain.grow(2)
    listeners = chain.ours.log.count("Listening for new connection")
    chain.ours.start()
    site.wait_for("the node listens", lambda: chain.ours.log.count("Listening for new connection") > listeners)
    time.sleep(0.6)  # Longer than a replica waits between two dials.
    for member in cluster.others("node-2"):
        cluster.resume(member)
    site.wait_for("our node is up", chain.ours.is_up)
    assert chain.ours.ask("status")["validator_info"]["address"] == new["address"]
    site.wait_until_signing()
    assert site.missed(chain.height(), 12) == []
