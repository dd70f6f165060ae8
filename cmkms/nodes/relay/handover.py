"""Pass a relay's open connections to the process that replaces it, so that neither the node nor a replica reconnects.

A node that reconnects may have used another signer in between, so the guards would have to be verified again, which
can cost a block. A connection that never closes needs no verification.

The running relay listens on an abstract Unix socket. A relay that starts with the same identity and addresses connects
to it and waits. When the first is told to stop, it sends the second that socket, its connections and their session
keys. Both must run as the same user, who can read the relay's identity key in any case.
"""

import asyncio
import hashlib
import os
import socket
import struct
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from msgspec import Struct, msgpack

from cmkms.core.errors import BrokenInvariantError
from cmkms.nodes.relay.config import RelayConfig
from cmkms.nodes.relay.dispatcher import NodeState
from cmkms.nodes.relay.replica_list import ListState
from cmkms.privval.session import SessionState

ACCEPT_SECONDS: Final = 2.0
"""How long a successor has to confirm that it has the connections, before they are closed instead."""
_FORMAT: Final = 1
"""Part of the socket's name, so that releases with different messages do not find each other."""
_MAX_BYTES: Final = 1 << 16
_MAX_DESCRIPTORS: Final = 253
"""The kernel's limit for one message (`SCM_MAX_FD`)."""
_CREDENTIALS: Final = struct.Struct("iII")
"""`struct ucred`: the process, user and group IDs."""


class ConnectionState(Struct, frozen=True):
    """A connection's session, with the number of responses that a replica still owes, or what is known of the node."""

    session: SessionState
    owed: int = 0
    node: NodeState = NodeState()
    replica_list: ListState | None = None
    """The relay's list, which accompanies the node's connection. An older release does not send it."""


class OpenConnection(NamedTuple):
    """A connection that is being handed over. In a sequence of them, the node's comes first."""

    descriptor: int
    state: ConnectionState


def export(transport: asyncio.Transport | None, state: ConnectionState) -> OpenConnection | None:
    """Describe a connection for a successor, or return None if it has closed or has unsent data."""
    if transport is None or transport.is_closing() or transport.get_write_buffer_size():
        return None
    return OpenConnection(transport.get_extra_info("socket").fileno(), state)


class Handover:
    """This process's place among the relays with the same settings: it either serves the node, or waits its turn."""

    def __init__(self, config: RelayConfig, relay_id: str) -> None:
        settings = f"{_FORMAT} {relay_id} {config.node} {config.listen}"
        self._name = f"\0cmkms-relay/{hashlib.sha256(os.fsencode(settings)).hexdigest()}"
        self._predecessor: socket.socket | None = None
        self._listening: socket.socket | None = None
        self._join()

    @property
    def is_waiting(self) -> bool:
        return self._predecessor is not None

    def _join(self) -> None:
        """Connect to the running relay to wait for it or, if there is none, listen for a successor.

        If both fail, there is no handover, and the node and the replicas reconnect after a restart.
        """
        with suppress(OSError), _new_socket() as sock:
            is_relay_running = sock.connect_ex(self._name) == 0
            if not is_relay_running:
                sock.bind(self._name)
                sock.listen()
                self._listening = sock.dup()
            elif _is_same_user(sock):
                self._predecessor = sock.dup()

    async def inherit(self) -> list[OpenConnection]:
        """Wait until any running relay has stopped, and return the connections that it has left to this one."""
        while (predecessor := self._predecessor) is not None:
            await _readable(predecessor)
            self._predecessor = None
            with suppress(OSError), predecessor:
                message, descriptors, _, _ = socket.recv_fds(predecessor, _MAX_BYTES, _MAX_DESCRIPTORS)
                if message:
                    # Confirm receipt. If that fails, the old relay has timed out and shut these connections down.
                    with suppress(OSError):
                        predecessor.send(b"\1")
                    # The first descriptor is the handover socket itself, and the rest are the connections.
                    self._listening = socket.socket(fileno=descriptors[0])
                    states = msgpack.decode(message, type=list[ConnectionState])
                    return [*map(OpenConnection, descriptors[1:], states, strict=False)]
            self._join()  # The old relay has crashed, and another may have taken its place.
        return []

    def next_successor(self) -> socket.socket | None:
        """Return the connection from the relay that has waited longest, or None if none is waiting."""
        while self._listening is not None:
            try:
                self._listening.settimeout(0)
                successor, _ = self._listening.accept()
            except OSError:
                break
            if _is_same_user(successor) and _is_open(successor):
                return successor
            successor.close()
        return None

    def hand_over(self, successor: socket.socket, connections: Sequence[OpenConnection]) -> bool:
        """Send the connections, and return True if the successor has them. The caller must not use them again.

        This blocks the event loop, so that nothing more is read or written here.
        """
        if self._listening is None:
            raise BrokenInvariantError("a relay has a successor although none can reach it")
        descriptors = [self._listening.fileno(), *(connection.descriptor for connection in connections)]
        with suppress(OSError), successor:
            successor.settimeout(ACCEPT_SECONDS)
            socket.send_fds(successor, [msgpack.encode([connection.state for connection in connections])], descriptors)
            if successor.recv(1):
                return True
        # The successor did not confirm, but may hold copies of the descriptors. If it has hung, those would keep the
        # connections open, so the replicas would not notice that the node is lost, and the next relay would wait for
        # it. A shutdown affects all copies.
        for descriptor in descriptors:
            with suppress(OSError), socket.socket(fileno=os.dup(descriptor)) as sock:
                sock.shutdown(socket.SHUT_RDWR)
        return False

    def close(self) -> None:
        for sock in (self._predecessor, self._listening):
            if sock is not None:
                sock.close()


def _new_socket() -> socket.socket:
    return socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)


def _is_same_user(sock: socket.socket) -> bool:
    """Check the process at the other end, because an abstract socket has no permissions."""
    _, user, _ = _CREDENTIALS.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
    return bool(user == os.geteuid())


def _is_open(successor: socket.socket) -> bool:
    """Return True unless the successor has exited.

    It sends nothing while it waits, so a read would block if it is alive, and returns end-of-file if it is not.
    """
    try:
        successor.recv(1, socket.MSG_DONTWAIT)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


async def _readable(sock: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    ready = asyncio.Event()
    loop.add_reader(sock.fileno(), ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(sock.fileno())
