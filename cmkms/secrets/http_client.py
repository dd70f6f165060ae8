"""HTTP requests to key servers, token issuers and chains, with limits for the size and time of an answer."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Mapping
from functools import cache
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

import httpx
from msgspec import Struct

from cmkms.core.errors import ConfigError, PeerError, UnavailableError

_NO_PROXY: Final = dict.fromkeys(("all://localhost", "all://127.0.0.1", "all://[::1]"))
"""Addresses that are never requested through a proxy."""
_TIME_DIGITS: Final = 4
"""Digits of an accepted retry-after. Longer times are ignored."""


class BusyError(UnavailableError):
    """A server is busy. Retry after so many `seconds`."""

    def __init__(self, why: str, seconds: float) -> None:
        super().__init__(why)
        self.seconds = seconds


class HttpAnswer(Struct, frozen=True):
    """The status, headers and complete body of an answer."""

    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def is_temporary(self) -> bool:
        return self.status == HTTPStatus.TOO_MANY_REQUESTS or self.status >= HTTPStatus.INTERNAL_SERVER_ERROR

    def retry_error(self, why: str) -> UnavailableError:
        """Return the error for an answer that `is_temporary`, with the server's retry-after if there is one."""
        after = self.headers.get("retry-after", "")
        is_time = after.isdecimal() and len(after) <= _TIME_DIGITS
        return BusyError(why, max(1, int(after))) if is_time else UnavailableError(why)


def new_http(ca_file: Path | None = None, *, proxies: bool = False) -> httpx.AsyncClient:
    """Return a client for `fetch`. `ca_file`: an additional certificate authority.

    `proxies`: use the proxies of the environment, except for this machine. Raises ConfigError.
    """
    context = _tls_context(ca_file)
    return httpx.AsyncClient(trust_env=proxies, timeout=None, verify=context, mounts=_NO_PROXY)  # noqa: S113 - `fetch` has one


@cache
def _tls_context(ca_file: Path | None) -> ssl.SSLContext:
    """Return the trusted authorities. They are cached, because reading them takes longer than a request."""
    context = httpx.create_ssl_context(trust_env=False)
    try:
        if ca_file is not None:
            context.load_verify_locations(ca_file)
    except (OSError, ssl.SSLError) as error:
        why = error.strerror or "it holds no certificate in PEM"
        raise ConfigError(f"--ca-file {ca_file}: cannot be used: {why}") from None
    return context


async def fetch(
    http: httpx.AsyncClient, method: str, url: str, *, max_bytes: int, seconds: float, **request: Any
) -> HttpAnswer:
    """Send one request. `max_bytes`: the largest answer in bytes.

    Raises UnavailableError without an answer, and PeerError for an answer that is too long or has a wrong certificate.
    """
    try:
        # Compressed answers are not accepted, because a small one could become very large.
        async with (
            asyncio.timeout(seconds),
            http.stream(method, url, headers={"accept-encoding": "identity"}, **request) as reply,
        ):
            body = b""
            async for chunk in reply.aiter_raw():
                body += chunk
                if len(body) > max_bytes:
                    raise PeerError(f"{url}: answers more than {max_bytes} bytes")
            return HttpAnswer(reply.status_code, reply.headers, body)
    except TimeoutError:
        raise UnavailableError(f"{url}: no answer within {seconds:g} s") from None
    except (httpx.HTTPError, httpx.InvalidURL, UnicodeError) as error:
        why = str(error) or type(error).__name__
        if "CERTIFICATE_VERIFY_FAILED" in why:
            raise PeerError(f"{url}: its certificate is not trusted. Name its authority in --ca-file") from None
        raise UnavailableError(f"{url}: {why}") from None
