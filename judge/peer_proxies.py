"""TCP proxies between replicas, for injecting network partitions and connection resets.

Each direction of each link has a gate that a test can close and open. A closed gate stalls traffic without an error, as
a real partition does. The proxies never inspect the bytes that they forward.
"""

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
        self._targets = {member: _split_address(address) for member, address in addresses.items()}
        links = list(permutations(self._targets, 2))
        self._gates = {link: asyncio.Event() for link in links}
        self._writers: dict[_Link, set[asyncio.StreamWriter]] = {link: set() for link in links}
        self._listeners = {link: _create_listener() for link in links}
        self._servers: list[asyncio.Server] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="peer proxies", daemon=True)
        self._thread.start()
        self.heal_all()
        asyncio.run_coroutine_threadsafe(self._serve(), self._loop).result(_CALL_SECONDS)

    def address(self, source: str, target: str) -> str:
        """Return the host:port that `source` must connect to in order to reach `target`."""
        host, port = self._listeners[source, target].getsockname()[:2]
        return f"{host}:{port}"

    def cut(self, one: str, other: str) -> None:
        """Partition two replicas from each other in both directions."""
        self._set_gates([(one, other), (other, one)], is_open=False)

    def cut_one_way(self, sender: str, receiver: str) -> None:
        """Block traffic from `sender` to `receiver` only."""
        self._set_gates([(sender, receiver)], is_open=False)

    def heal(self, one: str, other: str) -> None:
        """Heal the partition between two replicas. Stalled data is delivered, as TCP would retransmit it."""
        self._set_gates([(one, other), (other, one)], is_open=True)

    def isolate(self, member: str) -> None:
        """Partition one replica from all the others."""
        self._set_gates([link for link in self._gates if member in link], is_open=False)

    def heal_all(self) -> None:
        """Heal every partition."""
        self._set_gates(self._gates, is_open=True)

    def reset(self, one: str, other: str) -> None:
        """Reset (RST) every connection between two replicas. Unless partitioned, they can reconnect immediately."""

        def reset_connections() -> None:
            for writer in self._writers[one, other] | self._writers[other, one]:
                _abort(writer)

        self._call_in_thread(reset_connections)

    def close(self) -> None:
        """Close all sockets and stop the thread. This is idempotent."""
        if self._loop.is_closed():
            return
        asyncio.run_coroutine_threadsafe(self._stop(), self._loop).result(_CALL_SECONDS)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(_CALL_SECONDS)
        self._loop.close()

    def _set_gates(self, links: Iterable[_Link], *, is_open: bool) -> None:
        gates = [self._gates[link] for link in links]

        def apply() -> None:
            for gate in gates:
                if is_open:
                    gate.set()
                else:
                    gate.clear()

        self._call_in_thread(apply)

    def _call_in_thread(self, action: Callable[[], object]) -> None:
        """Run `action` in the proxy thread and wait for it to finish."""

        async def run() -> None:
            action()

        asyncio.run_coroutine_threadsafe(run(), self._loop).result(_CALL_SECONDS)

    async def _serve(self) -> None:
        for link, listener in self._listeners.items():
            self._servers.append(await asyncio.start_server(partial(self._handle_connection, link), sock=listener))

    async def _stop(self) -> None:
        for server in self._servers:
            server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await asyncio.sleep(0)  # closed transports release their sockets on the next loop iteration

    async def _handle_connection(self, link: _Link, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        if task is None:
            return
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        with contextlib.suppress(OSError, TimeoutError, asyncio.CancelledError):
            try:
                await self._forward(link, reader, writer)
            finally:
                _abort(writer)

    async def _forward(self, link: _Link, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        source, target = link
        outbound = self._gates[source, target]
        inbound = self._gates[target, source]
        if not (outbound.is_set() and inbound.is_set()):
            # A real partition would have dropped this connection attempt, so make the caller wait and then redial.
            await asyncio.gather(outbound.wait(), inbound.wait())
            return
        async with asyncio.timeout(_DIAL_SECONDS):
            target_reader, target_writer = await asyncio.open_connection(*self._targets[target])
        pair = {writer, target_writer}
        self._writers[link] |= pair
        try:
            async with asyncio.TaskGroup() as pumps:
                pumps.create_task(_pump(reader, target_writer, outbound))
                pumps.create_task(_pump(target_reader, writer, inbound))
        except* OSError:
            await asyncio.gather(outbound.wait(), inbound.wait())  # a partition also delays the reset
        finally:
            self._writers[link] -= pair
            _abort(target_writer)


async def _pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, gate: asyncio.Event) -> None:
    """Forward data, and finally EOF, whenever the gate is open."""
    while data := await reader.read(_CHUNK_BYTES):
        await gate.wait()
        writer.write(data)
        await writer.drain()
    await gate.wait()
    writer.write_eof()


def _abort(writer: asyncio.StreamWriter) -> None:
    """Abort a connection with an RST, which is harmless if both sides have already closed it cleanly."""
    if not writer.transport.is_closing():
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _LINGER_RESET)
    writer.transport.abort()


def _create_listener() -> socket.socket:
    listener = socket.create_server(("127.0.0.1", 0))
    listener.setblocking(False)  # noqa: FBT003 - the method name explains the flag
    return listener


def _split_address(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)
