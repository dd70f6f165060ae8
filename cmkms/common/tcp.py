"""TCP helpers: dialing by host name (Happy Eyeballs) and listening.

A dial uses the last known addresses while DNS is slow, and switches as soon as new addresses are available.
"""

from __future__ import annotations

import asyncio
import errno
import ipaddress
import os
import socket
import struct
from collections import deque
from collections.abc import Awaitable, Callable, Generator, Iterable
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final, Protocol, TypeVar

from cmkms.common.background import in_background
from cmkms.common.dns import LOOK_UP_SECONDS, DnsHost, ResolveError, host_named
from cmkms.config.model import HostPort
from cmkms.core.errors import UnavailableError
from cmkms.problems import Problem
from cmkms.problems.network import ListensOnLoopback

BACKLOG: Final = 64
"""The listen backlog. Connections are accepted within milliseconds."""

HEAD_START_SECONDS: Final = 0.25
"""How long to wait for one address before also trying the next (RFC 8305, section 5)."""

_NON_BLOCKING: Final = socket.SOCK_STREAM | socket.SOCK_NONBLOCK
_TCP_INFO: Final = struct.Struct("=56xI8xI76xI")
"""`tcpi_last_ack_recv` (ms), `tcpi_rtt` and `tcpi_min_rtt` (microseconds) in Linux's `struct tcp_info`."""
_DELAYED_ACK_SECONDS: Final = 0.04
"""How much the smoothed estimate can exceed the real time, because the other end does not reply to a response."""


class _Closable(Protocol):
    def close(self) -> None: ...


_Connection = TypeVar("_Connection", bound=_Closable)


async def dial(
    host: DnsHost,
    connect: Callable[[str], Awaitable[_Connection]],
    turn: int | None = None,
    *,
    authenticates: bool = False,
) -> _Connection:
    """Connect to the first address that accepts, starting over if the name resolves to new addresses.

    With consecutive values of `turn`, each address of a family is tried first in turn. A caller that `authenticates`
    the other end may also reach the last addresses of a name that no longer exists.

    Raises `ConnectionRefusedError` if every address refuses, `ResolveError` if there is none, or another `OSError`.
    """
    if host.is_numeric:
        return await connect(host.name)
    while True:
        addresses = await host.get(even_if_gone=authenticates)
        if turn is not None:
            addresses = _rotated(addresses, turn)
        # If the addresses change, the watcher aborts the attempt by making this timeout expire, and we start over.
        cancel_scope = asyncio.timeout(None)
        try:
            async with cancel_scope:
                watcher = asyncio.create_task(
                    _watch_for_new_addresses(host, addresses, cancel_scope, even_if_gone=authenticates)
                )
                try:
                    if len(addresses) == 1:
                        return await connect(addresses[0])
                    return await _dial_first(addresses, connect)
                finally:
                    watcher.cancel()
        except TimeoutError:
            if not cancel_scope.expired():  # The connection attempt itself has timed out.
                raise


def dial_blocking(
    host: DnsHost, port: int, seconds: float | None, turn: int | None = None, *, authenticates: bool = False
) -> socket.socket:
    """Like `dial`, but block, and return a socket whose timeout is `seconds`. That timeout excludes DNS."""
    host.resolve(even_if_gone=authenticates)
    if host.is_numeric:
        sock = socket.create_connection((host.name, port), seconds)
    else:
        dialing = dial(host, partial(connect, port=port, seconds=seconds), turn, authenticates=authenticates)
        # `asyncio.run` would fail if this thread is already running an event loop, so use another.
        sock = in_background("dial", partial(asyncio.run, dialing)).result()
        sock.settimeout(seconds)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock


def _rotated(hosts: tuple[str, ...], turn: int) -> tuple[str, ...]:
    """Sort the addresses of each family, and rotate them by `turn` places. The preferred family stays first.

    Sorting makes successive turns reach every address, even if DNS keeps changing their order.
    """
    by_family: dict[bool, list[str]] = {}
    for host in hosts:
        is_ipv6 = ":" in host
        by_family.setdefault(is_ipv6, []).append(host)
    rotated = list[str]()
    for addresses in by_family.values():
        family = deque(sorted(addresses))
        family.rotate(-turn)
        rotated += family
    return tuple(rotated)


async def _watch_for_new_addresses(
    host: DnsHost, addresses: tuple[str, ...], cancel_scope: asyncio.Timeout, *, even_if_gone: bool
) -> None:
    """Abort the dial as soon as the name resolves to different addresses, or these may no longer be used."""
    while set(addresses) == set(host.usable(even_if_gone=even_if_gone)):
        lookup = host.refresh(LOOK_UP_SECONDS)
        if lookup.done():  # It is too soon for another lookup.
            await asyncio.sleep(HEAD_START_SECONDS)
        else:
            await asyncio.wrap_future(lookup)
    cancel_scope.reschedule(asyncio.get_running_loop().time())


async def _dial_first(hosts: tuple[str, ...], connect: Callable[[str], Awaitable[_Connection]]) -> _Connection:
    """Try the addresses in order, each with a head start over the next, and return the first connection.

    While some address has yet to respond, those that refused are tried again. If all fail, this raises the first error
    other than a refusal, or else `ConnectionRefusedError`.
    """
    failure: OSError = ConnectionRefusedError(errno.ECONNREFUSED, "nothing is listening there")
    untried = [*hosts]
    refused = list[str]()
    attempts: dict[asyncio.Future[_Connection], str] = {}
    try:
        while untried or attempts:
            if untried:
                host = untried.pop(0)
                attempts[asyncio.ensure_future(connect(host))] = host
            timeout = HEAD_START_SECONDS if untried or refused else None
            done, _ = await asyncio.wait(attempts, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
            if not done and not untried:  # Only silent addresses are left, so retry those that refused.
                untried = refused
                refused = []
            for attempt in done:
                try:
                    connection = attempt.result()
                except ConnectionRefusedError:
                    refused.append(attempts.pop(attempt))
                except OSError as error:
                    del attempts[attempt]
                    if isinstance(failure, ConnectionRefusedError):
                        failure = error
                else:
                    del attempts[attempt]
                    return connection
    finally:
        for attempt in attempts:
            attempt.cancel()
            attempt.add_done_callback(_close_unused)
    raise failure


def _close_unused(attempt: asyncio.Future[_Connection]) -> None:
    """Close a surplus connection, which a node would otherwise treat as a second signer."""
    if not attempt.cancelled() and attempt.exception() is None:
        attempt.result().close()


async def connect(host: str, port: int, seconds: float | None = None) -> socket.socket:
    """Connect to an IP address. Raises `OSError`, or specifically `TimeoutError` after `seconds` without a response."""
    # Name the protocol explicitly, because asyncio disables Nagle's algorithm only if it is IPPROTO_TCP.
    sock = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, _NON_BLOCKING, socket.IPPROTO_TCP)
    try:
        error_code = sock.connect_ex((host, port))
        if error_code == errno.EINPROGRESS:
            # A closed local port has refused by now, so checking at once saves a timer and an event loop iteration.
            error_code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if not error_code:
                await _wait_until_writable(sock, seconds)
                error_code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        # If nothing listens on a local port, the kernel may pick it as the source port and connect the socket to
        # itself.
        if not error_code and sock.getsockname() == sock.getpeername():
            error_code = errno.ECONNREFUSED
    except BaseException:
        sock.close()
        raise
    return _require_connected(sock, error_code)


async def connect_unix(path: str) -> socket.socket:
    """Connect to a Unix socket, which succeeds or fails immediately. Raises `OSError` on failure."""
    os.stat(path)  # noqa: PTH116 - fails like `connect` if the node is down, but is much cheaper than a socket
    sock = socket.socket(socket.AF_UNIX, _NON_BLOCKING)
    try:
        code = sock.connect_ex(path)
    except BaseException:
        sock.close()
        raise
    return _require_connected(sock, code)


def _require_connected(sock: socket.socket, code: int) -> socket.socket:
    """Return the socket if `code` is 0. Otherwise close it and raise the corresponding `OSError`."""
    if code:
        sock.close()
        raise OSError(code, os.strerror(code))
    return sock


async def _wait_until_writable(sock: socket.socket, seconds: float | None) -> None:
    loop = asyncio.get_running_loop()
    descriptor = sock.fileno()
    ready = asyncio.Event()
    loop.add_writer(descriptor, ready.set)
    try:
        async with asyncio.timeout(seconds):
            await ready.wait()
    finally:
        loop.remove_writer(descriptor)


@contextmanager
def given_to_loop(sock: socket.socket) -> Generator[None]:
    """Enclose the call that makes a transport of `sock`. The loop owns the descriptor, even if that call fails.

    asyncio closes a connection through its socket object, whereas uvloop closes the descriptor itself. If that happens
    during the call, as after an early reset, uvloop may leave the number in `sock`. Closing or collecting `sock` would
    then close whichever file has received that number since.
    """
    closes_socket_object = isinstance(asyncio.get_running_loop(), asyncio.BaseEventLoop)
    try:
        yield
    finally:
        if not closes_socket_object:
            sock.detach()


_ADVICE: Final = {
    errno.EADDRINUSE: (
        "another process is listening on it (see `ss -ltnp`); stop that process or choose another address"
    ),
    errno.EACCES: "ports below 1024 require a privilege that a signer should not have; choose a higher port",
    errno.EADDRNOTAVAIL: "no interface on this host has that address, which is common behind a cloud provider's NAT",
}


async def listen(address: HostPort) -> socket.socket:
    """Bind to `address` and listen, using both IPv4 and IPv6 for a wildcard address.

    Raises `UnavailableError` on failure. Callers should retry, because a DNS name or tunnel may come up later.
    """
    try:
        if address.host in {"", "::"}:
            return _listen_everywhere(address)
        addresses = await host_named(address.host).get(even_if_gone=True)
        ip = next((ip for ip in addresses if is_local(ip)), addresses[0])  # Prefer an address that this host has.
        return _listen(socket.AF_INET6 if ":" in ip else socket.AF_INET, (ip, address.port))
    except ResolveError as error:
        reason = f"the name does not resolve in DNS ({error.reason})" + _advise_all_interfaces(address)
    except OSError as error:
        reason = _ADVICE.get(error.errno or 0, f"{error.strerror}; choose another address")
        if error.errno == errno.EADDRNOTAVAIL:
            reason += _advise_all_interfaces(address)
    raise UnavailableError(f"cannot listen on {address}: {reason}")


def is_local(ip: str) -> bool:
    """Return False if no interface on this host has this IP address, which shows in a failure to bind to it."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in ip else socket.AF_INET) as probe:
            probe.bind((ip, 0))
    except OSError as error:
        return error.errno not in {errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT}
    return True


def loopback_problem(address: HostPort, sock: socket.socket, others: Iterable[Iterable[str]] = ()) -> Problem | None:
    """Return a problem if `address` resolves to loopback on this host, which keeps other hosts from connecting.

    Debian, for example, maps a host's own name to 127.0.1.1. `others` holds each peer's known IP addresses. If they all
    share this address, the peers run on this host and there is no problem.
    """
    ip = str(sock.getsockname()[0])
    if address.is_loopback or not ipaddress.ip_address(ip).is_loopback:
        return None
    peers = list(others)
    if peers and all(ip in peer_addresses for peer_addresses in peers):
        return None
    return ListensOnLoopback(str(address), address.host, address.port, ip)


def _advise_all_interfaces(address: HostPort) -> str:
    return f". Change the address to `:{address.port}` to listen on all interfaces, then restart"


def _listen_everywhere(address: HostPort) -> socket.socket:
    """Listen on all interfaces for both IPv6 and IPv4, or for IPv4 alone if the host has no IPv6."""
    try:
        return _listen(socket.AF_INET6, ("::", address.port), dual_stack=True)
    except OSError as error:
        lacks_ipv6 = error.errno in {errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL}
        requires_ipv6 = bool(address.host)  # The address is `[::]:PORT` rather than `:PORT`.
        if requires_ipv6 or not lacks_ipv6:
            raise
        return _listen(socket.AF_INET, ("0.0.0.0", address.port))  # noqa: S104 - requested with `:PORT`


def _listen(family: int, address: tuple[object, ...], *, dual_stack: bool = False) -> socket.socket:
    # asyncio disables Nagle's algorithm, which would add 44 ms per request, only if the protocol is explicit.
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


def _tcp_info(transport: asyncio.BaseTransport | None) -> tuple[int, ...]:
    """Return the fields of `_TCP_INFO`, with 0 for any that the kernel does not provide."""
    info = b""
    if transport is not None and not transport.is_closing():
        with suppress(OSError):
            info = transport.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    return _TCP_INFO.unpack(info.ljust(_TCP_INFO.size, b"\0"))


def kernel_silence(transport: asyncio.BaseTransport | None) -> float:
    """Return the seconds since the other host's last acknowledgment, or 0 for a Unix socket or a closed one."""
    silence_millis, _, _ = _tcp_info(transport)
    return silence_millis / 1e3


def kernel_round_trip(transport: asyncio.BaseTransport | None) -> float:
    """Return the round-trip time that the kernel has measured, in seconds, or 0 for a Unix socket or a closed one."""
    _, smoothed_micros, min_micros = _tcp_info(transport)
    # The smoothed estimate includes delayed acknowledgments. Subtract those, but stay above the minimum measured.
    lower_bound = min(min_micros, smoothed_micros) / 1e6
    without_delayed_acks = smoothed_micros / 1e6 - _DELAYED_ACK_SECONDS
    return float(max(lower_bound, without_delayed_acks))
