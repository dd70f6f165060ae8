"""TCP helpers: dialing, listening, and the kernel's measurements of a connection."""

import asyncio
import errno
import ipaddress
import os
import socket
import struct
from collections.abc import Generator, Iterable
from contextlib import contextmanager, suppress
from typing import Final

from cmkms.common.dns import ResolveError, resolve
from cmkms.config.model import HostPort
from cmkms.core.errors import UnavailableError
from cmkms.problems import Problem
from cmkms.problems.network import ListensOnLoopback

BACKLOG: Final = 64
"""The listen backlog. Connections are accepted within milliseconds."""


_NON_BLOCKING: Final = socket.SOCK_STREAM | socket.SOCK_NONBLOCK
_TCP_INFO: Final = struct.Struct("=56xI8xI76xI")
"""`tcpi_last_ack_recv` (ms), `tcpi_rtt` and `tcpi_min_rtt` (microseconds) in Linux's `struct tcp_info`."""
_DELAYED_ACK_SECONDS: Final = 0.04
"""How much the smoothed estimate can exceed the real time, because the other end does not reply to a response."""


async def dial(host: str, port: int, seconds: float, *, authenticates: bool = False) -> socket.socket:
    """Connect to the first of a host's addresses that accepts, giving each of them `seconds`.

    A caller that `authenticates` the other end may reach it at its last known addresses while DNS is slow or down.

    Raises `ConnectionRefusedError` only if every address refuses, since that shows that nothing is listening.
    Otherwise raises `ResolveError` or another `OSError`.
    """
    errors: list[OSError] = []
    for address in await resolve(host, or_last_known=authenticates):
        try:
            return await _connect(address, port, seconds)
        except OSError as error:
            errors.append(error)
    raise next((error for error in errors if not isinstance(error, ConnectionRefusedError)), errors[0])


async def _connect(host: str, port: int, seconds: float) -> socket.socket:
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


async def _wait_until_writable(sock: socket.socket, seconds: float) -> None:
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
        addresses = await resolve(address.host, or_last_known=True)
        ip = next((ip for ip in addresses if _is_local(ip)), addresses[0])  # Prefer an address that this host has.
        return _listen(socket.AF_INET6 if ":" in ip else socket.AF_INET, (ip, address.port))
    except ResolveError as error:
        reason = f"the name does not resolve in DNS ({error.reason})" + _advise_all_interfaces(address)
    except OSError as error:
        reason = _ADVICE.get(error.errno or 0, f"{error.strerror}; choose another address")
        if error.errno == errno.EADDRNOTAVAIL:
            reason += _advise_all_interfaces(address)
    raise UnavailableError(f"cannot listen on {address}: {reason}")


def _is_local(ip: str) -> bool:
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
