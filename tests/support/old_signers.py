"""The files of a node that signs with its own key, or of tmkms, and the RPC of the chain on which they have voted."""

import json
import os
import shlex
import subprocess
from base64 import b64encode
from contextlib import contextmanager
from datetime import UTC, datetime

from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.file import encode_key, parse_key
from cmkms.keys.types import ED25519
from judge.signbytes import vote_sign_bytes
from tests.support.fake_rpc import ABSENT, NodeState, commit_entry
from tests.support.standalone_replica import KEY, precommit

CHAIN = f"moving-{os.getpid()}"
"""Each test process has its own chain, because cmkms looks for that chain's tmkms among all processes on the host."""
HEIGHT = 100
"""The latest block when a test begins. It has the old signer's last vote."""
OTHER_KEY = Ed25519Key(b"o" * 32)
NOBODY = 65534
REST = "11" * 20
"""The address that stands for all other validators."""


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def files_in(directory):
    """Return the content and mode of every file under `directory`, to compare before and after a command."""
    return {path: (path.read_bytes(), path.stat().st_mode) for path in directory.rglob("*") if path.is_file()}


def tmkms_config(chain_id, addr, *, state, identity, key):
    """Return a `tmkms.toml` that signs for one node with a key file."""
    return f"""
        [[chain]]
        id = "{chain_id}"
        key_format = {{ type = "hex" }}
        state_file = "{state}"
        [[validator]]
        chain_id = "{chain_id}"
        addr = "{addr}"
        secret_key = "{identity}"
        protocol_version = "v0.38"
        reconnect = true
        [[providers.softsign]]
        chain_ids = ["{chain_id}"]
        key_type = "consensus"
        path = "{key}"
    """


class Chain:
    """A chain on which the validator has a tenth of the power, and has voted for every block so far."""

    def __init__(self):
        self.id = CHAIN
        self.address = KEY.address
        self.others_power = 9
        self.height = HEIGHT
        self.missed = set()
        self._started_at = _now()
        self._times = {}
        self._precommits = {}

    @property
    def needs_validator(self):
        return self.others_power <= 2

    def add_block(self, *, has_vote, signed=None):
        """Commit a block. `signed` is the validator's precommit, if its signature matters."""
        height = self.height + 1
        self._times[height] = _now()
        self._precommits[height] = signed
        if not has_vote:
            self.missed.add(height)
        self.height = height

    def node_state(self):
        """Return what the validator's own node reports."""
        height = self.height
        return NodeState(
            chain_id=self.id,
            height=height,
            sync_info={"latest_block_time": self._time_of(height), "catching_up": False},
            own_address=self.address,
            powers_at=lambda _height: {self.address: 1, REST: self.others_power},
            commit_at=self._commit_at,
        )

    def _commit_at(self, height):
        if height > self.height:
            return None
        time = self._time_of(height)
        ours = ABSENT if height in self.missed else commit_entry(self.address, time)
        commit = {"round": 0}
        if signed := self._precommits.get(height):
            ours = commit_entry(
                self.address, _format(datetime.fromtimestamp(signed.time.seconds, UTC)), signed.signature
            )
            block = signed.block_id
            parts = {"total": block.parts_total, "hash": block.parts_hash.hex()}
            commit["block_id"] = {"hash": block.hash.hex(), "parts": parts}
        return commit | {"signatures": [ours, commit_entry(REST, time)]}

    def _time_of(self, height):
        return self._times.get(height, self._started_at)


def _now():
    return _format(datetime.now(UTC))


def _format(time):
    return time.strftime("%Y-%m-%dT%H:%M:%S.%fZ")


@contextmanager
def _idle_process(words, directory, environment, opens=os.devnull):
    """Yield the ID of a process with this command line, whose second word is `start`, and this working directory."""
    # To the shell, `start` is the name of a script. This one reports that it runs, and waits for its input to end.
    script = directory / "start"
    write(script, f"exec 3>{shlex.quote(str(opens))}; echo; read -r line\n")
    with subprocess.Popen(
        words, executable="/bin/sh", cwd=directory, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        process.stdout.readline()
        script.unlink()
        yield process.pid


class _Signer:
    """What both signers have. `path` is what an operator passes to `--from` and `--to`."""

    @property
    def key_aside(self):
        return self.key_file.with_name(f"{self.key_file.name}.moved-to-cmkms")

    @property
    def has_key(self):
        """Whether the signer would load the validator's key if it started."""
        return (
            self.key_file.exists()
            and parse_key(self.key_file.read_bytes(), self.key_file, ED25519).pub_key == KEY.pub_key
        )

    @property
    def state(self):
        return json.loads(self.state_file.read_text())

    def files(self):
        return files_in(self.directory)

    def edit(self, old, new):
        content = self.config_file.read_bytes()
        assert old.encode() in content
        self.config_file.write_bytes(content.replace(old.encode(), new.encode()))


class NodeHome(_Signer):
    """The home of a node that serves RPC at the URL `rpc`. The paths are written into config.toml as they are given."""

    def __init__(
        self, directory, rpc, key_path="config/priv_validator_key.json", state_path="data/priv_validator_state.json"
    ):
        self.path = self.directory = directory
        self.config_file = directory / "config" / "config.toml"
        self.key_file = directory / key_path
        self.state_file = directory / state_path
        self.init_flags = ()
        write(
            self.config_file,
            "# This is a TOML config file.\n"
            'proxy_app = "tcp://127.0.0.1:26658"\n'
            'genesis_file = "config/genesis.json"\n'
            f'priv_validator_key_file = "{key_path}"\n'
            f'priv_validator_state_file = "{state_path}"\n'
            "\n# TCP or UNIX socket address for CometBFT to listen on for a signer\n"
            'priv_validator_laddr = ""  # Ask before changing this.\n'
            f'\n[rpc]\nladdr = "{rpc.replace("http", "tcp")}"\n'
            "\n[consensus]\ndouble_sign_check_height = 0\n",
        )
        write(directory / "config" / "genesis.json", json.dumps({"chain_id": CHAIN}))
        self.write_key(KEY)
        self.record_precommit(HEIGHT)

    def write_key(self, key):
        write(self.key_file, encode_key(key).decode())
        self.key_file.chmod(0o600)

    def record_precommit(self, height, key=KEY):
        sign_bytes = vote_sign_bytes(CHAIN, precommit(height))
        signed = {"signature": b64encode(key.sign(sign_bytes)).decode(), "signbytes": sign_bytes.hex().upper()}
        write(self.state_file, json.dumps({"height": str(height), "round": 0, "step": 3, **signed}))

    def use_signer_at(self, address):
        self.edit('priv_validator_laddr = ""', f'priv_validator_laddr = "{address}"')

    def running(self, *flags, **environment):
        """Yield the ID of an idle process that has this node's database open, and listens for no signer."""
        lock = self.directory / "data" / "blockstore.db" / "LOCK"
        lock.parent.mkdir(exist_ok=True)
        return _idle_process(["simd", "start", *flags], self.directory, environment, opens=lock)

    def start_without_key(self):
        """Do what a node does if it finds no key file: generate a dummy key, and reset the state."""
        self.write_key(OTHER_KEY)
        write(self.state_file, '{"height": "0", "round": 0, "step": 0}')


class TmkmsHome(_Signer):
    """The directory of a tmkms that dials `address`. In a container, its configuration sees it as `mounted_at`."""

    def __init__(self, directory, rpc, address, mounted_at=None):
        self.directory = directory
        self.path = self.config_file = directory / "tmkms.toml"
        self.key_file = directory / "secrets" / "consensus.key"
        self.state_file = directory / "state" / "consensus.json"
        self.init_flags = ("--rpc", rpc)
        root = mounted_at or directory
        paths = {"state": "state/consensus.json", "identity": "secrets/identity.key", "key": "secrets/consensus.key"}
        write(self.path, tmkms_config(CHAIN, address, **{name: f"{root}/{path}" for name, path in paths.items()}))
        self.write_key(KEY)
        self.record_precommit(HEIGHT)

    def write_key(self, key):
        write(self.key_file, b64encode(key.expose_secret()[:32]).decode())
        self.key_file.chmod(0o600)

    def record_precommit(self, height):
        self._record(height, step=2)

    def record_prevote(self, height):
        self._record(height, step=1)

    def _record(self, height, step):
        write(self.state_file, json.dumps({"height": str(height), "round": "0", "step": step, "block_id": None}))

    def running(self, *flags, directory=None, **environment):
        """Yield the ID of an idle process that looks like tmkms. Without arguments, it names this configuration."""
        if not (flags or directory or environment):
            flags = ("-c", self.path)
        return _idle_process(["tmkms", "start", *flags], directory or self.directory.parent, environment)
