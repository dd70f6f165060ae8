"""The floor benchmark on cmkms's own stack: Python, uvloop, mutual TLS 1.3 and one Ed25519 signature.

It still does no parsing, decision-making, logging or metrics. Its distance from the floor is the cost of the libraries,
and cmkms's distance from it is the cost of our own code.
"""

import asyncio
import gc
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import Final, cast

import uvloop
from nacl.bindings import crypto_sign, crypto_sign_seed_keypair

from benchmarks.floor_harness import ACCEPT_BYTES, ANSWER_BYTES, CONNECT_SECONDS, REQUEST_BYTES, Shape, Slots
from cmkms.cluster.peers.tls import TlsCredentials
from cmkms.keys.identity import Identity

__all__ = ["SKELETON"]

SIGN_BYTES: Final = 120
IDENTITIES: Final = tuple(Identity.from_seed(bytes([number]) * 32) for number in range(3))
"""The identities of the leader and then the two followers."""


class FixedSizeProtocol(asyncio.Protocol):
    """A protocol that splits the incoming stream into fixed-size messages."""

    transport: asyncio.Transport

    def __init__(self, size: int) -> None:
        self._size = size
        self._received = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        """Call `message_received` for each complete message."""
        handled = self._received // self._size
        self._received += len(data)
        for _ in range(handled, self._received // self._size):
            self.message_received()

    def message_received(self) -> None:
        """Handle one complete message."""
        raise NotImplementedError


class Follower(FixedSizeProtocol):
    """A follower, which writes to disk and acknowledges each message from the leader."""

    def __init__(self, slots: Slots) -> None:
        super().__init__(ACCEPT_BYTES)
        self._slots = slots

    def message_received(self) -> None:
        self._slots.write()
        self.transport.write(bytes(ANSWER_BYTES))


class Leader:
    """The leader, which forwards a request, writes to disk, and signs after the first acknowledgment."""

    _node: asyncio.Transport

    def __init__(self, slots: Slots) -> None:
        self.followers: list[FollowerConnection] = []
        self._slots = slots
        self._requested = self._signed = 0
        _, self._secret_key = crypto_sign_seed_keypair(bytes(32))

    def handle_request(self, node: asyncio.Transport) -> None:
        """Forward a request from the node to the followers, and write it to disk."""
        self._node = node
        self._requested += 1
        for follower in self.followers:
            follower.transport.write(bytes(ACCEPT_BYTES))
        self._slots.write()

    def handle_acknowledgment(self, follower: FollowerConnection) -> None:
        """Sign if this is the first acknowledgment of the current request."""
        if follower.acknowledged == self._requested and self._signed < self._requested:
            self._signed += 1
            self._node.write(crypto_sign(bytes(SIGN_BYTES), self._secret_key))


class FollowerConnection(FixedSizeProtocol):
    """The leader's connection to a follower."""

    def __init__(self, leader: Leader) -> None:
        super().__init__(ANSWER_BYTES)
        self._leader = leader
        self.acknowledged = 0

    def message_received(self) -> None:
        self.acknowledged += 1
        self._leader.handle_acknowledgment(self)


class NodeConnection(FixedSizeProtocol):
    """The leader's connection from the node."""

    def __init__(self, leader: Leader) -> None:
        super().__init__(REQUEST_BYTES)
        self._leader = leader

    def message_received(self) -> None:
        self._leader.handle_request(self.transport)


async def _follow(listener: socket.socket, number: int, path: Path, sync: bool) -> None:
    """Serve the leader until the process is terminated."""
    slots = Slots(path, sync=sync)
    tls = TlsCredentials(IDENTITIES[number]).accepting([IDENTITIES[0].public_key])
    server = await asyncio.get_running_loop().create_server(lambda: Follower(slots), sock=listener, ssl=tls)
    await _serve_forever(server)


async def _lead(listener: socket.socket, follower_addresses: Sequence[tuple[str, int]], path: Path, sync: bool) -> None:
    """Serve the node until the process is terminated."""
    loop = asyncio.get_running_loop()
    leader = Leader(Slots(path, sync=sync))
    for (host, port), identity in zip(follower_addresses, IDENTITIES[1:], strict=True):
        tls = TlsCredentials(IDENTITIES[0]).dialing(identity.public_key)
        _, connection = await loop.create_connection(
            lambda: FollowerConnection(leader),
            host,
            port,
            ssl=tls,
            server_hostname="",
            ssl_handshake_timeout=CONNECT_SECONDS,
        )
        leader.followers.append(connection)
    server = await loop.create_server(lambda: NodeConnection(leader), sock=listener)
    await _serve_forever(server)


async def _serve_forever(server: asyncio.Server) -> None:
    gc.collect()
    gc.freeze()
    await server.serve_forever()


def follow(listener: socket.socket, number: int, path: Path, sync: bool) -> None:
    """Run a follower process."""
    uvloop.run(_follow(listener, number, path, sync))


def lead(listener: socket.socket, follower_addresses: Sequence[tuple[str, int]], path: Path, sync: bool) -> None:
    """Run the leader process."""
    uvloop.run(_lead(listener, follower_addresses, path, sync))


SKELETON: Final = Shape(follow, lead)
