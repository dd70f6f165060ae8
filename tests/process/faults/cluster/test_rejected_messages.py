"""Messages that a key store rejects, tested with three replicas and a fake Vault Transit with a size limit."""

import asyncio
import json
from base64 import b64decode, b64encode
from contextlib import suppress
from dataclasses import replace

import pytest

from cmkms.config.home import Home
from cmkms.core.errors import OperatorError
from cmkms.keys.file import load_key_file
from cmkms.keys.identity import load_identity
from cmkms.replica.control.client import call
from cmkms.replica.control.requests import HandOver
from judge.errors import RemoteSignerError
from judge.values import MessageType
from tests.support.replica_processes import READY, eventually, signed, vote
from tests.support.screens import unwrapped
from tests.support.web_server import web

LIMIT = 2019
"""The largest message that a YubiHSM 2 can sign, in bytes."""


def transit(key):
    def answer(method, _path, body):
        if method == "GET":
            versions = {"1": {"public_key": b64encode(key.pub_key).decode()}}
            return 200, json.dumps({"data": {"type": "ed25519", "derived": False, "keys": versions}}).encode()
        if len(message := b64decode(json.loads(body)["input"])) > LIMIT:
            return 400, b'{"errors": ["message too long"]}'
        return 200, json.dumps({"data": {"signature": f"vault:v1:{b64encode(key.sign(message)).decode()}"}}).encode()

    return answer


def takes_the_lead(cluster, replica):
    """Ask for the leadership, which does not follow the node by itself while a busy host makes the store seem slow."""
    with suppress(OperatorError):  # It leads already, or an election is under way.
        call(Home(replica.home).control_socket, HandOver(to=replica.id))
    return cluster.leader() == replica.id


async def reject_then_sign(node, height):
    with pytest.raises(RemoteSignerError, match="key store rejected this message"):
        await signed(node, replace(vote(height), type=MessageType.PRECOMMIT, extension=b"x" * 2500))
    await signed(node, vote(height + 1))


async def test_oversized_extension_fails_on_leader_and_follower_but_next_vote_is_signed(unborn, node):
    cluster = unborn
    # Without the private key in memory, replicas can authenticate each other only by fingerprint.
    pins = {member: load_identity(Home(home).identity_file).public_key.hex() for member, home in cluster.homes.items()}
    with web(transit(load_key_file(cluster.replica("node-0").key_file))) as url:
        for replica in map(cluster.replica, cluster.members):
            replica.peers = tuple(f"{peer}#{pins[peer.partition('=')[0]]}" for peer in replica.peers)
            config = replica.home / "config.toml"
            lines = [line for line in config.read_text().splitlines() if not line.startswith("key ")]
            config.write_text("\n".join(['key = "vault-transit:validator"', *lines, f'[vault]\naddr = "{url}"\n']))
        cluster.start_all()
        await asyncio.to_thread(cluster.wait_ready, READY)
        await signed(node, vote(1))
        serving = cluster.replica(cluster.connected_to(node.address))
        home = ("--home", str(serving.home))
        await eventually(lambda: takes_the_lead(cluster, serving), cluster.logs, READY)
        await reject_then_sign(node, 2)
        await asyncio.to_thread(serving.command, "cluster", "handover", *home)
        await asyncio.to_thread(cluster.wait_leader, READY, other_than=serving.id)
        await reject_then_sign(node, 4)
        status = unwrapped(await asyncio.to_thread(serving.command, "status", *home))
    assert status.startswith("CAN SIGN")
    assert "rejected a message of 2,525 bytes" in status
