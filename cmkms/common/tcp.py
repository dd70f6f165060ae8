"""Resolves and dials hosts by name, and listens.

A dial uses the last known addresses while the resolver is slow, and changes to new ones as soon as there are any.
"""

from __future__ import annotations

import asyncio
import errno
import ipaddress
import os
import socket
from collections.abc import Awaitable, Callable, Iterable
from typing import Final, Protocol, TypeVar

from cmkms.config.model import HostPort
from cmkms.core.errors import UnavailableError
from cmkms.problems import Problem
from cmkms.problems.network import ListensOnLoopback

BACKLOG: Final = 64
"""Connections that wait for accept, which takes milliseconds."""

LOOK_UP_SECONDS: Final = 1.0
"""Minimum time between two lookups of a name, because failed dials repeat several times a second."""

HEAD_START_SECONDS: Final = 0.25
"""After this time without an answer, the next address is tried, too (RFC 8305, section 5)."""

_NON_BLOCKING: Final = socket.SOCK_STREAM | socket.SOCK_NONBLOCK


class _Closable(Protocol):
    def close(self) -> None: ...


_Connection = TypeVar("_Connection", bound=_Closable)


class Host:
    """A host name or IP address. `known`: its last known IP addresses."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._fixed = HostPort(name, 0).is_numeric
        self.known: tuple[str, ...] = (name,) if self._fixed else ()
        self._lookup: asyncio.Task[None] | None = None
        self._looked_up_at = float("-inf")

    async def get(self) -> tuple[str, ...]:
        """Return its addresses. Waits only for the first answer.

        Raises OSError (socket.gaierror) or UnicodeError if the name never resolved.
        """
        lookup = self._current_lookup()
        if not self.known and lookup is not None:
            # Shielded, because a lookup cannot be cancelled, and the next dial uses its answer.
            await asyncio.shield(lookup)
        return self.known

    async def dial(self, connect: Callable[[str], Awaitable[_Connection]]) -> _Connection:
        """Connect to the first of its addresses that accepts. Starts again if the name gets new addresses meanwhile.

        Raises what `get` raises, ConnectionRefusedError if every address refuses, else OSError.
        """
        if self._fixed:
            return await connect(self._name)
        while True:
            hosts = await self.get()
            dialling = asyncio.timeout(None)
            try:
                async with dialling:
                    watching = asyncio.create_task(self._watch_for_new_addresses(hosts, dialling))
                    try:
                        return await (connect(hosts[0]) if len(hosts) == 1 else _dial_first(hosts, connect))
                    finally:
                        watching.cancel()
            except TimeoutError:
                if not dialling.expired():
                    raise

    async def _watch_for_new_addresses(self, hosts: tuple[str, ...], dialling: asyncio.Timeout) -> None:
        """End a dial of these addresses as soon as there are others."""
        while set(hosts) == set(self.known):
            if (lookup := self._current_lookup()) is not None:
                await asyncio.wait({lookup})
            else:
                await asyncio.sleep(LOOK_UP_SECONDS)
        dialling.reschedule(asyncio.get_running_loop().time())

    def _current_lookup(self) -> asyncio.Task[None] | None:
        loop = asyncio.get_running_loop()
        if (
            self._lookup is None
            and not self._fixed
            and (not self.known or loop.time() - self._looked_up_at >= LOOK_UP_SECONDS)
        ):
            self._lookup = loop.create_task(self._look_up())
        return self._lookup

    async def _look_up(self) -> None:
        loop = asyncio.get_running_loop()
        self._looked_up_at = loop.time()
        try:
            found = await loop.getaddrinfo(self._name, None, type=socket.SOCK_STREAM)
            self.known = tuple(dict.fromkeys(str(entry[4][0]) for entry in found))
        except (OSError, UnicodeError):
            # Keep the last addresses while the resolver fails.
            if not self.known:
                raise
        finally:
            self._lookup = None


async def _dial_first(hosts: tuple[str, ...], connect: Callable[[str], Awaitable[_Connection]]) -> _Connection:
    """Connect to the first address that accepts. Retry refused ones while another is silent."""
    failed: OSError = ConnectionRefusedError(errno.ECONNREFUSED, "nothing listens there")
    untried, refused = [*hosts], list[str]()
    trying: dict[asyncio.Future[_Connection], str] = {}
    try:
        while untried or trying:
            if untried:
                host = untried.pop(0)
                trying[asyncio.ensure_future(connect(host))] = host
            pause = HEAD_START_SECONDS if untried or refused else None
            done, _ = await asyncio.wait(trying, timeout=pause, return_when=asyncio.FIRST_COMPLETED)
            if not done and not untried:
                untried, refused = refused, []
            for attempt in done:
                try:
                    connection = attempt.result()
                except ConnectionRefusedError:
                    refused.append(trying.pop(attempt))
                except OSError as error:
                    del trying[attempt]
                    if isinstance(failed, ConnectionRefusedError):
                        failed = error
                else:
                    del trying[attempt]
                    return connection
    finally:
        for attempt in trying:
            attempt.cancel()
            attempt.add_done_callback(_close_unused)
    raise failed


def _close_unused(attempt: asyncio.Future[_Connection]) -> None:
    """Close a connection that is not needed: a node would serve it as a second signer."""
    if not attempt.cancelled() and attempt.exception() is None:
        attempt.result().close()


async def connect(host: str, port: int, seconds: float | None = None) -> socket.socket:
    """Connect to an IP address. Raises OSError, which is a TimeoutError after `seconds` without a response."""
    # The protocol is explicit for the same reason as in `_listen`.
    sock = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, _NON_BLOCKING, socket.IPPROTO_TCP)
    try:
        code = sock.connect_ex((host, port))
        # A local port refuses at once, which saves a timer and an iteration of the event loop.
        if code == errno.EINPROGRESS and not (code := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)):
            await _writable(sock, seconds)
            code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        # The kernel may choose the dialled port as the local one: then the socket connects to itself.
        if not code and sock.getsockname() == sock.getpeername():
            code = errno.ECONNREFUSED
    except BaseException:
        sock.close()
        raise
    return _connected(sock, code)


async def connect_unix(path: str) -> socket.socket:
    """Connect to a Unix socket, which accepts or fails immediately. Raises OSError."""
    os.stat(path)  # noqa: PTH116 - fails like `connect` if the node is down, at a fraction of the cost of a socket
    sock = socket.socket(socket.AF_UNIX, _NON_BLOCKING)
    try:
        code = sock.connect_ex(path)
    except BaseException:
        sock.close()
        raise
    return _connected(sock, code)


def _connected(sock: socket.socket, code: int) -> socket.socket:
    """Return the socket if `code` is 0. Otherwise close it, and raise the OSError for that code."""
    if code:
        sock.close()
        raise OSError(code, os.strerror(code))
    return sock


async def _writable(sock: socket.socket, seconds: float | None) -> None:
    loop, descriptor, ready = asyncio.get_running_loop(), sock.fileno(), asyncio.Event()
    loop.add_writer(descriptor, ready.set)
    try:
        async with asyncio.timeout(seconds):
            await ready.wait()
    finally:
        loop.remove_writer(descriptor)


_ADVICE: Final = {
    errno.EADDRINUSE: "another process listens there (see `ss -ltnp`); stop it, or choose another address",
    errno.EACCES: "ports below 1024 need a privilege that a signer should not have; choose a higher port",
    errno.EADDRNOTAVAIL: "no interface of this machine has that address, as behind a cloud's NAT",
}


async def listen(address: HostPort) -> socket.socket:
    """Bind and listen; on IPv4 and IPv6 if the address means all interfaces.

    Raises UnavailableError. Retry then: a name or a tunnel may come up later.
    """
    try:
        if address.host in {"", "::"}:
            return _listen_everywhere(address)
        found = await asyncio.get_running_loop().getaddrinfo(
            address.host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
        return _listen(found[0][0], found[0][4])
    except (socket.gaierror, UnicodeError) as error:
        why = f"the name does not resolve ({getattr(error, 'strerror', None) or error})" + _everywhere(address)
    except OSError as error:
        why = _ADVICE.get(error.errno or 0, f"{error.strerror}; choose another address")
        if error.errno == errno.EADDRNOTAVAIL:
            why += _everywhere(address)
    raise UnavailableError(f"{address}: cannot listen: {why}")


def loopback_problem(address: HostPort, sock: socket.socket, others: Iterable[Iterable[str]] = ()) -> Problem | None:
    """Return a problem if `address` resolves to the loopback here, so that no other machine can connect.

    Debian maps a machine's own name to 127.0.1.1. `others`: the known IP addresses of each peer. If all peers share the
    address, they run on this machine.
    """
    ip = str(sock.getsockname()[0])
    is_shared = [ip in known for known in others]
    if address.is_loopback or not ipaddress.ip_address(ip).is_loopback or (is_shared and all(is_shared)):
        return None
    return ListensOnLoopback(str(address), address.host, address.port, ip)


def _everywhere(address: HostPort) -> str:
    return f". Write `:{address.port}` there, which is all interfaces, and restart"


def _listen_everywhere(address: HostPort) -> socket.socket:
    try:
        return _listen(socket.AF_INET6, ("::", address.port), dual_stack=True)
    except OSError as error:
        # The kernel may have no IPv6, or no IPv6 address.
        if address.host or error.errno not in {errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL}:
            raise
        return _listen(socket.AF_INET, ("0.0.0.0", address.port))  # noqa: S104 - asked for by `:PORT`


def _listen(family: int, address: tuple[object, ...], *, dual_stack: bool = False) -> socket.socket:
    # Only with an explicit protocol does asyncio disable Nagle's algorithm, which costs 44 ms per request.
    sock = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, int(not dual_stack))
        sock.bind(address)
        sock.listen(BACKLOG)
        sock.settimeout(0)
    except BaseException:
        sock.close()
        raise
    return sock
