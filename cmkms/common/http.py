"""Helpers shared by the HTTP clients for key stores and node RPC: bounded reads and actionable errors.

Messages never include any part of a request or response, because either may contain a secret.
"""

import logging
import time
from collections.abc import Iterable, Iterator
from http.client import BadStatusLine
from typing import Final

import urllib3
from urllib3.exceptions import NameResolutionError

from cmkms.common.binary import inert
from cmkms.common.dns import ResolveError
from cmkms.common.tls_errors import causes
from cmkms.core.errors import UnavailableError

_CHUNK_BYTES: Final = 64 * 1024

# urllib3 warns about malformed response headers with the full URL, and about a full pool while many keys are loaded.
logging.getLogger("urllib3").setLevel(logging.ERROR)


class LimitError(UnavailableError):
    """A response exceeded its size limit or its deadline."""


def stream(response: urllib3.BaseHTTPResponse, deadline: float) -> Iterator[bytes]:
    """Yield the body as it arrives. Raises `LimitError` once the monotonic clock passes `deadline`."""
    while True:
        # The size limits decompression too, so a small response cannot exhaust our memory.
        chunk = response.read1(_CHUNK_BYTES)
        if time.monotonic() > deadline:
            raise LimitError("the response is too slow")
        if not chunk:
            return
        yield chunk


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
