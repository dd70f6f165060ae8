"""A validator on a real Cosmos SDK chain, and the manual's steps for connecting another node to it."""

import json
import re

import httpx

from cmkms.diagnosis.views.tables import without_node_ids
from judge.signer_cluster import CmkmsCluster, HomeSetup
from tests.chain.chain import READY_SECONDS
from tests.chain.manual import Section, with_addresses, with_validator_addr
from tests.chain.sdk import BLOCKS_SECONDS, CHAIN_ID, SdkNode, connect, create_genesis
from tests.support.binaries import MINID, binary_or_skip
from tests.support.recovery_key import set_recovery_key
from tests.support.relay_process import Relay
from tests.support.timeouts import wait_until

PAGE = Section("OPERATING.md", "Moving the node")


class Move:
    """A voting validator behind a relay, and a `new` node that is in sync but has yet to be connected.

    The `other` validator has `other_stake` times our stake, and serves as the sentry.
    """

    def __init__(self, directory, ended, home_setup, *, other_stake=4, has_extensions=False):
        binary_or_skip(MINID)
        self._ended = ended
        self.other, self.old, self.new = nodes = [SdkNode(directory / name) for name in ("other", "old", "new")]
        for node in nodes:
            ended.callback(node.close)
            node.configure("consensus", timeout_propose="3s")
        connect(nodes)
        create_genesis(
            nodes, {self.other: (other_stake, ()), self.old: (1, ())}, window=1000, has_extensions=has_extensions
        )
        self.old.use_remote_signer()
        self.addresses = {json.loads(self.old.key_file.read_text())["address"]}
        """The addresses of the validator's keys."""
        self.cluster = ended.enter_context(
            CmkmsCluster(directory / "kms", CHAIN_ID, [self.old.laddr], home_setup=home_setup)
        )
        self.cluster.initialize(self.old.key_file)
        self.old_relay = self.install_relay(self.old)
        self.old_address = self.old_relay.address
        self.new_relay = None
        for home in self.cluster.homes.values():
            config = home / "config.toml"
            dialing = with_validator_addr(config.read_text(), f'validator_addr = "{self.old_relay.address}"')
            config.write_text(f'rpc = "{self.other.rpc}"\n{dialing}')
        if home_setup is HomeSetup.SHARES:
            set_recovery_key(self.cluster.homes.values())
        self.cluster.start_all()
        self.cluster.wait_ready(READY_SECONDS)
        for node in nodes:
            node.start()
        self.wait_for_votes()

    def install_relay(self, node):
        relay = Relay(node.directory / "relay", node.laddr, node_rpc=node.rpc)
        self._ended.callback(relay.kill_9)
        return self.start_relay(relay)

    def start_relay(self, relay):
        """Start a relay with a new home, and so with a new ID."""
        relay.initialize(self.cluster.homes, self.old.key_file)
        relay.start()
        wait_until(lambda: "relay is up" in relay.logs(), READY_SECONDS, "the relay starts", relay.logs)
        return relay

    def edit_replicas(self, first):
        """Apply the manual's `validator_addr` line that begins with the `first` ID, and wait for the reload."""
        line = PAGE[f'validator_addr = ["tcp://{first}']
        line = with_addresses(line, OLD_ID=self.old_address, NEW_ID=self.new_relay.address)
        for home in self.cluster.homes.values():
            (home / "config.toml").write_text(with_validator_addr((home / "config.toml").read_text(), line))
        self.wait_for("the replicas reload", lambda: all(self.new_relay.address in text for text in self.statuses()))

    def point_at_relay(self):
        self.new.stop()
        self.new.configure("", priv_validator_laddr=self.new.laddr)
        self.new.start()

    def lose_old_host(self):
        self.old.close()
        self.old_relay.kill_9()

    def status(self, member="node-0"):
        replica = self.cluster.replica(member)
        return replica.command("status", "--home", str(replica.home))

    def statuses(self):
        return [httpx.get(f"http://{self.cluster.replica(one).http_addr}/status").text for one in self.cluster.members]

    def wait_for(self, what, condition):
        wait_until(condition, BLOCKS_SECONDS, what, lambda: self.status() + self.new.logs())

    def missed(self, first):
        """Return the heights from `first` on whose final commits lack our precommit."""

        def voters(height):
            commit = self.other.ask("commit", height=str(height))["signed_header"]["commit"]
            return {signature["validator_address"] for signature in commit["signatures"]}

        return [height for height in range(first, self.other.height()) if self.addresses.isdisjoint(voters(height))]

    def wait_for_votes(self, blocks=3):
        """Wait for that many new blocks in a row with our precommit, and return the first one's height."""
        start = self.other.height() + 1

        def has_voted():
            first = self.other.height() - blocks
            return first >= start and not self.missed(first)

        self.wait_for("blocks with our precommit", has_voted)
        return self.other.height() - blocks

    def check_settled(self):
        """Check that every replica reports a healthy validator with only the new node, and that nothing was slashed."""

        def is_settled(status):
            nodes = re.findall(r"(\S+): (?:not )?served", status)
            return status.startswith("CAN SIGN, and 1 more replica can fail") and nodes == [
                without_node_ids(self.new_relay.address)
            ]

        self.wait_for("a healthy status", lambda: all(is_settled(self.status(one)) for one in self.cluster.members))
        blocks = (self.other.ask("block", height=str(height)) for height in range(1, self.other.height()))
        assert not any(block["block"]["evidence"]["evidence"] for block in blocks)
        assert json.loads(self.new.key_file.read_text())["address"] not in self.addresses
