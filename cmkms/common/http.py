"""Helpers shared by the HTTP clients for key stores and node RPC: logins, bounded reads and actionable errors.

Messages never include any part of a request or response, because either may contain a secret.
"""

from base64 import b64encode
from collections.abc import Iterable, Iterator
from http.client import BadStatusLine
from typing import Final
from urllib.parse import unquote_to_bytes, urlsplit

import urllib3
from urllib3.exceptions import NameResolutionError

from cmkms.common.binary import inert
from cmkms.common.dns import ResolveError
from cmkms.common.http_deadline import check_deadline
from cmkms.common.tls_errors import causes
from cmkms.core.errors import UnavailableError

_CHUNK_BYTES: Final = 64 * 1024


class LimitError(UnavailableError):
    """A response exceeded its size limit."""


def login_header(name: str, url: str) -> dict[str, str]:
    """Return the header `name` for basic authentication as the user in `url`, or no header if it has none."""
    parts = urlsplit(url)
    if parts.username is None:
        return {}
    login = unquote_to_bytes(f"{parts.username}:{parts.password or ''}")
    return {name: f"Basic {b64encode(login).decode()}"}


def stream(response: urllib3.BaseHTTPResponse) -> Iterator[bytes]:
    """Yield the body as it arrives."""
    # The size limits decompression too, so a small response cannot exhaust our memory.
    while chunk := response.read1(_CHUNK_BYTES):
        yield chunk
        check_deadline()  # A compressed body can yield many chunks without another read from the socket.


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
        if isinstance(chained_error, NameResolutionError) and isinstance(chained_error.__cause__, OSError):
            return ResolveError(chained_error.conn.host, describe(chained_error.__cause__))
    for cause in (error.__cause__, *error.args):
        if isinstance(cause, OSError | BadStatusLine):
            return cause
    return error


def describe(cause: Exception) -> str:
    """Return the OS message for a socket error. For other errors, which may contain the URL, return only the type."""
    if isinstance(cause, TimeoutError):
        return "timed out"
    return inert(cause.strerror or cause) if isinstance(cause, OSError) else type(cause).__name__
