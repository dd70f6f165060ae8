"""Harness for migration tests: real tmkms and priv_val_server processes, and the replicas that replace them."""

import json
import sys
from pathlib import Path

import pytest

from judge.signer_process import run_cmkms
from tests.chain.node import Node, Transport
from tests.support.binaries import COMETBFT_0_38, REFERENCE_SIGNER, TMKMS, Unavailable, binary
from tests.support.logged_process import Child
from tests.support.old_signers import tmkms_config
from tests.support.ports import free_port
from tests.support.timeouts import wait_until

CHAIN = "moving-1"

# Time limit for a few half-second blocks with a signer that has just started.
_SECONDS = 60.0

_HALF_A_SECOND_BETWEEN_BLOCKS = {"timeout_commit": "500ms"}


class PrivValServer:
    """CometBFT's reference signer, with its key file and state file in one directory."""

    def __init__(self, directory, node):
        self.home = directory / "priv_val_server"
        self.home.mkdir()
        key = self.home / "priv_validator_key.json"
        self.state = self.home / "priv_validator_state.json"
        key.write_bytes(node.key_file.read_bytes())
        self.state.write_text('{"height": "0", "round": 0, "step": 0}')
        flags = [f"-addr={node.laddr}", f"-chain-id={CHAIN}", f"-priv-key={key}", f"-priv-state={self.state}"]
        self._node = node
        self._child = Child([str(binary(REFERENCE_SIGNER)), *flags], directory / "priv_val_server.log")

    def start(self):
        self._node.wait_until_it_listens_for_a_signer()
        self._child.start()

    def stop(self):
        self._child.stop()


class Tmkms:
    """tmkms in KIRA's layout: a `tmkms.toml` with container paths, next to `secrets/` and `state/`."""

    def __init__(self, directory, node):
        self.home = directory / "tmkms"
        for folder in ("secrets", "state"):
            (self.home / folder).mkdir(parents=True)
        tmkms = str(binary(TMKMS))
        secrets = self.home / "secrets"
        for command in (
            ["softsign", "import", str(node.key_file), str(secrets / "priv_validator_key.json")],
            ["softsign", "keygen", "-t", "consensus", str(secrets / "kms-identity.key")],
        ):
            done = Child([tmkms, *command], directory / "tmkms.log")
            done.start()
            assert done._process.wait(30) == 0, done.tail()
        self.state = self.home / "state" / f"{node.chain_id}-consensus.json"
        config = tmkms_config(
            node.chain_id,
            node.laddr,
            state=f"/tmkms/state/{self.state.name}",
            identity="/tmkms/secrets/kms-identity.key",
            key="/tmkms/secrets/priv_validator_key.json",
        )
        (self.home / "tmkms.toml").write_text(config)
        # tmkms runs outside a container here, so it gets a copy of the file with host paths.
        real = directory / "tmkms-here.toml"
        real.write_text(config.replace("/tmkms/", f"{self.home}/"))
        self._child = Child([tmkms, "start", "-c", str(real)], directory / "tmkms.log")

    def start(self):
        self._child.start()

    def stop(self):
        self._child.stop()


class Replicas:
    """Three cmkms replicas whose homes were created by `cmkms import`."""

    def __init__(self, directory, source, node):
        out = directory / "homes"
        names = ("a", "b", "c")
        nodes = [word for name in names for word in ("--replica", f"{name}=127.0.0.1:{free_port()}")]
        settings = ("--chain-id", CHAIN, "--validator-addr", node.laddr, "--http-addr", f"127.0.0.1:{free_port()}")
        self.imported = run_cmkms("import", str(source), *nodes, *settings, "--out", str(out))
        self.home = str(out / "a")
        argv = [sys.executable, "-m", "cmkms", "start", "--allow-unsafe-disk", "--log-format", "json", "--home"]
        self.children = [Child([*argv, str(out / name)], directory / f"{name}.log") for name in names]

    def start(self):
        for child in self.children:
            child.start()
        ready = Path(self.home) / "data" / "@control"
        wait_until(ready.exists, _SECONDS, "the first replica takes commands", self.children[0].tail)

    def stop(self):
        for child in self.children:
            child.stop()

    def first_signed(self):
        """Return the lowest height that any replica has logged as signed."""
        lines = [json.loads(line) for child in self.children for line in child.log.read_text().splitlines()]
        return min(line["height"] for line in lines if line["event"] == "signed")


def lay_out(directory, signer, ended):
    try:
        node = Node(directory, COMETBFT_0_38, Transport.TCP, CHAIN, consensus=_HALF_A_SECOND_BETWEEN_BLOCKS)
        ended.callback(node.close)
        old = signer(directory, node)
    except Unavailable as reason:
        pytest.skip(str(reason))
    ended.callback(old.stop)
    return node, old
