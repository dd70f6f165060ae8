"""Consensus key rotation on a live four-validator chain, without missing a precommit.

The test application accepts validator updates as transactions. On a Cosmos SDK chain, `MsgRotateConsPubKey` produces
the same two updates in one block, moving the voting power from the old key to the new one
(x/staking/keeper/rotation.go).
"""

import base64
import json
import re
import time
from itertools import pairwise

import httpx
import pytest

from judge.signer_cluster import HomeSetup
from judge.signer_process import CmkmsProcess, run_cmkms
from tests.chain.chain import READY_SECONDS, kill_all, replicas_for
from tests.chain.commits import Flag
from tests.chain.networks import AT_THE_USUAL_PACE, four_validators
from tests.chain.node import Transport
from tests.support.binaries import COMETBFT_0_38, COMETBFT_0_40
from tests.support.recovery_key import set_recovery_key
from tests.support.relay_process import Relay
from tests.support.timeouts import wait_until
from tests.support.web_server import web

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(600)]

PROGRAMS = (COMETBFT_0_38, COMETBFT_0_40)
_CHAIN = "key-rotation"
_BLOCKS_SECONDS = 90.0
_RETIRED_AFTER = 22
"""The number of blocks after which all three replicas have retired the old key."""


class Validators:
    """A chain on which one validator uses `keys` in succession. `other` is another validator's node."""

    def __init__(self, other, keys, addresses):
        self.other = other
        self.keys = keys
        self.addresses = addresses
        self.begun = 0

    def register(self):
        """Replace the previous key with the newest in the validator set, and return the height of the update."""
        before = self.other.height()
        self.other.wait_for_height(before + 1, _BLOCKS_SECONDS)
        for key, power in ((self.keys[-1], 10), (self.keys[-2], 0)):
            self.other.ask("broadcast_tx_async", tx=f'"val=ed25519!{base64.b64encode(key).decode()}!{power}"')
        wait_until(lambda: self._updates(before + 1), _BLOCKS_SECONDS, "the validators change", self.other.logs)
        (decided,) = self._updates(before + 1)
        return decided

    def _updates(self, first):
        heights = range(first, self.other.height() + 1)
        return [height for height in heights if self.other.validator_updates(height)]

    def signed(self):
        """Return the addresses of the keys that signed each block since `begun`."""
        commits = self.other.check_commits(self.begun + 1, self.other.height() - 1)
        return {
            commit.height: [one for one in self.addresses if commit.flags.get(one) is Flag.COMMIT] for commit in commits
        }

    def missed(self, changed):
        """Return the heights that the right key did not sign. The new key takes over at the height `changed`."""
        old, new = self.addresses[:2]
        return [height for height, signers in self.signed().items() if signers != [old if height < changed else new]]


class RotationHarness(Validators):
    """Four validators, the first of which signs through three replicas."""

    def __init__(self, make_node, ended, *, relay_in=None, home_setup=HomeSetup.INIT, **how):
        self.nodes = four_validators(make_node, _CHAIN, **how)
        self.own = self.nodes[0]
        super().__init__(self.nodes[1], [_public_key(self.own.key_file)], [self.own.validator_address()])
        self.relay = None if relay_in is None else Relay(relay_in, self.own.laddr)
        addresses = () if self.relay is None else [self.relay.address]
        self.cluster = ended.enter_context(replicas_for(self.own, addresses=addresses, home_setup=home_setup))
        if self.relay is not None:
            self.relay.initialize(self.cluster.homes)
            ended.callback(self.relay.kill_9)
            self.relay.start()
        self.manner = lambda _path, body: body
        """A hook that can alter the node's RPC responses before the replicas see them."""
        # A request may still be connecting when the client is closed, and must not leave its socket open.
        rpc = ended.enter_context(httpx.Client(base_url=self.own.rpc, timeout=5, headers={"Connection": "close"}))

        def answer(_method, path, _data):
            try:
                return 200, self.manner(path, rpc.get(path).content)
            except httpx.TransportError:
                return 502, b""

        url = ended.enter_context(web(answer))
        for home in self.cluster.homes.values():
            config = home / "config.toml"
            config.write_text(f'rpc = ["{url}"]\n{config.read_text()}')

    def start(self):
        self.cluster.start_all()
        self.cluster.wait_ready(READY_SECONDS)
        for node in self.nodes:
            node.start()
        wait_until(self.own.everybody_voted, _BLOCKS_SECONDS, "every validator votes", self.cluster.logs)
        self.begun = self.own.height()

    def make_key(self, member="node-0", *options):
        """Run `cmkms key rotate` on one replica and record the new key."""
        home = str(self.cluster.homes[member])
        made = json.loads(run_cmkms("key", "rotate", "--home", home, "--output", "json", "--yes", *options))
        self.keys.append(base64.b64decode(made["pub_key"]["key"]))
        self.addresses.append(made["address"])


def _public_key(file):
    return base64.b64decode(json.loads(file.read_text())["pub_key"]["value"])


def _shown(home):
    (chain,) = json.loads(run_cmkms("status", "--home", str(home), "--output", "json"))["chains"]
    return chain


@pytest.mark.parametrize("killed", [False, True], ids=["all-replicas", "the-serving-one-is-killed"])
def test_rotation_misses_no_precommit(make_node, ended, killed, figure):
    chain = RotationHarness(make_node, ended)
    chain.start()
    chain.make_key()
    decided = chain.register()
    if killed:
        chain.cluster.kill(chain.cluster.connected_to(chain.own.laddr))
    chain.other.wait_for_height(decided + _RETIRED_AFTER, _BLOCKS_SECONDS)

    signed = chain.signed()
    (old, new) = chain.addresses
    figure(f"{len(signed)} blocks, the new key from {min(height for height in signed if signed[height] != [old])} on")
    assert signed == {height: [old if height < decided + 2 else new] for height in signed}, chain.cluster.logs()
    for member in chain.cluster.alive:
        home = chain.cluster.homes[member]
        shown = _shown(home)
        assert (shown["chain_id"], shown["address"], shown["can_sign"]) == (_CHAIN, new, True)
        assert f"a new key has been signing since height {decided + 2}" in shown["rotation"]
        run_cmkms("key", "delete-retired", "--yes", "--home", str(home))
        assert not (home / "priv" / "priv_validator_key.json").exists()
        assert _shown(home)["rotation"] == ""


@pytest.mark.exclusive  # On an overloaded host, votes signed with shares come too late for their blocks.
def test_rotation_to_shares_carries_over_to_the_next_key(make_node, ended, figure):
    # Shares are dealt only to replicas whose fingerprints are in the peer list.
    chain = RotationHarness(make_node, ended, home_setup=HomeSetup.CLUSTER_INIT)
    set_recovery_key(chain.cluster.homes.values())
    chain.start()
    changes = []
    for options in (("--shares",), ()):
        chain.make_key("node-0", *options)
        changes.append(chain.register() + 2)
        chain.other.wait_for_height(changes[-1] + 3, _BLOCKS_SECONDS)
    chain.other.wait_for_height(changes[-1] + _RETIRED_AFTER, _BLOCKS_SECONDS)

    signed = chain.signed()
    missed = [height for height, by in signed.items() if by != [chain.addresses[sum(height >= at for at in changes)]]]
    figure(f"{len(signed)} blocks, missed: {missed}, new keys from {changes} on")
    assert missed == [], chain.cluster.logs()
    for home in chain.cluster.homes.values():
        assert not list((home / "priv").rglob(f"*{chain.addresses[1]}*"))


@pytest.mark.parametrize(("fault", "most"), [("silent", 7), ("lying", 4)])
def test_rpc_failure_during_rotation_costs_only_a_few_votes(make_node, ended, figure, fault, most):
    """With an unresponsive RPC, one height uses the wrong key, and the new key's first vote then waits 3 s."""
    chain = RotationHarness(make_node, ended)
    chain.start()
    chain.make_key()
    old, new = chain.addresses

    def fail(path, body):
        if fault == "silent":
            time.sleep(2)
        return body.replace(new.encode(), old.encode()) if path.startswith("/validators") else body

    chain.manner = fail
    changed = chain.register() + 2
    chain.other.wait_for_height(changed + 20, _BLOCKS_SECONDS)
    missed = chain.missed(changed)
    figure(f"{len(chain.signed())} blocks, missed: {missed}, the new key from {changed} on")
    assert len(missed) <= most, chain.cluster.logs()


@pytest.mark.slow
def test_node_restarted_during_rotation_votes_with_new_key(make_node, ended, figure):
    chain = RotationHarness(make_node, ended)
    chain.start()
    chain.make_key()
    changed = chain.register() + 2
    chain.own.kill_9()
    chain.own.start()
    chain.other.wait_for_height(changed + 15, _BLOCKS_SECONDS)
    missed = chain.missed(changed)
    figure(f"missed: {missed}, the new key from {changed} on")
    # The restart may cost one unbroken run of blocks, but the validator must then vote in every block.
    assert all(later == earlier + 1 for earlier, later in pairwise(missed)), missed
    assert max(missed, default=0) < changed + 10, chain.cluster.logs()


def test_relay_accepts_new_key_that_is_not_in_its_config(make_node, ended, tmp_path, figure):
    chain = RotationHarness(make_node, ended, relay_in=tmp_path / "relay")
    chain.start()
    chain.make_key()
    changed = chain.register() + 2
    chain.other.wait_for_height(changed + 5, _BLOCKS_SECONDS)
    missed = chain.missed(changed)
    figure(f"missed: {missed}")
    assert missed == [], chain.cluster.logs()

    chain.relay.kill_9()
    chain.relay.start()
    wait_until(chain.relay.ready, READY_SECONDS, "the relay is ready again", chain.relay.logs)
    chain.other.wait_for_height(chain.other.height() + 2, _BLOCKS_SECONDS)
    wait_until(chain.own.everybody_voted, _BLOCKS_SECONDS, "the restarted relay knows the key", chain.relay.logs)


def test_relay_restarts_and_edits_throughout_a_rotation_cost_no_block(make_node, ended, tmp_path, figure):
    chain = RotationHarness(make_node, ended, relay_in=tmp_path / "relay")
    chain.start()
    chain.make_key()
    changed = chain.register() + 2
    rounds = 0
    while chain.other.height() < changed + _RETIRED_AFTER:
        rounds += 1
        for config in (home / "config.toml" for home in chain.cluster.homes.values()):
            setting = f'on_outage = "{("hold", "refuse")[rounds % 2]}"\n'
            config.write_text(setting + re.sub(r"(?m)^on_outage = .*\n", "", config.read_text()))
        chain.relay.hand_over(READY_SECONDS)
    missed = chain.missed(changed)
    figure(f"{rounds} handovers, missed: {missed}")
    assert missed == [], chain.cluster.logs()


def test_noise_id_is_unchanged_by_rotation(make_node, ended, figure):
    chain = RotationHarness(make_node, ended, program=COMETBFT_0_40, transport=Transport.NOISE)
    home = chain.cluster.homes["node-0"]
    chain.own.admit(json.loads(run_cmkms("key", "show", "--home", str(home), "--output", "json"))["noise_id"])
    chain.start()
    chain.make_key()
    changed = chain.register() + 2
    chain.other.wait_for_height(changed + _RETIRED_AFTER, _BLOCKS_SECONDS)
    missed = chain.missed(changed)
    figure(f"missed: {missed}")
    assert missed == [], chain.cluster.logs()

    kill_all(chain.cluster)
    chain.cluster.start_all()
    restarted = chain.other.height() + 1
    chain.other.wait_for_height(restarted, _BLOCKS_SECONDS)
    wait_until(chain.own.everybody_voted, _BLOCKS_SECONDS, "the node takes the replicas again", chain.cluster.logs)


def test_migration_from_another_signer_by_key_rotation(make_node, ended, figure):
    """The old key stays where it is. The replicas hold the new key and serve a second, not yet voting node."""
    nodes = four_validators(make_node, _CHAIN, keeps_its_key=True)
    second = make_node(COMETBFT_0_38, "second", transport=Transport.TCP, chain_id=_CHAIN, consensus=AT_THE_USUAL_PACE)
    second.join(nodes[0].genesis(), nodes)
    cluster = ended.enter_context(replicas_for(second))
    cluster.start_all()
    cluster.wait_ready(READY_SECONDS)
    for node in (*nodes, second):
        node.start()
    wait_until(nodes[0].everybody_voted, _BLOCKS_SECONDS, "every validator votes", nodes[0].logs)

    keys = [_public_key(nodes[0].home / "config" / "priv_validator_key.json"), _public_key(second.key_file)]
    chain = Validators(nodes[1], keys, [nodes[0].validator_address(), second.validator_address()])
    chain.begun = nodes[0].height()
    changed = chain.register() + 2
    chain.other.wait_for_height(changed + 5, _BLOCKS_SECONDS)
    missed = chain.missed(changed)
    figure(f"missed: {missed}")
    assert missed == [], cluster.logs()


@pytest.mark.parametrize("name", [_CHAIN, f"{_CHAIN}#2"], ids=["chain-id", "key-id"])
def test_new_host_joins_with_rotated_key(make_node, ended, tmp_path, name):
    chain = RotationHarness(make_node, ended)
    chain.start()
    chain.make_key()
    chain.other.wait_for_height(chain.register() + _RETIRED_AFTER, _BLOCKS_SECONDS)

    first = chain.cluster.replica("node-0")
    added = CmkmsProcess(tmp_path / "added", name, [chain.own.laddr], replica_id="node-3")
    added.peers = (f"node-3={added.raft_addr}", next(line for line in first.peers if line.startswith("node-0")))
    added.create_home()
    (key,) = (first.home / "priv" / "keys").iterdir()
    added.install_key(key)
    ended.callback(added.kill)
    added.start(never_signed=False)
    added.wait_healthy(READY_SECONDS)
    pin = run_cmkms("identity", "show", "--home", str(added.home)).rpartition("#")[2].split()[0]
    run_cmkms("cluster", "add", f"node-3={added.raft_addr}#{pin}", "--yes", "--home", str(first.home))
    run_cmkms("cluster", "wait", "--all", "--home", str(added.home))
    assert _shown(first.home)["roster"]["members"] == ["node-0", "node-1", "node-2", "node-3"]


@pytest.mark.slow
def test_five_consecutive_rotations_with_kills_miss_no_block(make_node, ended, figure):
    chain = RotationHarness(make_node, ended)
    chain.start()
    changes = []
    for number in range(5):
        victim = chain.cluster.members[number % 3]
        chain.make_key(victim)
        changes.append(chain.register() + 2)
        if number % 2:
            victim = chain.cluster.connected_to(chain.own.laddr) or victim
        chain.cluster.kill(victim)
        chain.other.wait_for_height(changes[-1] + 2, _BLOCKS_SECONDS)
        chain.cluster.start_all()
        chain.cluster.wait_ready(READY_SECONDS)
    chain.other.wait_for_height(changes[-1] + _RETIRED_AFTER, _BLOCKS_SECONDS)

    signed = chain.signed()
    expected = {height: [chain.addresses[sum(height >= change for change in changes)]] for height in signed}
    missed = {height: by for height, by in signed.items() if by != expected[height]}
    figure(f"{len(signed)} blocks, {len(missed)} missed, new keys from {', '.join(map(str, changes))} on")
    assert missed == {}, chain.cluster.logs()
    for home in chain.cluster.homes.values():
        assert _shown(home)["address"] == chain.addresses[-1]
