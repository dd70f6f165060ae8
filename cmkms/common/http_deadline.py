"""One deadline for a whole blocking HTTP request: the name lookup, the connection and every byte of the response.

A socket's timeout starts again with each byte, so a server that drips its response could hold a thread indefinitely,
and keep it from trying the next server. Neither urllib3 nor botocore, which is built on it, offers anything stricter.

Both open sockets through one function and read them through one class, so we replace those two. That also covers the
requests that botocore makes by itself to obtain credentials. Outside `deadline`, the replacements change nothing.
"""

import http.client
import io
import logging
import socket
import time
from collections.abc import Buffer, Generator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from math import inf
from typing import Any, Final, cast

from urllib3.connection import HTTPConnection
from urllib3.util import connection as urllib3_sockets

from cmkms.common import dns

_expires_at: Final = ContextVar("expires_at", default=inf)
"""The monotonic time at which this thread's request must end."""
_open_socket: Final = urllib3_sockets.create_connection


@contextmanager
def deadline(seconds: float) -> Generator[None]:
    """Make the enclosed request fail after `seconds`, with the error that its library raises for a timeout."""
    with _expires_at.set(time.monotonic() + seconds):
        yield


def _time_left() -> float:
    """Return the seconds until the deadline, or raise `TimeoutError` if it has passed."""
    seconds = _expires_at.get() - time.monotonic()
    if seconds <= 0:
        raise TimeoutError
    return seconds


def check_deadline() -> None:
    """Raise `TimeoutError` if the deadline has passed."""
    _time_left()


def look_up(host: str) -> Sequence[str]:
    """Return a host's addresses before the deadline, or raise `ResolveError`.

    The clock stops for a name that has never resolved. With one DNS server down, a lookup takes 5 s, and a command
    that makes only one request would always fail.
    """
    seconds = _time_left()
    if dns.last_known(host):
        return dns.look_up(host, seconds)
    addresses = dns.look_up(host)
    _expires_at.set(time.monotonic() + seconds)
    return addresses


def connect(addresses: Sequence[str], port: int, timeout: float, **options: Any) -> socket.socket:
    """Connect to the first address that accepts within `timeout`, or raise the last one's `OSError`.

    No address but the last gets more than half of the time left, so that a silent one leaves time for the request.
    """
    *others, last = addresses
    for address in others:
        with suppress(OSError):
            sock = _open_socket((address, port), min(timeout, _time_left() / 2), **options)
            break
    else:
        sock = _open_socket((last, port), min(timeout, _time_left()), **options)
    # Python applies this to a TLS handshake as a whole. An exact 0 would make the socket non-blocking.
    sock.settimeout(max(min(timeout, _expires_at.get() - time.monotonic()), 0.001))
    return sock


def _create_connection(address: tuple[str, int], timeout: Any, **options: Any) -> socket.socket:
    if _expires_at.get() == inf:
        return _open_socket(address, timeout, **options)
    host, port = address
    return connect(look_up(host.strip("[]")), port, timeout, **options)


class _Reader(io.RawIOBase):
    """Reads a response from its socket, and shortens the socket's timeout as the deadline approaches."""

    def __init__(self, source: io.RawIOBase, sock: socket.socket) -> None:
        self._source = source
        self._socket = sock
        self._timeout = sock.gettimeout() or inf

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Buffer, /) -> int | None:
        self._socket.settimeout(min(self._timeout, _time_left()))
        return self._source.readinto(buffer)

    def close(self) -> None:
        self._source.close()
        super().close()


class _Response(http.client.HTTPResponse):
    """A response whose status line, headers and body are all subject to the deadline."""

    def __init__(self, sock: socket.socket, *arguments: Any, **options: Any) -> None:
        super().__init__(sock, *arguments, **options)
        if _expires_at.get() < inf:
            self.fp = io.BufferedReader(_Reader(self.fp.detach(), sock))


# Every request starts with `deadline`, so these lines have run by then, even where imports are lazy.
urllib3_sockets.create_connection = cast("Any", _create_connection)
HTTPConnection.response_class = _Response
# urllib3 warns about malformed response headers with the full URL, and about a full pool while many keys are loaded.
logging.getLogger("urllib3").setLevel(logging.ERROR)
