"""A validator's key moves from each signer that people come from to three replicas, and back.

The node is the only validator of its chain, so the present signer has signed every block. It is stopped just after a
block: during a vote, it might never get its answer from a signer that does not store signatures.
"""

import json
from pathlib import Path

import pytest

from judge.signer_process import run_cmkms
from tests.realnode.node import Node, Transport
from tests.realnode.other_signers import (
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
"""Builds everything before the first test. tmkms takes a quarter of an hour, once."""


class TheNodeItself:
    """The node signs with the key in its own home."""

    def __init__(self, _directory, node):
        self.home = node._home
        self._node = node
        node._set("", "priv_validator_laddr", "")
        (node._home / "config" / "priv_validator_key.json").write_bytes(node.key_file.read_bytes())
        (node._home / "data" / "priv_validator_state.json").write_text('{"height": "0", "round": 0, "step": 0}')

    def start(self):
        """Nothing to start: it is the node."""

    def stop(self):
        """The signer stops with the node, which from now on listens for another one."""
        self._node._set("", "priv_validator_laddr", self._node.laddr)


def stop_after_a_block(node):
    """Stop a node while it waits for the next height. Returns its last height."""
    height = node.height() + 1
    node.wait_for_height(height, _SECONDS)
    node.stop()
    return height


@pytest.mark.parametrize("signer", [Tmkms, PrivValServer, TheNodeItself])
def test_three_replicas_continue_after_another_signer(signer, tmp_path, ended):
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
    # It is the only validator, so the chain cannot skip a height.
    words = ("--from", str(old.home), "--yes", "--chain-waits", "--confirm", CHAIN)
    run_cmkms("cluster", "begin", CHAIN, "--home", replicas.home, *words)
    node.wait_for_height(last + 5, _SECONDS)
    node.check_commits(1, last + 4)
    assert replicas.first_signed() == last + 1


def sign_with_replicas(directory, node, ended):
    """Start replicas for a node's new key, and stop the node. Returns them, and the last height."""
    replicas = Replicas(directory, node.key_file, node)
    ended.callback(replicas.stop)
    replicas.start()
    run_cmkms("cluster", "begin", CHAIN, "--home", replicas.home, "--never-signed", "--yes")
    node.start()
    node.wait_for_height(5, _SECONDS)
    return replicas, stop_after_a_block(node)


@pytest.mark.parametrize(("signer", "form"), [(Tmkms, "tmkms"), (PrivValServer, "cometbft")])
def test_another_signer_continues_after_three_replicas(signer, form, tmp_path, ended):
    node, other = lay_out(tmp_path, signer, ended)
    replicas, last = sign_with_replicas(tmp_path, node, ended)
    other.state.write_text(run_cmkms("state", "export", CHAIN, "--home", replicas.home, "--to", form))
    replicas.stop()
    assert json.loads(other.state.read_text())["height"] == str(last)
    node.start()
    other.start()
    node.wait_for_height(last + 5, _SECONDS)
    node.check_commits(1, last + 4)


def test_the_node_itself_continues_after_three_replicas(tmp_path, ended):
    try:
        node = Node(tmp_path, COMETBFT_0_38, Transport.TCP, CHAIN, consensus=_HALF_A_SECOND_BETWEEN_BLOCKS)
    except Unavailable as reason:
        pytest.skip(str(reason))
    ended.callback(node.close)
    replicas, last = sign_with_replicas(tmp_path, node, ended)
    state = run_cmkms("state", "export", CHAIN, "--home", replicas.home, "--to", "cometbft")
    replicas.stop()
    itself = TheNodeItself(tmp_path, node)
    (itself.home / "config" / "priv_validator_key.json").write_bytes(
        (Path(replicas.home) / "priv" / "priv_validator_key.json").read_bytes()
    )
    (itself.home / "data" / "priv_validator_state.json").write_text(state)
    node.start()
    node.wait_for_height(last + 5, _SECONDS)
    node.check_commits(1, last + 4)
