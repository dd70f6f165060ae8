"""Helpers shared by the HTTP clients for key stores and node RPC: connections, bounded reads and actionable errors.

Messages never include any part of a request or response, because either may contain a secret.
"""

from __future__ import annotations

import logging
import ssl
import time
import zlib
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from http import HTTPStatus
from http.client import BadStatusLine
from typing import Any, ClassVar, Final

import urllib3
from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.exceptions import NameResolutionError, NewConnectionError

from cmkms.common.binary import inert
from cmkms.common.dns import ResolveError, host_named
from cmkms.common.tcp import dial_blocking
from cmkms.common.tls_errors import causes
from cmkms.core.errors import UnavailableError

_CHUNK_BYTES: Final = 64 * 1024

# urllib3 warns about malformed response headers with the full URL, and about a full pool while many keys are loaded.
logging.getLogger("urllib3").setLevel(logging.ERROR)


class LimitError(UnavailableError):
    """A response exceeded its size limit or its deadline."""


@contextmanager
def connecting(connection: HTTPConnection) -> Iterator[None]:
    """Convert a socket error during a connect into `NewConnectionError`, as urllib3's own connections do.

    A pool opens its connection as part of sending a request, and ignores a plain reset at that stage, because the
    server may have responded early. It would then try to read a response from a connection that has no socket.
    """
    try:
        yield
    except OSError as error:
        raise NewConnectionError(connection, describe(error)) from error


class Connection(HTTPConnection):
    """An HTTP connection that gets its addresses from our resolver. `turn` is as for `tcp.dial`."""

    _authenticates: ClassVar[bool] = False

    def __init__(self, host: str, port: int | None = None, *, turn: int | None = None, **options: Any) -> None:
        super().__init__(host, port, **options)
        self._target = host_named(host)
        self._turn = turn

    @property
    def is_connected(self) -> bool:
        """Whether the connection may be reused: it is open, and its host name still has a usable address."""
        return super().is_connected and bool(self._target.usable(even_if_gone=self._authenticates))

    def connect(self) -> None:
        with connecting(self):
            self.sock = dial_blocking(
                self._target, self.port, self.timeout, self._turn, authenticates=self._authenticates
            )


class TlsConnection(Connection, HTTPSConnection):
    """The same for HTTPS. It requires an `ssl_context`, which checks the certificate against the host's name."""

    _authenticates = True

    def connect(self) -> None:
        if self.ssl_context is None or not self.ssl_context.check_hostname:
            raise ValueError("the TLS context must verify the server")
        super().connect()
        self.sock = self.ssl_context.wrap_socket(self.sock, server_hostname=self.host)
        self.is_verified = True


class _Pool(urllib3.HTTPConnectionPool):
    ConnectionCls = Connection


class _TlsPool(urllib3.HTTPSConnectionPool):
    ConnectionCls = TlsConnection


def pool_manager(context: ssl.SSLContext | None, **options: Any) -> urllib3.PoolManager:
    """Return a pool of direct connections that use our resolver. HTTPS requires a `context`."""
    manager = urllib3.PoolManager(ssl_context=context, **options)
    manager.pool_classes_by_scheme = {"http": _Pool, "https": _TlsPool}
    return manager


def stream(response: urllib3.BaseHTTPResponse, deadline: float) -> Iterator[bytes]:
    """Yield the body as it arrives. Raises `LimitError` once the monotonic clock passes `deadline`."""
    while True:
        # Do not decompress, or a small response could exhaust our memory.
        chunk = response.read1(_CHUNK_BYTES, decode_content=False)
        if time.monotonic() > deadline:
            raise LimitError("the response is too slow")
        if not chunk:
            return
        yield chunk


def gunzip(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Decompress a body in bounded pieces. Raises `ValueError` if it is corrupt."""
    inflater = zlib.decompressobj(16 + zlib.MAX_WBITS)  # Adding 16 selects the gzip format.
    try:
        for chunk in chunks:
            compressed = chunk
            while piece := inflater.decompress(compressed, _CHUNK_BYTES):
                compressed = inflater.unconsumed_tail
                yield piece
            if inflater.unused_data:
                raise ValueError("data follows the compressed body")
    except zlib.error:
        raise ValueError("the compressed body is corrupt") from None


def collect(chunks: Iterable[bytes], max_bytes: int) -> bytearray:
    """Concatenate the chunks of a body, raising `LimitError` as soon as they exceed `max_bytes`."""
    body = bytearray()
    for chunk in chunks:
        if len(body) + len(chunk) > max_bytes:
            raise LimitError(f"the response is larger than {max_bytes // 1024:,} KiB")
        body += chunk
    return body


def cause_of(error: Exception) -> Exception:
    """Return the socket, TLS or protocol error that urllib3 wrapped, or `error` itself if there is none."""
    for chained_error in causes(error):
        if isinstance(chained_error, ResolveError):
            return chained_error
        # urllib3 resolves the names of proxies and of AWS's credential services itself.
        if isinstance(chained_error, NameResolutionError) and isinstance(chained_error.__cause__, OSError):
            return ResolveError(chained_error.conn.host, describe(chained_error.__cause__))
    for cause in (error.__cause__, *error.args):
        if isinstance(cause, OSError | BadStatusLine):
            return cause
    return error


def suggest_https(url: str, failure: Exception | int) -> str:
    """Return a hint to use HTTPS if an `http://` URL failed as it would at a TLS server, or else an empty string.

    Such a server closes the connection, sends a TLS alert or, like nginx and Go, responds with status 400. `failure` is
    an exception or an HTTP status.
    """
    is_typical = isinstance(failure, ConnectionResetError | BadStatusLine) or failure == HTTPStatus.BAD_REQUEST
    return ". If the server uses TLS, start the URL with https://" if is_typical and url.startswith("http:") else ""


def describe(cause: Exception) -> str:
    """Return the OS message for a socket error. For other errors, which may contain the URL, return only the type."""
    if isinstance(cause, TimeoutError):
        return "timed out"
    return inert(cause.strerror or cause) if isinstance(cause, OSError) else type(cause).__name__
