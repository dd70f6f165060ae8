"""Harness for a real CometBFT node: by default a sole validator with fast blocks and a remote signer.

The node listens for its signer at `laddr` and serves RPC on loopback.
"""

import json
import re
import subprocess
import tempfile
import time
from datetime import UTC, datetime
from enum import StrEnum
from pathlib import Path

import httpx

from tests.chain.commits import Flag, check_commit
from tests.support.binaries import binary
from tests.support.logged_process import Child
from tests.support.ports import free_port
from tests.support.timeouts import wait_until

REFUSAL = "signerEndpoint returned error"
"""What a node logs when its signer responds with an error."""

# Time limit for a node to start, which takes under a second on an idle machine.
_START_SECONDS = 30.0

# Timeout for one RPC request on loopback.
_RPC_SECONDS = 5.0

# Seconds between height polls while measuring the gap between blocks.
_HEIGHT_POLL = 0.01

# The LISTEN state in /proc/net/tcp (include/net/tcp_states.h).
_TCP_LISTEN = "0A"

# Produce blocks as fast as possible, since a sole validator waits only for its signer.
_CONFIG = {
    "": {"log_level": "info"},
    "p2p": {"pex": "false", "addr_book_strict": "false", "allow_duplicate_ip": "true"},
    "consensus": {
        # The delay before a vote is gossiped to other nodes.
        "peer_gossip_sleep_duration": "10ms",
        "timeout_propose": "200ms",
        "timeout_prevote": "100ms",
        "timeout_precommit": "100ms",
        "timeout_commit": "20ms",
    },
}


class Transport(StrEnum):
    """The transport between node and signer."""

    TCP = "tcp"
    UNIX = "unix"
    NOISE = "noise"
    """Requires CometBFT v0.40 or later."""


class Node:
    """A CometBFT node whose files are in `directory`. Call `start` to run it.

    Args:
        consensus: Overrides for the `[consensus]` section.
        keeps_its_key: Sign locally instead of through a remote signer.
        key: A key file to use instead of a new Ed25519 key.
        host: The address on which the node listens for its signer.
    """

    def __init__(
        self,
        directory,
        program,
        transport,
        chain_id,
        *,
        consensus=None,
        keeps_its_key=False,
        key=None,
        host="127.0.0.1",
    ):
        self.directory = directory
        self.chain_id = chain_id
        self.transport = transport
        self._keeps_its_key = keeps_its_key
        self.p2p = f"127.0.0.1:{free_port()}"
        self.key_file = directory / "handed-over" / "priv_validator_key.json"
        self._home = directory / "node"
        self._host = host
        self._privval_port = free_port()
        # Kept outside `directory` because a Unix socket path is limited to 107 bytes.
        self._socket_folder = tempfile.TemporaryDirectory(prefix="cmkms-node-")
        self._socket = Path(self._socket_folder.name) / "privval.sock"
        rpc_port = free_port()
        self.rpc = f"http://127.0.0.1:{rpc_port}"
        self._rpc = httpx.Client(base_url=self.rpc, timeout=_RPC_SECONDS)
        self.install(program)
        self._initialise(key)
        self._configure(rpc_port, consensus or {})
        if not keeps_its_key:
            self._hand_over_the_key()

    @property
    def laddr(self):
        """The address that the signer should dial."""
        if self.transport is Transport.NOISE:
            return f"noise://{self.node_id('--libp2p')}@{self._host}:{self._privval_port}"
        return (
            f"unix://{self._socket}" if self.transport is Transport.UNIX else f"tcp://{self._host}:{self._privval_port}"
        )

    @property
    def home(self):
        """The node's home directory, which may be copied while the node is stopped."""
        return self._home

    @property
    def log(self):
        """The file that receives the node's output."""
        return self._child.log

    def install(self, program):
        """Use this program from the next start on. The node must be stopped."""
        self._executable = binary(program)
        self._child = Child(
            [str(self._executable), "node", "--home", str(self._home), "--proxy_app=persistent_kvstore"],
            self.directory / "node.log",
        )

    def set_consensus(self, settings):
        """Change settings in the `[consensus]` section, which take effect at the next start."""
        for key, value in settings.items():
            self._set("consensus", key, value)

    def admit(self, signer_id):
        """Allow only the signer with this peer ID to connect over noise://."""
        self._set("", "priv_validator_laddr", f"noise://{signer_id}@{self._host}:{self._privval_port}")

    def genesis(self):
        """Return the genesis document."""
        return json.loads(self._genesis_file.read_text())

    def join(self, genesis, peers, address_of=lambda peer: peer.p2p):
        """Set the genesis and persistent peers. Call this before the first start."""
        self._genesis_file.write_text(json.dumps(genesis))
        dialled = ",".join(f"{peer.node_id()}@{address_of(peer)}" for peer in peers)
        self._set("p2p", "persistent_peers", dialled)

    def node_id(self, *form):
        """Return the node's P2P ID."""
        argv = [str(self._executable), "show-node-id", *form, "--home", str(self._home)]
        return subprocess.run(argv, check=True, capture_output=True, text=True).stdout.strip()

    def start(self):
        """Start the node. It exits after three seconds if no signer connects."""
        # v0.38 refuses to start if a stale socket file exists.
        self._socket.unlink(missing_ok=True)
        self._child.start()

    def kill_9(self):
        """Kill the node with SIGKILL."""
        self._child.kill_9()

    def stop(self):
        """Stop the node with SIGTERM."""
        self._child.stop()

    def send_signal(self, number):
        self._child.send_signal(number)

    def close(self):
        """Kill the node and release its resources."""
        self._child.kill_9()
        self._rpc.close()
        self._socket_folder.cleanup()

    def logs(self):
        """Return the tail of the node's log."""
        return self._child.tail()

    def wait_until_it_listens_for_a_signer(self):
        """Wait until the node is listening, without connecting, which it would mistake for its signer."""
        wait_until(self._listens, _START_SECONDS, f"the node listens at {self.laddr}", self.logs)

    def wait_for_height(self, height, seconds):
        """Wait until the chain reaches `height`, and return the elapsed seconds."""
        return wait_until(lambda: self.height() >= height, seconds, f"height {height}", self._height_and_logs)

    def longest_pause_until(self, height, seconds):
        """Wait for `height`, and return the longest gap between two blocks in seconds."""
        deadline = time.monotonic() + seconds
        longest = 0.0
        last = time.monotonic()
        seen = self.height()
        while seen < height:
            now = time.monotonic()
            current = self.height()
            longest = max(longest, now - last)
            if current > seen:
                seen = current
                last = now
            assert now < deadline, f"height {height} was not reached within {seconds:g} s\n{self._height_and_logs()}"
            time.sleep(_HEIGHT_POLL)
        return longest

    def height(self):
        """Return the latest block height, or 0 if the node is not responding."""
        try:
            return int(self.ask("status")["sync_info"]["latest_block_height"])
        except httpx.TransportError:
            return 0

    def everybody_voted(self):
        """Return True if the last final commit includes every validator's precommit."""
        if (height := self.height()) < 2:
            return False
        signatures = self.ask("commit", height=height - 1)["signed_header"]["commit"]["signatures"]
        return all(signature["block_id_flag"] == Flag.COMMIT for signature in signatures)

    def check_commits(self, first, last):
        """Verify every commit from `first` to `last`, and that no block contains evidence."""
        return [
            check_commit(
                self.chain_id,
                height,
                self.ask("commit", height=height),
                self.ask("block", height=height),
                self.ask("validators", height=height),
            )
            for height in range(first, last + 1)
        ]

    def own_address(self):
        """Return the address of the dummy key in the node's home, or None if there is no key."""
        key_file = self._home / "config" / "priv_validator_key.json"
        return str(json.loads(key_file.read_text())["address"]) if key_file.exists() else None

    def validator_address(self):
        """Return the address of the validator's key."""
        key_file = self._home / "config" / "priv_validator_key.json" if self._keeps_its_key else self.key_file
        return str(json.loads(key_file.read_text())["address"])

    def block_times(self, first, last):
        """Return the timestamps of the blocks from `first` to `last`, in Unix seconds."""
        blocks = [self.ask("block", height=height)["block"] for height in range(first, last + 1)]
        return [_unix_seconds(block["header"]["time"]) for block in blocks]

    def block_hashes(self, first, last):
        """Return the hashes of the blocks from `first` to `last`."""
        return [self.ask("block", height=height)["block_id"]["hash"] for height in range(first, last + 1)]

    def validator_updates(self, height):
        """Return a block's validator updates, or None if the node has stored the block but not yet executed it."""
        answer = self._rpc.get("/block_results", params={"height": height}).json()
        if "result" not in answer:
            assert "could not find results" in answer["error"]["data"], answer
            return None
        return answer["result"].get("validator_updates") or []

    def ask(self, method, **parameters):
        """Return the result of an RPC call."""
        answer = self._rpc.get(f"/{method}", params=parameters).json()
        assert "result" in answer, f"RPC {method} {parameters}: {answer.get('error')}"
        return answer["result"]

    def _height_and_logs(self):
        return f"the chain stands at {self.height()}\n{self.logs()}"

    def _listens(self):
        if self.transport is Transport.UNIX:
            return self._socket.exists()
        rows = [row.split() for row in Path("/proc/net/tcp").read_text().splitlines()[1:]]
        local = f"0100007F:{self._privval_port:04X}"
        return any(row[1] == local and row[3] == _TCP_LISTEN for row in rows)

    def _initialise(self, key):
        subprocess.run([str(self._executable), "init", "--home", str(self._home)], check=True, capture_output=True)
        genesis = self.genesis() | {"chain_id": self.chain_id}
        if key is not None:
            own = json.loads(key.read_text())
            (self._home / "config" / "priv_validator_key.json").write_text(json.dumps(own))
            genesis["validators"][0] |= {"address": own["address"], "pub_key": own["pub_key"]}
        self._genesis_file.write_text(json.dumps(genesis))

    def _configure(self, rpc_port, consensus):
        own = {
            "": {"priv_validator_laddr": "" if self._keeps_its_key else self.laddr},
            "rpc": {"laddr": f"tcp://127.0.0.1:{rpc_port}"},
            "p2p": {"laddr": f"tcp://{self.p2p}"},
            "consensus": consensus,
        }
        for settings in (_CONFIG, own):
            for table, values in settings.items():
                for key, value in values.items():
                    self._set(table, key, value)

    def _set(self, table, key, value):
        set_value(self._home / "config" / "config.toml", table, key, value)

    @property
    def _genesis_file(self):
        return self._home / "config" / "genesis.json"

    def _hand_over_the_key(self):
        """Move the key out of the node's home, so that only the signer can sign."""
        self.key_file.parent.mkdir(mode=0o700)
        (self._home / "config" / "priv_validator_key.json").rename(self.key_file)
        self.key_file.chmod(0o600)
        (self._home / "data" / "priv_validator_state.json").unlink()


def _unix_seconds(rfc3339):
    whole, _, fraction = rfc3339.removesuffix("Z").partition(".")
    return datetime.fromisoformat(whole).replace(tzinfo=UTC).timestamp() + float(f"0.{fraction or 0}")


def set_value(file, table, key, value):
    """Change one existing setting in a node's TOML file, keeping all others."""
    text = re.sub(r"(?m)^ +", "", file.read_text())
    start = 0 if not table else text.index(f"\n[{table}]\n") + 1
    following = re.compile(r"^\[", re.MULTILINE).search(text, start + 1)
    end = following.start() if following else len(text)
    literal = value if value in ("true", "false") else json.dumps(value)
    section, count = re.subn(rf"^{key} = .*$", lambda _: f"{key} = {literal}", text[start:end], flags=re.MULTILINE)
    assert count == 1, f"[{table}] {key} occurs {count} times in {file}"
    file.write_text(text[:start] + section + text[end:])
