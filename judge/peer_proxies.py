"""TCP proxies between replicas, for injecting network partitions and connection resets.

Each direction of each link has a valve that a test can close and open. A closed valve silently stalls traffic, like an
unplugged cable. The proxies never inspect the bytes that they forward.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
import threading
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import permutations
from typing import Final

__all__ = ["PeerProxies"]

_CHUNK_BYTES: Final = 65536
_DIAL_SECONDS: Final = 1.0

_CALL_SECONDS: Final = 5.0
"""Timeout for calls into the proxy thread. Its operations are all quick, so a timeout means that it has died."""

_LINGER_RESET: Final = struct.pack("ii", 1, 0)
"""`SO_LINGER` with a zero timeout, which makes `close` send an RST."""

_Link = tuple[str, str]
"""A (source, destination) pair of replica IDs."""


class PeerProxies:
    """One proxy for each ordered pair of replicas.

    `addresses` maps each replica ID to its listen address (host:port). The proxies run in a dedicated thread from
    construction until `close()`, and the methods may be called from any other thread. If a replica is down, its proxy
    accepts and immediately resets a connection that the real port would refuse.
    """

    def __init__(self, addresses: Mapping[str, str]) -> None:
        self._targets = {member: _host_port(address) for member, address in addresses.items()}
        links = list(permutations(self._targets, 2))
        self._valves = {link: asyncio.Event() for link in links}
        self._writers: dict[_Link, set[asyncio.StreamWriter]] = {link: set() for link in links}
        self._listeners = {link: _listener() for link in links}
        self._servers: list[asyncio.Server] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="peer proxies", daemon=True)
        self._thread.start()
        self.heal_all()
        asyncio.run_coroutine_threadsafe(self._serve(), self._loop).result(_CALL_SECONDS)

    def address(self, dialler: str, target: str) -> str:
        """Return the host:port that `dialler` must connect to in order to reach `target`."""
        host, port = self._listeners[dialler, target].getsockname()[:2]
        return f"{host}:{port}"

    def cut(self, one: str, other: str) -> None:
        """Partition two replicas from each other in both directions."""
        self._set([(one, other), (other, one)], passing=False)

    def cut_one_way(self, sender: str, receiver: str) -> None:
        """Block traffic from `sender` to `receiver` only."""
        self._set([(sender, receiver)], passing=False)

    def heal(self, one: str, other: str) -> None:
        """Heal the partition between two replicas. Stalled data is delivered, as TCP would retransmit it."""
        self._set([(one, other), (other, one)], passing=True)

    def isolate(self, member: str) -> None:
        """Partition one replica from all the others."""
        self._set([link for link in self._valves if member in link], passing=False)

    def heal_all(self) -> None:
        """Heal every partition."""
        self._set(self._valves, passing=True)

    def reset(self, one: str, other: str) -> None:
        """Reset (RST) every connection between two replicas. Unless partitioned, they can reconnect immediately."""

        def end() -> None:
            for writer in self._writers[one, other] | self._writers[other, one]:
                _reset(writer)

        self._call(end)

    def close(self) -> None:
        """Close all sockets and stop the thread. This is idempotent."""
        if self._loop.is_closed():
            return
        asyncio.run_coroutine_threadsafe(self._stop(), self._loop).result(_CALL_SECONDS)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(_CALL_SECONDS)
        self._loop.close()

    def _set(self, links: Iterable[_Link], *, passing: bool) -> None:
        valves = [self._valves[link] for link in links]

        def turn() -> None:
            for valve in valves:
                if passing:
                    valve.set()
                else:
                    valve.clear()

        self._call(turn)

    def _call(self, do: Callable[[], object]) -> None:
        """Run `do` in the proxy thread and wait for it to finish."""

        async def run() -> None:
            do()

        asyncio.run_coroutine_threadsafe(run(), self._loop).result(_CALL_SECONDS)

    async def _serve(self) -> None:
        for link, listener in self._listeners.items():
            self._servers.append(await asyncio.start_server(partial(self._accepted, link), sock=listener))

    async def _stop(self) -> None:
        for server in self._servers:
            server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await asyncio.sleep(0)  # closed transports release their sockets on the next loop iteration

    async def _accepted(self, link: _Link, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        if task is None:
            return
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        with contextlib.suppress(OSError, TimeoutError, asyncio.CancelledError):
            try:
                await self._forward(link, reader, writer)
            finally:
                _reset(writer)

    async def _forward(self, link: _Link, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        there = self._valves[link]
        back = self._valves[link[1], link[0]]
        if not (there.is_set() and back.is_set()):
            # A real partition would have dropped this connection attempt, so make the caller wait and then redial.
            await asyncio.gather(there.wait(), back.wait())
            return
        async with asyncio.timeout(_DIAL_SECONDS):
            target_reader, target_writer = await asyncio.open_connection(*self._targets[link[1]])
        pair = {writer, target_writer}
        self._writers[link] |= pair
        try:
            async with asyncio.TaskGroup() as pumps:
                pumps.create_task(_pump(reader, target_writer, there))
                pumps.create_task(_pump(target_reader, writer, back))
        except* OSError:
            await asyncio.gather(there.wait(), back.wait())  # a partition also delays the reset
        finally:
            self._writers[link] -= pair
            _reset(target_writer)


async def _pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, valve: asyncio.Event) -> None:
    """Forward data, and finally EOF, whenever the valve is open."""
    while data := await reader.read(_CHUNK_BYTES):
        await valve.wait()
        writer.write(data)
        await writer.drain()
    await valve.wait()
    writer.write_eof()


def _reset(writer: asyncio.StreamWriter) -> None:
    """Abort a connection with an RST, which is harmless if both sides have already closed it cleanly."""
    if not writer.transport.is_closing():
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _LINGER_RESET)
    writer.transport.abort()


def _listener() -> socket.socket:
    listener = socket.create_server(("127.0.0.1", 0))
    listener.setblocking(False)  # noqa: FBT003 - the method name explains the flag
    return listener


def _host_port(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)
