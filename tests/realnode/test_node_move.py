"""A validator on a real Cosmos SDK chain moves to another node, or replaces a lost one, as OPERATING describes.

`ansible/test_manual.py` runs the same procedures with the installer and systemd.
"""

import json
import re
import shutil

import httpx
import pytest

from cmkms.monitoring.tables import without_node_ids
from judge.signer_cluster import CmkmsCluster, HomesBy
from tests.realnode.chain import READY_SECONDS
from tests.realnode.manual import Section, with_addresses, with_validator_addr
from tests.realnode.sdk import BLOCKS_SECONDS, CHAIN_ID, SdkNode, connect, create_genesis
from tests.support.binaries import MINID, binary_or_skip
from tests.support.relay_process import Relay
from tests.support.timeouts import wait_until

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(400)]
PROGRAMS = (MINID,)

PAGE = Section("OPERATING.md", "Moving the node")
EITHER_KEY = pytest.mark.parametrize("homes_by", [HomesBy.CLUSTER_INIT, HomesBy.SHARES], ids=["whole key", "shares"])


class Move:
    """A voting validator behind a relay, and a `new` node that is in sync but has yet to be connected.

    The `other` validator has `other_stake` times our stake, and serves as the sentry.
    """

    def __init__(self, directory, ended, homes_by, *, other_stake=4):
        binary_or_skip(MINID)
        self._ended = ended
        self.other, self.old, self.new = nodes = [SdkNode(directory / name) for name in ("other", "old", "new")]
        for node in nodes:
            ended.callback(node.close)
            node.configure("consensus", timeout_propose="3s")
        connect(nodes)
        create_genesis(nodes, {self.other: (other_stake, ()), self.old: (1, ())}, window=1000)
        self.old.use_remote_signer()
        self._address = json.loads(self.old.key_file.read_text())["address"]
        self.cluster = ended.enter_context(
            CmkmsCluster(directory / "kms", CHAIN_ID, [self.old.laddr], homes_by=homes_by)
        )
        self.cluster.initialise(self.old.key_file)
        self.old_relay = self.install_relay(self.old)
        self.old_address, self.new_relay = self.old_relay.address, None
        for home in self.cluster.homes.values():
            config = home / "config.toml"
            dialing = with_validator_addr(config.read_text(), f'validator_addr = "{self.old_relay.address}"')
            config.write_text(f'rpc = "{self.other.rpc}"\n{dialing}')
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
        relay.initialise(self.cluster.homes, self.old.key_file)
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

        return [height for height in range(first, self.other.height()) if self._address not in voters(height)]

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
        assert self._address not in self.new.key_file.read_text()


@EITHER_KEY
def test_planned_move_misses_no_block(tmp_path, ended, homes_by, figure):
    move = Move(tmp_path, ended, homes_by)
    first = move.wait_for_votes(1)
    move.new_relay = move.install_relay(move.new)
    move.edit_replicas("OLD_ID")
    assert f"only {without_node_ids(move.old_address)} is voting, so keep it running" in move.status()

    move.point_at_relay()
    move.wait_for("the status shows both nodes voting", lambda: PAGE["2 nodes are voting,"] in move.status())
    move.old.stop()
    move.old_relay.stop()
    move.edit_replicas("NEW_ID")
    move.wait_for_votes(5)
    move.check_settled()
    assert move.missed(first) == []
    figure(f"0 of {move.other.height() - first} blocks missed")


@EITHER_KEY
def test_new_node_replaces_a_lost_one_that_later_returns(tmp_path, ended, homes_by, figure):
    move = Move(tmp_path, ended, homes_by)
    move.new.stop()  # It has to catch up after it is connected.
    move.lose_old_host()
    move.wait_for("the status shows the outage", lambda: move.status().startswith("MISSING BLOCKS"))

    move.new_relay = move.install_relay(move.new)
    move.edit_replicas("NEW_ID")
    connected_at = move.other.height()
    move.point_at_relay()
    first = move.wait_for_votes()
    figure(f"{len(move.missed(connected_at))} blocks missed after the new node's start")

    move.old_relay.start()
    move.old.start()
    move.wait_for("the old node gives up", lambda: "can't get pubkey" in move.old.log)
    move.check_settled()
    assert move.missed(first) == []


@EITHER_KEY
def test_new_node_at_the_same_address_resumes_a_chain_that_waits_for_it(tmp_path, ended, homes_by):
    move = Move(tmp_path, ended, homes_by, other_stake=1)
    move.lose_old_host()
    move.wait_for("the status shows the outage", lambda: not move.status().startswith("CAN SIGN"))

    shutil.rmtree(move.old_relay.home)
    move.new.laddr = move.old.laddr
    move.new_relay = move.start_relay(move.old_relay)
    move.edit_replicas("NEW_ID")
    move.point_at_relay()
    move.wait_for_votes()
    move.check_settled()
