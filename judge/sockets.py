"""Async operations on non-blocking sockets, with no read-ahead and with kernel errors passed through.

A real node reads only when it expects a reply, which is why it can fail to notice that its signer has gone. The
simulated node must have the same blind spot.
"""

import asyncio
import contextlib
import socket
import struct
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

__all__ = ["ListenAddress", "accept", "drain", "listen", "peer_pid", "receive", "send_all"]

_BACKLOG: Final = 128
_RECEIVE_BYTES: Final = 65536

_CREDENTIALS: Final = struct.Struct("3i")
"""Linux's `struct ucred`: PID, UID and GID."""


@dataclass(frozen=True, slots=True)
class ListenAddress:
    """A node's privval listen address: a host and port, or the path of a Unix socket."""

    host: str = ""
    port: int = 0
    path: str = ""

    @classmethod
    def parse(cls, text: str) -> ListenAddress:
        """Parse `tcp://host:port`, `unix:///path` or a bare `host:port`, like `priv_validator_laddr`.

        Raises:
            ValueError: If `text` has none of these forms.
        """
        scheme, separator, rest = text.partition("://")
        if not separator:
            scheme = "tcp"
            rest = text
        if scheme == "unix" and rest:
            return cls(path=rest)
        host, _, port = rest.rpartition(":")
        if scheme != "tcp" or not host or not port.isdigit():
            raise ValueError(f"listen address {text!r}: expected tcp://host:port or unix:///path")
        return cls(host=host.strip("[]"), port=int(port))

    def resolved(self, listener: socket.socket) -> ListenAddress:
        """Return the address that `listener` is bound to, which has the assigned port if port 0 was requested."""
        if self.path:
            return self
        host, port = listener.getsockname()[:2]
        return ListenAddress(host=host, port=port)

    @property
    def family(self) -> socket.AddressFamily:
        """The socket family for this address."""
        if self.path:
            return socket.AF_UNIX
        return socket.AF_INET6 if ":" in self.host else socket.AF_INET

    def __str__(self) -> str:
        return f"unix://{self.path}" if self.path else f"tcp://{self.host}:{self.port}"


def listen(address: ListenAddress) -> socket.socket:
    """Return a non-blocking listening socket. A stale Unix socket is removed first, as an operator would do."""
    if address.path:
        path = Path(address.path)
        if path.is_socket():
            path.unlink(missing_ok=True)  # The signer may remove it at the same moment.
    listener = socket.socket(address.family, socket.SOCK_STREAM)
    if not address.path:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        listener.bind(address.path or (address.host, address.port))
        listener.listen(_BACKLOG)
    except OSError:
        listener.close()
        raise
    listener.settimeout(0)
    return listener


async def accept(listener: socket.socket, seconds: float) -> socket.socket:
    """Accept the next connection, or raise `TimeoutError` after `seconds`."""
    async with asyncio.timeout(seconds):
        while True:
            try:
                connection, _ = listener.accept()
            except BlockingIOError:
                await _wait_readable(listener)
                continue
            connection.settimeout(0)
            if connection.family != socket.AF_UNIX:
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return connection


async def receive(connection: socket.socket, seconds: float) -> bytes:
    """Wait for data and return it, or empty bytes at EOF. Raises `TimeoutError` or `OSError`."""
    async with asyncio.timeout(seconds):
        while True:
            try:
                return connection.recv(_RECEIVE_BYTES)
            except BlockingIOError:
                await _wait_readable(connection)


def drain(connection: socket.socket) -> bytes:
    """Return the contents of the kernel's receive buffer without waiting, ignoring errors and EOF."""
    data = b""
    with contextlib.suppress(OSError):
        while chunk := connection.recv(_RECEIVE_BYTES):
            data += chunk
    return data


def peer_pid(connection: socket.socket) -> int:
    """Return the PID of the process that connected to a Unix socket (`SO_PEERCRED`)."""
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    pid: int = _CREDENTIALS.unpack(credentials)[0]
    return pid


async def send_all(connection: socket.socket, data: bytes, seconds: float) -> None:
    """Send all of `data`, raising `TimeoutError` if the connection stalls for `seconds`."""
    view = memoryview(data)
    while view:
        async with asyncio.timeout(seconds):
            try:
                view = view[connection.send(view) :]
            except BlockingIOError:
                await _wait_writable(connection)


async def _wait_readable(sock: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    await _wait_for_event(lambda wake: loop.add_reader(sock, wake), lambda: loop.remove_reader(sock))


async def _wait_writable(sock: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    await _wait_for_event(lambda wake: loop.add_writer(sock, wake), lambda: loop.remove_writer(sock))


async def _wait_for_event(watch: Callable[[Callable[[], None]], object], unwatch: Callable[[], object]) -> None:
    ready = asyncio.Event()
    watch(ready.set)
    try:
        await ready.wait()
    finally:
        unwatch()
