"""Harness for a real Cosmos SDK chain (`minid/`) with two validators: ours, and one with 80% of the stake.

The chain keeps advancing without ours. The other validator signs locally, so its node also serves as the sentry.
"""

import base64
import json
import subprocess
from datetime import UTC, datetime
from functools import cache
from typing import NamedTuple

import httpx
from nacl.signing import SigningKey

from judge.chain import block_id
from judge.signbytes import vote_sign_bytes
from judge.values import MessageType, Time, Vote
from tests.chain.node import set_value
from tests.support.binaries import MINID, binary
from tests.support.logged_process import Child
from tests.support.ports import free_port
from tests.support.timeouts import wait_until

CHAIN_ID = "sdk-1"
BLOCKS_SECONDS = 90.0
_STAKE = 10**8


class Record(NamedTuple):
    """A validator's slashing state on the chain."""

    missed: int
    is_jailed: bool
    is_tombstoned: bool


class SdkNode:
    """A `minid` node with an operator account. It signs locally until `use_remote_signer` is called."""

    def __init__(self, directory):
        self.directory = directory
        self.chain_id = CHAIN_ID
        self.home = directory / "node"
        self.key_file = self.home / "config" / "priv_validator_key.json"
        self.laddr = f"tcp://127.0.0.1:{free_port()}"
        self.rpc = f"http://127.0.0.1:{free_port()}"
        self.p2p = f"127.0.0.1:{free_port()}"
        self._child = Child([str(binary(MINID)), "start", "--home", str(self.home)], directory / "node.log")
        self.run("init", directory.name, "--chain-id", CHAIN_ID)
        self.account = json.loads(self.run("keys", "add", "operator", "--keyring-backend=test", "--output=json"))
        self.configure("rpc", laddr=self.rpc.replace("http", "tcp"), pprof_laddr="")
        self.configure("p2p", laddr=f"tcp://{self.p2p}", pex="false", allow_duplicate_ip="true")
        self.configure("consensus", timeout_commit="1.3s", timeout_propose="1s", peer_gossip_sleep_duration="10ms")

    def run(self, *words):
        done = subprocess.run(
            [binary(MINID), *map(str, words), "--home", self.home], capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, f"minid {words}: {done.stderr}"
        return done.stdout

    def send(self, via, *words):
        """Send a transaction from the operator account to the node `via`, and wait until it has succeeded."""
        flags = "--node", via.rpc, "--output=json"
        signer = "--from=operator", "--keyring-backend=test", "--chain-id", CHAIN_ID, "--gas=500000", "--yes"
        sent = json.loads(self.run("tx", *words, *signer, *flags))
        assert sent["code"] == 0, sent["raw_log"]
        result = json.loads(self.run("query", "wait-tx", sent["txhash"], *flags))
        assert result["code"] == 0, result["raw_log"]

    def configure(self, table, file="config.toml", **settings):
        for key, value in settings.items():
            set_value(self.home / "config" / file, table, key, value)

    def use_remote_signer(self):
        """Move the key out of the node's home and listen for a remote signer, as in a cutover."""
        self.key_file = self.key_file.rename(self.directory / "priv_validator_key.json")
        self.configure("", priv_validator_laddr=self.laddr)

    def start(self):
        self._child.start()

    def stop(self):
        self._child.stop()

    def close(self):
        self._child.kill_9()

    def send_signal(self, number):
        self._child.send_signal(number)

    def logs(self):
        return self._child.tail()

    @property
    def log(self):
        return self._child.log.read_text(errors="replace")

    def is_up(self):
        try:
            return self.ask("health") == {}
        except httpx.TransportError:
            return False

    def ask(self, method, **parameters):
        answer = httpx.post(self.rpc, json={"jsonrpc": "2.0", "id": 1, "method": method, "params": parameters}).json()
        assert "result" in answer, f"RPC {method}: {answer.get('error')}"
        return answer["result"]

    def height(self):
        """Return the application's last committed height, or 0 if the node is not responding."""
        try:
            return int(self.ask("abci_info")["response"].get("last_block_height", 0))
        except httpx.TransportError:
            return 0


def connect(nodes):
    """Make every node a persistent peer of all the others."""
    addresses = {node: f"{node.run('comet', 'show-node-id').strip()}@{node.p2p}" for node in nodes}
    for node in nodes:
        node.configure("p2p", persistent_peers=",".join(addresses[peer] for peer in nodes if peer is not node))


def create_genesis(nodes, validators, *, window, has_extensions=False):
    """Give the nodes a common genesis. A validator that misses more than half of `window` blocks is jailed for 15 s.

    `validators` maps each validator's node to its relative stake and its extra flags for `gentx`.
    """
    first = nodes[0]
    genesis = first.home / "config" / "genesis.json"
    gentxs = first.home / "config" / "gentx"
    gentxs.mkdir()
    for node in nodes:
        first.run("genesis", "add-genesis-account", node.account["address"], f"{100 * _STAKE}stake")
    flags = "--chain-id", CHAIN_ID, "--keyring-backend=test", "--ip=127.0.0.1"
    for node, (stake, more) in validators.items():
        (node.home / "config" / "genesis.json").write_text(genesis.read_text())
        output = f"--output-document={gentxs / node.directory.name}.json"
        node.run("genesis", "gentx", "operator", f"{stake * _STAKE}stake", *flags, output, *more)
    config = first.home / "config" / "config.toml"
    settings = config.read_text()
    first.run("genesis", "collect-gentxs")
    config.write_text(settings)  # `collect-gentxs` overwrites the peer list.
    document = json.loads(genesis.read_text())
    if has_extensions:
        document["consensus"]["params"]["abci"]["vote_extensions_enable_height"] = "1"
    # Set this last, because `gentx` rejects a jail duration of less than a minute.
    document["app_state"]["slashing"]["params"] |= {
        "signed_blocks_window": str(window),
        "downtime_jail_duration": "15s",
    }
    for node in nodes:
        (node.home / "config" / "genesis.json").write_text(json.dumps(document))


class SdkChain:
    """The nodes, initially stopped. cmkms signs for `ours`. With `has_sentry`, the sentry is a third node."""

    def __init__(self, directory, ended, *, has_sentry=False):
        self.other = SdkNode(directory / "other")
        self.ours = SdkNode(directory / "ours")
        self.sentry = SdkNode(directory / "sentry") if has_sentry else self.other
        self.nodes = nodes = tuple(dict.fromkeys((self.other, self.ours, self.sentry)))
        for node in nodes:
            ended.callback(node.close)
        connect(nodes)
        self.record = cache(self._record)

    def create_genesis(self, *gentx_flags, window=30, is_validator=True):
        stakes = {self.other: (4, ())} | ({self.ours: (1, gentx_flags)} if is_validator else {})
        create_genesis(self.nodes, stakes, window=window)

    def start(self):
        self.other.start()
        self.ours.start()

    def height(self):
        return self.other.height()

    def grow(self, blocks):
        height = self.height() + blocks
        wait_until(lambda: self.height() >= height, BLOCKS_SECONDS, f"height {height}", self.other.logs)

    def send(self, *words):
        self.ours.send(self.other, *words)

    def create_validator(self, pub_key):
        file = self.ours.directory / "validator.json"
        rates = dict.fromkeys(("commission-rate", "commission-max-rate", "commission-max-change-rate"), "0.1")
        fields = {"pubkey": pub_key, "amount": f"{_STAKE}stake", "moniker": "ours", "min-self-delegation": "1"}
        file.write_text(json.dumps(fields | rates))
        self.send("staking", "create-validator", file)

    def has_signed(self, address, height):
        signatures = self.other.ask("commit", height=str(height))["signed_header"]["commit"]["signatures"]
        return any(signature["validator_address"] == address for signature in signatures)

    def is_signing(self, address):
        """Return True if the last final commit includes a precommit from `address`."""
        return (height := self.height()) > 1 and self.has_signed(address, height - 1)

    def signing_info(self, height):
        """Return our validator's `query slashing signing-info` result and staking record at `height`."""
        at = "--height", height, "--node", self.other.rpc, "--output=json"
        validators = json.loads(self.ours.run("query", "grpc", "cosmos.staking.v1beta1", "Validators", *at))
        ours = min(validators["validators"], key=lambda validator: int(validator["tokens"]))
        info = self.ours.run("query", "slashing", "signing-info", json.dumps(ours["consensus_pubkey"]), *at)
        return json.loads(info)["val_signing_info"], ours

    def _record(self, height):
        info, validator = self.signing_info(height)
        return Record(int(info["missed_blocks_counter"]), validator["jailed"], info["tombstoned"])

    def report_double_sign(self, height):
        """Submit evidence of two conflicting prevotes by our validator's original key."""
        document = json.loads(self.ours.key_file.read_text())
        key = SigningKey(base64.b64decode(document["priv_key"]["value"])[:32])
        validators = self.other.ask("validators", height=str(height))["validators"]
        index = [validator["address"] for validator in validators].index(document["address"])
        blocks = sorted((block_id(height, 0, number) for number in (0, 1)), key=lambda block: block.hash)
        votes = [_prevote(key, document["address"], index, height, block) for block in blocks]
        evidence = {
            "vote_a": votes[0],
            "vote_b": votes[1],
            "TotalVotingPower": str(sum(int(validator["voting_power"]) for validator in validators)),
            "ValidatorPower": validators[index]["voting_power"],
            "Timestamp": self.other.ask("header", height=str(height))["header"]["time"],
        }
        self.other.ask("broadcast_evidence", evidence={"type": "tendermint/DuplicateVoteEvidence", "value": evidence})


def _prevote(key, address, index, height, block):
    time = Time(1_700_000_000)
    signature = key.sign(vote_sign_bytes(CHAIN_ID, Vote(MessageType.PREVOTE, height, 0, block, time))).signature
    return {
        "type": MessageType.PREVOTE,
        "height": str(height),
        "round": 0,
        "block_id": {"hash": block.hash.hex(), "parts": {"total": block.parts_total, "hash": block.parts_hash.hex()}},
        "timestamp": f"{datetime.fromtimestamp(time.seconds, UTC):%Y-%m-%dT%H:%M:%SZ}",
        "validator_address": address,
        "validator_index": index,
        "signature": base64.b64encode(signature).decode(),
    }
