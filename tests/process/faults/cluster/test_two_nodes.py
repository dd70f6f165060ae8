"""Three replicas serve two simulated nodes, each through its own real relay."""

import asyncio
import json
import re
import subprocess
from contextlib import AsyncExitStack, closing
from dataclasses import replace

import httpx
import pytest

from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.file import write_key_file
from cmkms.nodes.relay.late_copies import REPORT_SECONDS
from judge.chain import block_id
from judge.errors import RemoteSignerError
from judge.node import SimulatedNode
from judge.signer_cluster import CmkmsCluster, HomeSetup
from judge.signer_process import CMKMS, environment, run_cmkms
from judge.values import NIL_BLOCK, MessageType
from tests.support.key_stores import OpenBao
from tests.support.node_rpc import HEIGHT, sentry
from tests.support.relay_process import Relay, accepted_by
from tests.support.releases import PREVIOUS, command_of
from tests.support.replica_processes import CHAIN, READY, eventually, signed, vote, warnings
from tests.support.screens import unwrapped
from tests.support.standalone_replica import KEY
from tests.support.tcp_proxy import TcpProxy

pytestmark = pytest.mark.timeout(300)
LOCKED = "has precommitted a different block"


def prevote(height, round_=0, block=0):
    return replace(vote(height, round_), block_id=NIL_BLOCK if block is None else block_id(height, 0, block))


def precommit(height, round_=0, block=0):
    return replace(prevote(height, round_, block), type=MessageType.PRECOMMIT)


async def ask(node, wanted):
    try:
        await signed(node, wanted)
    except RemoteSignerError as error:
        return str(error)
    return "signed"


class Site:
    """Each replica reaches each relay through a tunnel of its own, so no two of them list the same address."""

    def __init__(self, directory, stack, nodes):
        self.directory = directory
        self._stack = stack
        self.nodes = nodes
        self.relays = [Relay(directory / f"relay-{number}", node.address) for number, node in enumerate(nodes)]
        self.other_power = 3
        """The other validators' voting power. Ours is 1."""
        url = stack.enter_context(sentry((), others=lambda: self.other_power))
        self.sentry = self._tunnel(url)

    def create(self, home_setup=HomeSetup.CLUSTER_INIT):
        key_file = self.directory / "key.json"
        write_key_file(key_file, KEY)
        cluster = CmkmsCluster(self.directory / "kms", CHAIN, [self.relays[0].address], home_setup=home_setup)
        self.cluster = self._stack.enter_context(cluster)
        cluster.initialize(key_file)
        self.addresses = {
            member: [f"tcp://{self._tunnel(relay.address).address}" for relay in self.relays]
            for member in cluster.members
        }
        for home in cluster.homes.values():
            config = home / "config.toml"
            config.write_text(f'rpc = "http://{self.sentry.address}"\n{config.read_text()}')
        self.list_nodes(0, 1)
        for relay in self.relays:
            relay.initialize(cluster.homes, key_file)
            self._stack.callback(relay.kill_9)
            relay.start()

    async def start(self):
        self.cluster.start_all()
        await asyncio.to_thread(self.cluster.wait_ready, READY)
        for node, relay in zip(self.nodes, self.relays, strict=True):
            await accepted_by(node, relay)
            await signed(node, prevote(HEIGHT))
            await eventually(lambda relay=relay: relay.ready() and len(relay.connected()) == 3, relay.logs, READY)
        # On a busy host a replica may have reconnected meanwhile, after which only a new vote makes a node count.
        for node in self.nodes:
            await signed(node, prevote(HEIGHT))

    def list_nodes(self, *numbers):
        for member, home in self.cluster.homes.items():
            line = f"validator_addr = {json.dumps([self.addresses[member][number] for number in numbers])}"
            config = home / "config.toml"
            config.write_text(re.sub(r"(?m)^validator_addr = .*$", line, config.read_text()))

    async def vote_against_lock(self, height):
        """Let the first node precommit, and return what the second gets for another block in the next round."""
        await signed(self.nodes[0], precommit(height))
        return await ask(self.nodes[1], prevote(height, 1, block=1))

    def run(self, *words):
        command = [*CMKMS, *words, "--home", self.cluster.homes["node-0"]]
        return unwrapped(subprocess.run(command, capture_output=True, text=True, env=environment(), check=False).stdout)

    def get(self, path):
        """Return every replica's response."""
        return [httpx.get(f"http://{self.cluster.replica(one).http_addr}{path}") for one in self.cluster.members]

    def node_counts(self):
        return [len(status.json()["chains"][0]["nodes"]) for status in self.get("/status")]

    def prevented(self):
        """Return the reasons for which any replica has counted a refusal."""
        metrics = "".join(response.text for response in self.get("/metrics"))
        return {*re.findall(r'cmkms_double_sign_prevented_total\{.*reason="(\w+)"\} [1-9]', metrics)}

    async def shows(self, text):
        await eventually(lambda: text in self.run("status"), lambda: self.run("status"), READY)

    def _tunnel(self, address):
        return self._stack.enter_context(closing(TcpProxy(address.partition("://")[2])))


@pytest.fixture
async def site(tmp_path, oracle):
    async with AsyncExitStack() as stack:
        nodes = [SimulatedNode("tcp://127.0.0.1:0", CHAIN, name=name, witness=oracle) for name in ("first", "second")]
        for node in nodes:
            node.knows(KEY.pub_key)
            await stack.enter_async_context(node)
        yield Site(tmp_path, stack, nodes)
    assert oracle.double_signs == 0


@pytest.mark.parametrize("home_setup", [HomeSetup.CLUSTER_INIT, pytest.param(HomeSetup.SHARES, marks=pytest.mark.slow)])
async def test_nodes_share_the_lock_and_disagree_without_a_warning(site, home_setup):
    await asyncio.to_thread(site.create, home_setup)
    await site.start()
    first, second = site.nodes
    await site.shows("2 nodes are voting, so one node can fail")
    assert site.node_counts() == [2, 2, 2]

    assert LOCKED in await site.vote_against_lock(HEIGHT)
    assert await ask(first, prevote(HEIGHT, 1, block=1)) == "signed"
    await signed(first, precommit(HEIGHT + 1))
    assert "came first (regression" in await ask(second, prevote(HEIGHT + 1))
    assert "came first (conflicting" in await ask(second, precommit(HEIGHT + 1, block=None))
    await asyncio.sleep(2 * REPORT_SECONDS)
    assert site.prevented() == {"other_node"}
    assert not any(warnings(site.cluster.replica(member), '"event": "refused"') for member in site.cluster.members)
    assert not re.search(r"(?m)^(?=.*warning).*validator's nodes", site.relays[1].process.log.read_text())
    assert "Refused" not in await asyncio.to_thread(site.run, "history")

    assert "came first" not in await ask(first, precommit(HEIGHT + 1, block=1))
    await eventually(lambda: "conflict" in site.prevented(), site.cluster.logs)


@pytest.mark.slow
async def test_lock_is_kept_with_the_key_in_a_store_and_by_the_next_leader(site):
    await asyncio.to_thread(site.create)
    with closing(OpenBao()) as vault:
        vault.allow(vault.mount_transit())
        for member, home in site.cluster.homes.items():
            vault.add_role(member, "s3cret")
            with (home / "config.toml").open("a") as config:
                config.write(f'\n[vault]\naddr = "{vault.url}"\nrole_id = "{member}"\nsecret_id = "s3cret"\n')
            await asyncio.to_thread(
                run_cmkms, "key", "move", "--to", "vault-transit:validator", "--backed-up", "--home", str(home)
            )
        await site.start()
        assert LOCKED in await site.vote_against_lock(HEIGHT)

        site.cluster.kill(site.cluster.leader())
        assert await ask(site.nodes[1], prevote(HEIGHT, 1, block=1)) == "signed"  # The lock died with the leader.
        assert LOCKED in await site.vote_against_lock(HEIGHT + 1)


@pytest.mark.slow
async def test_lock_does_not_extend_to_a_second_chain(site):
    await asyncio.to_thread(site.create)
    key = Ed25519Key(bytes([2]) * 32)
    write_key_file(key_file := site.directory / "second-key.json", key)
    async with SimulatedNode("tcp://127.0.0.1:0", "testnet-2") as node:
        node.knows(key.pub_key)
        for home in site.cluster.homes.values():
            options = f"--key={key_file}", f"--validator-addr={node.address}", f"--home={home}"
            await asyncio.to_thread(run_cmkms, "chain", "add", "testnet-2", *options)
        site.cluster.start_all(never_signed=())
        await asyncio.to_thread(site.run, "cluster", "activate", "--never-signed", "--yes")
        await site.start()
        await signed(node, precommit(HEIGHT))
        assert LOCKED in await site.vote_against_lock(HEIGHT)
        assert await ask(node, prevote(HEIGHT, 1, block=1)) == "signed"
        chains = site.get("/status")[0].json()["chains"]
        assert [(len(chain["nodes"]), chain["lock_notice"]) for chain in chains] == [(2, ""), (1, "")]


@pytest.mark.slow
async def test_node_that_has_reconnected_is_no_spare_until_it_votes_again(site):
    await asyncio.to_thread(site.create)
    await site.start()
    await site.shows("so one node can fail")
    site.relays[1].kill_9()
    site.relays[1].start()
    await site.shows(": served, not voting")
    await site.shows("so keep it running")
    await signed(site.nodes[1], precommit(HEIGHT))
    await site.shows("so one node can fail")


@pytest.mark.slow
async def test_restart_is_unsafe_while_only_one_replica_reaches_a_node_that_votes(site):
    def answers():
        return {response.status_code for response in site.get("/readyz?all")}

    await asyncio.to_thread(site.create)
    await site.start()
    site.relays[1].kill_9()
    site.relays[1].start()
    await site.shows(": served, not voting")
    await eventually(lambda: answers() == {200}, site.cluster.logs, READY)
    site.relays[0].admit({"node-0": site.cluster.homes["node-0"]})
    await eventually(lambda: all("relay rejects" in one.text for one in site.get("/status")[1:]), site.cluster.logs)
    await signed(site.nodes[0], precommit(HEIGHT))
    await eventually(lambda: answers() == {503}, site.cluster.logs)
    await signed(site.nodes[1], precommit(HEIGHT))
    await eventually(lambda: answers() == {200}, site.cluster.logs)


@pytest.mark.slow
async def test_lock_outlasts_its_node_until_the_operator_removes_that_node(site):
    await asyncio.to_thread(site.create)
    await site.start()
    first, second = site.nodes
    await signed(first, precommit(HEIGHT))
    site.relays[0].kill_9()
    await site.shows("so it could not take over from another node")
    assert LOCKED in await ask(second, prevote(HEIGHT, 1, block=1))

    site.list_nodes(1)
    await eventually(lambda: site.node_counts() == [1, 1, 1], site.cluster.logs)
    assert await ask(second, prevote(HEIGHT, 1, block=1)) == "signed"


@pytest.mark.slow
async def test_prevote_is_signed_unless_a_sentry_shows_that_the_chain_can_do_without_it(site):
    await asyncio.to_thread(site.create)
    await site.start()
    await asyncio.to_thread(site.run, "cluster", "handover", "node-0")
    assert LOCKED in await site.vote_against_lock(HEIGHT)

    site.sentry.close()
    assert await site.vote_against_lock(HEIGHT + 1) == "signed"
    await site.shows("no endpoint in `rpc` shows the key's voting power")
    site.sentry.open()
    await site.shows("so one node can fail")

    site.sentry.from_target = 1.0
    assert await site.vote_against_lock(HEIGHT + 2) == "signed"
    site.sentry.from_target = 0.0

    site.other_power = 2
    assert await site.vote_against_lock(HEIGHT + 3) == "signed"
    advice = "because the key has a third of the voting power or more. Run only one node"
    await site.shows(advice)
    assert advice in await asyncio.to_thread(site.run, "doctor")


@pytest.mark.slow
async def test_both_nodes_are_served_while_the_replicas_are_being_upgraded(site):
    await asyncio.to_thread(site.create)
    site.cluster.replica("node-2").program = command_of(PREVIOUS, site.directory)
    await site.start()
    for height, leader in enumerate(("node-2", "node-0"), HEIGHT):
        await asyncio.to_thread(site.run, "cluster", "handover", leader)
        assert site.cluster.leader() == leader
        await signed(site.nodes[0], precommit(height))
        assert "conflicting data" in await ask(site.nodes[1], precommit(height, block=None))
        assert await ask(site.nodes[1], prevote(height, 1)) == "signed"
    assert not any(warnings(site.cluster.replica(member), "protocol") for member in site.cluster.members)
