"""HTTP requests to one RPC endpoint, which may be slow, rate limited, misconfigured or malicious.

By default every request uses a new connection and the name's next address, so that sampling reaches all backends of a
load balancer. The URL often contains a provider's API key, so we ignore proxies from the environment, do not follow
redirects and keep the key out of errors.
"""

import socket
import ssl
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, suppress
from functools import cache, lru_cache
from http import HTTPStatus
from http.client import HTTPException
from itertools import count
from string import punctuation
from typing import Final, NamedTuple
from urllib.parse import parse_qsl, quote, unquote, urlsplit

import urllib3
from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.exceptions import HTTPError, InvalidHeader

from cmkms import __version__
from cmkms.common import http, http_deadline
from cmkms.common.binary import quoted
from cmkms.common.dns import ResolveError
from cmkms.common.tls_errors import explain_tls
from cmkms.common.tls_trust import client_context
from cmkms.core.errors import UnavailableError
from cmkms.problems import Problem, Verbatim
from cmkms.problems.network import EndpointFails, RpcRateLimited

MAX_PAUSE_SECONDS: Final = 60.0
"""Upper bound on `Retry-After`, so that an endpoint cannot suspend our requests for a whole day."""
_FIRST_PAUSE_SECONDS: Final = 0.25
"""The initial backoff after a 429 response. It doubles with each consecutive 429."""
_RETRY_PAUSES: Final = (0.1, 0.2)
"""The delays before each retry of a request that a proxy could not forward."""
_GATEWAY_ERRORS: Final = frozenset({HTTPStatus.BAD_GATEWAY, HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT})
_MAX_ERROR_BYTES: Final = 16 * 1024
_MAX_QUOTED_CHARS: Final = 120
_MIN_SECRET_CHARS: Final = 6
"""URL components shorter than this, such as `rpc` or `v1`, are not redacted from a node's messages."""

CHECK_ADDRESS: Final = "check that this is the RPC endpoint of a running CometBFT node (usually on port 26657)"
_CHECK_URL: Final = "check the URL and its credentials, that any proxy allows this call, and that the node is running"
_UNTRUSTED_ISSUER_REMEDY: Final = "add the issuer to the system's trust store, or point SSL_CERT_FILE at it"
_CLIENT_CERTIFICATE_REMEDY: Final = (
    "cmkms does not present one to nodes, so use a password in the URL or a tunnel instead"
)


class RpcError(UnavailableError):
    """An RPC call failed. Its argument is a `Problem` that names the endpoint, the cause and the fix."""


class RpcTimeoutError(RpcError):
    """The endpoint did not respond in time."""


class _TransientError(RpcError):
    """A transient failure; the same request may succeed if retried."""


class _ThrottledError(RpcError):
    """The endpoint is rate limiting us."""


class Limits(NamedTuple):
    """The limits for one call."""

    max_bytes: int
    """How much of the body may be kept in memory, after `shrink`."""
    seconds: float
    """The deadline for one attempt, from the name lookup to the last byte."""
    idle_seconds: float | None = None
    """How long the endpoint may stay silent, if that is shorter than the deadline."""
    shrink: Callable[[Iterable[bytes]], Iterable[bytes]] = iter
    """Filters out the unneeded parts of a body as it arrives."""


class HttpResponse(NamedTuple):
    """A response from the node itself, as opposed to a proxy in front of it."""

    status: int
    body: bytearray


class _Throttle:
    """The backoff state for an endpoint that is rate limiting us."""

    def __init__(self) -> None:
        self.until = -MAX_PAUSE_SECONDS
        """The monotonic time until which requests are suspended. It starts out too early for `was_throttled`."""
        self.reason: Problem | None = None
        """The reason for the backoff, or None once a request has succeeded again."""
        self._backoff = _FIRST_PAUSE_SECONDS

    def pause(self, reason: Problem, retry_after: float) -> None:
        self.until = time.monotonic() + min(max(retry_after, self._backoff), MAX_PAUSE_SECONDS)
        self.reason = reason
        self._backoff = min(2 * self._backoff, MAX_PAUSE_SECONDS)

    def lift(self) -> None:
        self.reason = None
        self._backoff = _FIRST_PAUSE_SECONDS


@lru_cache(maxsize=1024)
def _throttle_of(_url: str) -> _Throttle:
    """Return the backoff state for a URL. All clients share it, because a rate limit applies to the whole process."""
    return _Throttle()


@cache
def _tls_context() -> ssl.SSLContext:
    """Return the TLS context that all endpoints share, because loading the trust store takes about 20 ms."""
    return client_context()


class Endpoint:
    """One URL from the `rpc` setting, as returned by `parse_rpc`.

    Args:
        url: The URL, which may include a user, a password, a path and a query.
        patience: How many seconds a call may wait for a rate limit to expire. If 0, calls are never retried.
        keep_alive: Whether to reuse the connection until `disconnect`. Only one thread may then use this object.
    """

    def __init__(self, url: str, patience: float, *, keep_alive: bool = False) -> None:
        parts = urlsplit(url)
        self._url = parts
        self.name: Final = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"
        self._address_rotation = defaultdict[str, Iterator[int]](count)
        """A counter for each RPC method, which selects the host's next address.

        With a single counter, two methods that alternate would each always reach the same one of two addresses.
        """
        self._rate_limit_patience = patience
        self._keep_alive = keep_alive
        self._idle_connection: HTTPConnection | None = None
        self._throttle = _throttle_of(url)
        self._headers = {"User-Agent": f"cmkms/{__version__}", "Accept": "application/json", "Accept-Encoding": "gzip"}
        self._headers |= http.login_header("Authorization", url)
        password = unquote(parts.password or "")
        query_values = [value for _, value in parse_qsl(parts.query)]
        possible_secrets = [password, parts.query, *parts.path.split("/"), *query_values]
        self._secrets = [text for text in possible_secrets if len(text) >= _MIN_SECRET_CHARS]
        """The parts of the URL that may be credentials, which are redacted from the node's messages."""

    @property
    def throttled(self) -> Problem | None:
        """The reason requests are suspended, or None if they are not."""
        return self._throttle.reason

    @property
    def was_throttled(self) -> bool:
        """Whether the endpoint has rate limited us within the last minute."""
        return time.monotonic() < self._throttle.until + MAX_PAUSE_SECONDS

    def quote(self, text: str) -> str:
        """Sanitize text from the node for display: truncated, on one line, quoted and with URL secrets redacted."""
        # Keep enough extra text that a secret which straddles the final cut is still recognized.
        text = text[: _MAX_QUOTED_CHARS + len(self._url.geturl())]
        for secret in self._secrets:
            text = text.replace(secret, "...")
        if len(text) > _MAX_QUOTED_CHARS:
            text = f"{text[:_MAX_QUOTED_CHARS]}..."
        return quoted(text) or '""'

    def get(self, target: str, limits: Limits, *, retry: bool = True) -> HttpResponse:
        """Send a request, retrying after a rate limit or a gateway error. Raises `RpcError` on failure.

        Retrying here rather than in the caller lets a sequence of calls resume at the failed call.
        """
        give_up_at = time.monotonic() + self._rate_limit_patience
        retry_pauses = iter(_RETRY_PAUSES if self._rate_limit_patience else ())
        while True:
            self._wait_out_rate_limit(give_up_at)
            try:
                response = self._attempt(target, limits)
            except _ThrottledError:
                if not retry:
                    raise
            except _TransientError:
                pause = next(retry_pauses, None)
                if not retry or pause is None:
                    raise
                time.sleep(pause)
            else:
                self._throttle.lift()
                return response

    def _wait_out_rate_limit(self, give_up_at: float) -> None:
        """Sleep until requests are allowed again, or raise `RpcError` if that would be after `give_up_at`."""
        while (pause := self._throttle.until - time.monotonic()) > 0:
            if self._throttle.until > give_up_at:
                raise RpcError(
                    self._throttle.reason or EndpointFails(self.name, Verbatim("it is rate limiting requests"))
                )
            time.sleep(pause)

    def disconnect(self) -> None:
        if self._idle_connection is not None:
            self._idle_connection.close()
        self._idle_connection = None

    def _attempt(self, target: str, limits: Limits) -> HttpResponse:
        """Send one request and read its response within `limits`. Raises `RpcError` on failure."""
        call = target.partition("?")[0]
        try:
            with http_deadline.deadline(limits.seconds), ExitStack() as cleanup:
                connection = self._take_connection(call, limits.idle_seconds or limits.seconds)
                cleanup.callback(connection.close)
                connection.request("GET", self._full_target(target), headers=self._headers, preload_content=False)
                with closing(connection.getresponse()) as response:
                    self._check_status(call, response)
                    body = _read_body(response, limits)
                if self._keep_alive:
                    self._idle_connection = connection
                    cleanup.pop_all()  # Leave the connection open for the next call.
                return HttpResponse(response.status, body)
        except http.LimitError as error:
            raise RpcError(
                EndpointFails.of(self.name, f"{call}: {error}", f"check the node's load, and {CHECK_ADDRESS}")
            ) from None
        except (HTTPError, HTTPException, OSError, ValueError) as error:
            raise self._connection_error(call, http.cause_of(error)) from None

    def _take_connection(self, call: str, timeout: float) -> HTTPConnection:
        """Return the kept connection if the server has left it open, or else connect to the host's next address."""
        kept = self._idle_connection
        self._idle_connection = None
        if kept is not None:
            if kept.is_connected:
                kept.timeout = timeout
                return kept
            kept.close()
        host = self._url.hostname or ""
        is_https = self._url.scheme == "https"
        connection_type = HTTPSConnection if is_https else HTTPConnection
        connection = connection_type(host, self._url.port or connection_type.default_port, timeout=timeout)
        # The library would always start with the same address, so we supply its socket.
        addresses = _rotated(http_deadline.look_up(host), next(self._address_rotation[call]))
        sock = http_deadline.connect(addresses, connection.port, timeout)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.sock = _tls_context().wrap_socket(sock, server_hostname=host) if is_https else sock
        return connection

    def _full_target(self, target: str) -> str:
        full = self._url.path.rstrip("/") + target
        if self._url.query:
            separator = "&" if "?" in target else "?"
            full += separator + self._url.query
        return quote(full, safe=punctuation)

    def _connection_error(self, call: str, cause: Exception) -> RpcError:
        """Convert a low-level failure into the `RpcError` that explains it."""
        if reason := explain_tls(cause, _UNTRUSTED_ISSUER_REMEDY, _CLIENT_CERTIFICATE_REMEDY):
            _tls_context.cache_clear()  # Reload the trust store next time, since the operator may add the issuer.
            return RpcError(EndpointFails(self.name, reason))
        if isinstance(cause, ResolveError):
            return RpcError(EndpointFails(self.name, cause.problem))
        if isinstance(cause, TimeoutError):
            remedy = "check the node's load, and that no firewall blocks this host"
            return RpcTimeoutError(EndpointFails.of(self.name, f"{call} timed out", remedy))
        error_type = _TransientError if isinstance(cause, ConnectionResetError) else RpcError
        return error_type(EndpointFails.of(self.name, f"no response: {http.describe(cause)}", CHECK_ADDRESS))

    def _check_status(self, call: str, response: urllib3.BaseHTTPResponse) -> None:
        """Raise `RpcError` unless the response, whether a result or an error, came from the node itself."""
        status = response.status
        retry_after = response.headers.get("Retry-After")
        if status in {HTTPStatus.OK, HTTPStatus.INTERNAL_SERVER_ERROR}:  # A node reports JSON-RPC errors as 500.
            return
        asks_to_wait = status == HTTPStatus.SERVICE_UNAVAILABLE and bool(retry_after)
        if status == HTTPStatus.TOO_MANY_REQUESTS or asks_to_wait:
            reason = EndpointFails(self.name, RpcRateLimited(call, status))
            self._throttle.pause(reason, _seconds_in(retry_after))
            raise _ThrottledError(reason)
        error_type = _TransientError if status in _GATEWAY_ERRORS else RpcError
        raise error_type(EndpointFails.of(self.name, f"{call} failed with HTTP {status}", _CHECK_URL))


def _rotated(addresses: Iterable[str], turn: int) -> list[str]:
    """Sort the addresses of each family, and rotate them by `turn` places. The preferred family stays first.

    Sorting makes successive turns reach every address, even if DNS keeps changing their order.
    """
    by_family = defaultdict[bool, list[str]](list)
    for address in addresses:
        is_ipv6 = ":" in address
        by_family[is_ipv6].append(address)
    rotated: list[str] = []
    for members in by_family.values():
        family = deque(sorted(members))
        family.rotate(-turn)
        rotated += family
    return rotated


def _read_body(response: urllib3.BaseHTTPResponse, limits: Limits) -> bytearray:
    max_bytes = limits.max_bytes if response.status == HTTPStatus.OK else _MAX_ERROR_BYTES
    return http.collect(limits.shrink(http.stream(response)), max_bytes)


def _seconds_in(retry_after: str | None) -> float:
    """Parse a `Retry-After` header, given in seconds or as a date. Return 0 if it is missing or malformed."""
    with suppress(InvalidHeader, ValueError, OverflowError):
        return urllib3.Retry().parse_retry_after(retry_after or "0")
    return 0.0
