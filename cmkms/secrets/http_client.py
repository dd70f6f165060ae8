"""HTTP requests to key servers, token issuers and chains, with timeouts and limits on the response size."""

import asyncio
import ssl
from collections.abc import Collection, Mapping
from functools import cache
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import certifi
import httpx
from msgspec import Struct

from cmkms.common.binary import inert
from cmkms.common.proxies import proxy_for
from cmkms.common.tls_errors import explain_tls
from cmkms.common.tls_trust import client_context
from cmkms.config.model import HostPort
from cmkms.core.errors import ConfigError, PeerError, UnavailableError
from cmkms.keys.ed25519 import verify
from cmkms.secrets.encoding import SIGNATURE_HEADER, decoded, from_base64, signed_reply

_MAX_RETRY_AFTER_DIGITS: Final = 4
"""Maximum number of digits in a `Retry-After` value. Longer values are ignored."""


class BusyError(UnavailableError):
    """A server is busy, and has asked us to retry after `seconds`."""

    def __init__(self, reason: str, seconds: float) -> None:
        super().__init__(reason)
        self.seconds = seconds


class HttpAnswer(Struct, frozen=True):
    """The status, headers and complete body of a response."""

    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def is_temporary(self) -> bool:
        return self.status == HTTPStatus.TOO_MANY_REQUESTS or self.status >= HTTPStatus.INTERNAL_SERVER_ERROR

    def is_signed_by(self, key: bytes, nonce: str) -> bool:
        """Return True if the key server with this key signed the response to the request with this nonce."""
        return verify(key, signed_reply(self.body, nonce), decoded(from_base64, self.headers.get(SIGNATURE_HEADER)))

    def retry_error(self, reason: str) -> UnavailableError:
        """Return the error for a temporary failure, including the server's `Retry-After` if it sent one."""
        retry_after = self.headers.get("retry-after", "")
        is_seconds = retry_after.isdecimal() and len(retry_after) <= _MAX_RETRY_AFTER_DIGITS
        return BusyError(reason, max(1, int(retry_after))) if is_seconds else UnavailableError(reason)


def is_authenticated(url: str) -> bool:
    """Return True if nobody on the network can alter a response from this URL, because it uses TLS or loopback."""
    return url.lower().startswith("https://") or _loopback_host(url) is not None


def _loopback_host(url: str) -> str | None:
    """Return a URL's host if it is on loopback."""
    try:
        host = urlsplit(url).hostname or ""
    except ValueError:
        return None
    return host if HostPort(host, 0).is_loopback else None


def new_http(ca_file: Path | None = None, *, proxied: Collection[str] = ()) -> httpx.AsyncClient:
    """Return a client for use with `fetch`.

    Args:
        ca_file: An additional certificate authority to trust.
        proxied: If given, the URLs that will be requested through the proxies set in the environment. Those on
            loopback still bypass them, because a proxy could alter the response.

    Raises:
        ConfigError: If `ca_file` is unusable.
    """
    context = _tls_context(ca_file)
    routes: dict[str, httpx.AsyncHTTPTransport | None] = {}
    for url in proxied:
        if host := _loopback_host(url):
            routes[str(httpx.URL(scheme="all", host=host))] = None
        elif (proxy := proxy_for(url)) and proxy.startswith("https:"):
            # httpx would verify the proxy's own certificate by its default rules.
            transport = httpx.AsyncHTTPTransport(verify=context, proxy=httpx.Proxy(proxy, ssl_context=context))
            routes[str(httpx.URL(url).copy_with(userinfo=b"", raw_path=b""))] = transport
    return httpx.AsyncClient(trust_env=bool(proxied), timeout=None, verify=context, mounts=routes)  # noqa: S113 - see `fetch`


@cache
def _tls_context(ca_file: Path | None) -> ssl.SSLContext:
    """Return the TLS context. It is cached because loading the trusted CAs takes longer than a request."""
    context = client_context()
    context.load_verify_locations(certifi.where())  # An application's container may have no trust store.
    try:
        if ca_file is not None:
            context.load_verify_locations(ca_file)
    except (OSError, ssl.SSLError) as error:
        reason = error.strerror or "it contains no PEM certificate"
        raise ConfigError(f"cannot use --ca-file {ca_file}: {reason}") from None
    return context


async def fetch(
    http: httpx.AsyncClient, method: str, url: str, *, max_bytes: int, seconds: float, **request: Any
) -> HttpAnswer:
    """Send one request, and read a response of at most `max_bytes` within `seconds`.

    Raises:
        UnavailableError: If there is no response.
        PeerError: If the response is too large or the certificate is not trusted.
    """
    try:
        # Do not accept compression, because a small response could be a decompression bomb.
        async with (
            asyncio.timeout(seconds),
            http.stream(method, url, headers={"accept-encoding": "identity"}, **request) as reply,
        ):
            body = b""
            async for chunk in reply.aiter_raw():
                body += chunk
                if len(body) > max_bytes:
                    break
    except TimeoutError:
        raise UnavailableError(f"{url}: no response within {seconds:g} s") from None
    except (httpx.HTTPError, httpx.InvalidURL, UnicodeError, ssl.SSLError) as error:
        reason = explain_tls(error, "pass its certificate authority with --ca-file") or inert(error)
        error_type = PeerError if "CERTIFICATE_VERIFY_FAILED" in str(error) else UnavailableError
        raise error_type(f"{url}: {reason or type(error).__name__}") from None
    except Exception as error:
        # httpx does not translate every error from the layers below it. On uvloop, for example, a connection that is
        # reset just after it was established raises AttributeError.
        raise UnavailableError(f"{url}: the connection failed ({type(error).__name__})") from error
    if len(body) > max_bytes:
        raise PeerError(f"{url}: the response exceeds {max_bytes} bytes")
    return HttpAnswer(reply.status_code, reply.headers, body)
