"""The floor benchmark on cmkms's own stack: Python, uvloop, mutual TLS 1.3 and one Ed25519 signature.

It still does no parsing, decision-making, logging or metrics. Its distance from the floor is the cost of the libraries,
and cmkms's distance from it is the cost of our own code.
"""

from __future__ import annotations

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


class Counted(asyncio.Protocol):
    """A protocol that splits the incoming stream into fixed-size messages."""

    transport: asyncio.Transport

    def __init__(self, size: int) -> None:
        self._size = size
        self._received = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        """Call `arrived` for each complete message."""
        before = self._received // self._size
        self._received += len(data)
        for _ in range(before, self._received // self._size):
            self.arrived()

    def arrived(self) -> None:
        """Handle one complete message."""
        raise NotImplementedError


class Follower(Counted):
    """A follower, which writes to disk and acknowledges each message from the leader."""

    def __init__(self, slots: Slots) -> None:
        super().__init__(ACCEPT_BYTES)
        self._slots = slots

    def arrived(self) -> None:
        self._slots.write()
        self.transport.write(bytes(ANSWER_BYTES))


class Leader:
    """The leader, which forwards a request, writes to disk, and signs after the first acknowledgment."""

    _node: asyncio.Transport

    def __init__(self, slots: Slots) -> None:
        self.followers: list[Followed] = []
        self._slots = slots
        self._asked = self._signed = 0
        _, self._secret_key = crypto_sign_seed_keypair(bytes(32))

    def ask(self, node: asyncio.Transport) -> None:
        """Handle a request from the node."""
        self._node = node
        self._asked += 1
        for follower in self.followers:
            follower.transport.write(bytes(ACCEPT_BYTES))
        # uvloop flushes writes after this callback returns, so defer the local disk write until then.
        asyncio.get_running_loop().call_soon(self._slots.write)

    def answered(self, follower: Followed) -> None:
        """Handle an acknowledgment from a follower."""
        if follower.answers == self._asked > self._signed:
            self._signed += 1
            self._node.write(crypto_sign(bytes(SIGN_BYTES), self._secret_key))


class Followed(Counted):
    """The leader's connection to a follower."""

    def __init__(self, leader: Leader) -> None:
        super().__init__(ANSWER_BYTES)
        self._leader = leader
        self.answers = 0

    def arrived(self) -> None:
        self.answers += 1
        self._leader.answered(self)


class Asked(Counted):
    """The leader's connection from the node."""

    def __init__(self, leader: Leader) -> None:
        super().__init__(REQUEST_BYTES)
        self._leader = leader

    def arrived(self) -> None:
        self._leader.ask(self.transport)


async def _follow(listener: socket.socket, number: int, path: Path, sync: bool) -> None:
    """Serve the leader until the process is terminated."""
    slots = Slots(path, sync=sync)
    tls = TlsCredentials(IDENTITIES[number]).accepting([IDENTITIES[0].public_key])
    server = await asyncio.get_running_loop().create_server(lambda: Follower(slots), sock=listener, ssl=tls)
    await _forever(server)


async def _lead(listener: socket.socket, others: Sequence[tuple[str, int]], path: Path, sync: bool) -> None:
    """Serve the node until the process is terminated."""
    loop = asyncio.get_running_loop()
    leader = Leader(Slots(path, sync=sync))
    for (host, port), identity in zip(others, IDENTITIES[1:], strict=True):
        tls = TlsCredentials(IDENTITIES[0]).dialing(identity.public_key)
        _, followed = await loop.create_connection(
            lambda: Followed(leader), host, port, ssl=tls, server_hostname="", ssl_handshake_timeout=CONNECT_SECONDS
        )
        leader.followers.append(followed)
    await _forever(await loop.create_server(lambda: Asked(leader), sock=listener))


async def _forever(server: asyncio.Server) -> None:
    gc.collect()
    gc.freeze()
    await server.serve_forever()


def follow(listener: socket.socket, number: int, path: Path, sync: bool) -> None:
    """Run a follower process."""
    uvloop.run(_follow(listener, number, path, sync))


def lead(listener: socket.socket, others: Sequence[tuple[str, int]], path: Path, sync: bool) -> None:
    """Run the leader process."""
    uvloop.run(_lead(listener, others, path, sync))


SKELETON: Final = Shape(follow, lead)
