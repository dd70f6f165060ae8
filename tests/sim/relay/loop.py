"""An asyncio event loop with virtual time and an in-memory network, for running the unmodified relay.

The clock jumps from one timer to the next, so a simulated day takes minutes. A connection is a pair of streams, and a
test can stall a host's traffic to simulate a partition.
"""

import asyncio
import contextvars
import errno
import selectors
from collections import deque
from collections.abc import Callable
from typing import NamedTuple


class _NoWaiting(selectors.SelectSelector):
    """A selector that advances virtual time instead of blocking."""

    now = 0.0

    def select(self, timeout=None):
        assert timeout is not None, "nothing will ever happen"
        self.now += max(timeout, 0.0)
        return []


class _Socket:
    """A stub socket that accepts and ignores options, which is all that cmkms needs."""

    def setsockopt(self, *_):
        pass


class End(asyncio.Transport):
    """One end of a connection. `machine` is the name of its host."""

    def __init__(self, network, machine, protocol):
        super().__init__()
        self.network = network
        self.machine = machine
        self.protocol = protocol
        self.far = None
        self.closing = False

    def write(self, data):
        if not self.closing:
            self.network.carry(self, data)

    def abort(self):
        if not self.closing:
            self.closing = True
            self.network.carry(self, None)
            self.network.loop.call_soon(self.protocol.connection_lost, None)

    close = abort

    def is_closing(self):
        return self.closing

    def set_write_buffer_limits(self, high=None, low=None):
        pass

    def get_extra_info(self, name, default=None):
        return {"socket": _Socket(), "peername": (self.far.machine, 0)}.get(name, default)

    def receive(self, data):
        """Handle incoming data, or a connection reset if `data` is None."""
        if self.closing:
            return
        if data is None:
            self.closing = True
            self.protocol.connection_lost(ConnectionResetError(errno.ECONNRESET, "reset"))
        else:
            self.protocol.data_received(data)


class Network:
    """Streams between hosts. Traffic to and from a held host is queued in order."""

    def __init__(self, loop):
        self.loop = loop
        self.listeners = {}
        self.held = {}
        self.delays = {}
        """The extra one-way delay of each distant host, in seconds."""
        self._last = {}

    def hold(self, machine):
        self.held.setdefault(machine, deque())

    def release(self, machine):
        for end, data in self.held.pop(machine, ()):
            self.carry(end, data)

    def carry(self, end, data):
        for machine in (end.machine, end.far.machine):
            if machine in self.held:
                self.held[machine].append((end, data))
                return
        delay = 0.0002 + self.delays.get(end.machine, 0.0) + self.delays.get(end.far.machine, 0.0)
        # Preserve the order within each stream. Timers with the same deadline may fire in any order.
        at = max(self.loop.time() + delay, self._last.get(end, 0.0) + 1e-7)
        self._last[end] = at
        if data is None:
            del self._last[end]
        self.loop.call_at(at, self._arrive, end, data)

    def _arrive(self, end, data):
        if end.far.machine in self.held:
            self.held[end.far.machine].append((end, data))
        else:
            end.far.receive(data)

    async def dial(self, machine, where):
        """Dial a listening address from `machine`, and return a handle for `connect` to complete."""
        while machine in self.held:  # noqa: ASYNC110 - time is virtual
            await asyncio.sleep(0.1)
        await asyncio.sleep(0.0002)
        if where not in self.listeners:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "nobody listens there")
        return _Dialled(machine, *self.listeners[where])

    def connect(self, dialled, make):
        near = End(self, dialled.machine, make())
        far = End(self, dialled.listener, dialled.answer())
        near.far = far
        far.far = near
        far.protocol.connection_made(far)
        near.protocol.connection_made(near)
        return near, near.protocol


class _Dialled(NamedTuple):
    machine: str
    listener: str
    answer: Callable[[], asyncio.Protocol]

    def close(self):
        """Do nothing, because the listener has not seen the connection yet."""


class _Server:
    def __init__(self, network, where):
        self._network = network
        self._where = where

    def close(self):
        self._network.listeners.pop(self._where, None)


class VirtualLoop(asyncio.SelectorEventLoop):
    """The simulated event loop. Each task belongs to a host, which its child tasks inherit (see `on`)."""

    def __init__(self):
        self._waiting = _NoWaiting()
        super().__init__(self._waiting)
        self.network = Network(self)

    def time(self):
        return self._waiting.now

    async def create_server(self, make, *_, sock=None, **__):
        self.network.listeners[sock] = _machine.get(), make
        return _Server(self.network, sock)

    async def dial(self, host, port, seconds=None, **_):
        """Stand in for `cmkms.common.tcp.dial`."""
        async with asyncio.timeout(seconds):
            return await self.network.dial(_machine.get(), f"{host}:{port}")

    async def sock_connect(self, _sock, address):
        raise AssertionError(f"dials {address} in earnest")

    async def create_connection(self, make, host=None, port=None, *, sock=None, **_):
        return self.network.connect(sock or await self.dial(host, port), make)

    async def dial_unix(self, path):
        """Stand in for `cmkms.common.tcp.connect_unix`."""
        return await self.network.dial(_machine.get(), path)

    async def create_unix_connection(self, make, path=None, *, sock=None, **_):
        return self.network.connect(sock or await self.dial_unix(path), make)


_machine = contextvars.ContextVar("machine")


def on(machine, job):
    """Start the coroutine `job` on the given host, and return its task."""
    context = contextvars.copy_context()
    context.run(_machine.set, machine)
    return asyncio.create_task(job, context=context)
