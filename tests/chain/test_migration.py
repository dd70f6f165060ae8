"""Migration from tmkms, priv_val_server and a node's local key to three replicas, and back.

The node is the sole validator, so every block proves that the current signer works. The node is stopped right after a
block, because a signer that does not store signatures could not repeat an interrupted vote.
"""

import json
from pathlib import Path

import pytest

from judge.signer_process import run_cmkms
from tests.chain.node import Node, Transport
from tests.chain.other_signers import (
    _HALF_A_SECOND_BETWEEN_BLOCKS,
    _SECONDS,
    CHAIN,
    PrivValServer,
    Replicas,
    Tmkms,
    lay_out,
)
from tests.support.binaries import COMETBFT_0_38, REFERENCE_SIGNER, TMKMS, Unavailable

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(400)]

PROGRAMS = (COMETBFT_0_38, REFERENCE_SIGNER, TMKMS)
"""Binaries to build before the first test. The first build of tmkms takes about 15 minutes."""


class LocalSigner:
    """A node that signs locally, with the key in its own home."""

    def __init__(self, _directory, node):
        self.home = node._home
        self._node = node
        node._set("", "priv_validator_laddr", "")
        (node._home / "config" / "priv_validator_key.json").write_bytes(node.key_file.read_bytes())
        (node._home / "data" / "priv_validator_state.json").write_text('{"height": "0", "round": 0, "step": 0}')

    def start(self):
        """Do nothing, because the signer is part of the node."""

    def stop(self):
        """Switch the stopped node to listening for a remote signer."""
        self._node._set("", "priv_validator_laddr", self._node.laddr)


def stop_after_a_block(node):
    """Stop a node between two blocks and return its last height."""
    height = node.height() + 1
    node.wait_for_height(height, _SECONDS)
    node.stop()
    return height


@pytest.mark.parametrize("signer", [Tmkms, PrivValServer, LocalSigner])
def test_migration_from_another_signer(signer, tmp_path, ended):
    node, old = lay_out(tmp_path, signer, ended)
    node.start()
    old.start()
    node.wait_for_height(5, _SECONDS)
    replicas = Replicas(tmp_path, old.home, node)
    assert node.validator_address() in replicas.imported
    ended.callback(replicas.stop)
    last = stop_after_a_block(node)
    old.stop()
    replicas.start()
    node.start()
    # With a sole validator, the chain cannot skip a height.
    words = ("--from", str(old.home), "--yes")
    run_cmkms("cluster", "activate", CHAIN, "--home", replicas.home, *words)
    node.wait_for_height(last + 5, _SECONDS)
    node.check_commits(1, last + 4)
    assert replicas.first_signed() == last + 1


def sign_with_replicas(directory, node, ended):
    """Sign a few blocks with new replicas, stop the node, and return the replicas and the last height."""
    replicas = Replicas(directory, node.key_file, node)
    ended.callback(replicas.stop)
    replicas.start()
    run_cmkms("cluster", "activate", CHAIN, "--home", replicas.home, "--never-signed", "--yes")
    node.start()
    node.wait_for_height(5, _SECONDS)
    return replicas, stop_after_a_block(node)


@pytest.mark.parametrize(("signer", "form"), [(Tmkms, "tmkms"), (PrivValServer, "cometbft")])
def test_migration_to_another_signer(signer, form, tmp_path, ended):
    node, other = lay_out(tmp_path, signer, ended)
    replicas, last = sign_with_replicas(tmp_path, node, ended)
    other.state.write_text(run_cmkms("state", "export", CHAIN, "--home", replicas.home, "--to", form))
    replicas.stop()
    assert json.loads(other.state.read_text())["height"] == str(last)
    node.start()
    other.start()
    node.wait_for_height(last + 5, _SECONDS)
    node.check_commits(1, last + 4)


def test_migration_to_local_signing(tmp_path, ended):
    try:
        node = Node(tmp_path, COMETBFT_0_38, Transport.TCP, CHAIN, consensus=_HALF_A_SECOND_BETWEEN_BLOCKS)
    except Unavailable as reason:
        pytest.skip(str(reason))
    ended.callback(node.close)
    replicas, last = sign_with_replicas(tmp_path, node, ended)
    state = run_cmkms("state", "export", CHAIN, "--home", replicas.home, "--to", "cometbft")
    replicas.stop()
    itself = LocalSigner(tmp_path, node)
    (itself.home / "config" / "priv_validator_key.json").write_bytes(
        (Path(replicas.home) / "priv" / "priv_validator_key.json").read_bytes()
    )
    (itself.home / "data" / "priv_validator_state.json").write_text(state)
    node.start()
    node.wait_for_height(last + 5, _SECONDS)
    node.check_commits(1, last + 4)
