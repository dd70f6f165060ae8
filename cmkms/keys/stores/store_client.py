"""A JSON-over-HTTP client for key stores, with failover between addresses. Imported only if such a store is used.

We never send a secret to an unconfigured address, or over the network in plaintext unless `plain_http` allows it.
Errors never include a request or response.
"""

import json
import socket
import ssl
import threading
from collections.abc import Callable, Iterable, Mapping
from http import HTTPStatus
from typing import Any, Final, NamedTuple
from urllib.parse import urlencode, urlsplit

import urllib3
from urllib3.connection import HTTPConnection
from urllib3.exceptions import HTTPError, NewConnectionError

from cmkms.common import http
from cmkms.common.binary import inert
from cmkms.common.dns import ResolveError
from cmkms.common.http_deadline import deadline
from cmkms.common.proxies import proxy_for
from cmkms.common.tls_errors import explain_tls
from cmkms.common.tls_trust import client_context
from cmkms.config.model import HostPort
from cmkms.core.errors import CmkmsError, ConfigError, RefusedError, UnavailableError
from cmkms.core.json_text import read_json
from cmkms.keys.stores.credentials import Credentials, Issued
from cmkms.keys.stores.rejections import Rejections
from cmkms.keys.stores.store import POOL_SIZE, BusyError, StoreTable
from cmkms.problems import text_of

Login = Issued[Mapping[str, str]]
"""The headers that authenticate requests, and their lifetime."""

_TIMEOUT_SECONDS: Final = 5.0
"""The default deadline for a request to one address."""
_MAX_ANSWER_BYTES: Final = 1024 * 1024
_POOL_OPTIONS: Final[Mapping[str, Any]] = {"retries": False, "maxsize": POOL_SIZE}
_TEMPORARY_STATUSES: Final = frozenset({408, 412, 429, 472, 473})
"""The statuses, besides 5xx, that indicate a temporary failure.

They are a timeout (408), a Vault standby that has not seen a login yet (412), rate limiting (429) and Vault's standby
statuses (472, 473). See "HTTP status codes" and system/health in Vault's API documentation.
"""
_DENIED_STATUSES: Final = frozenset({HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN})
_UNIX_SCHEME: Final = "unix://"
"""The address prefix for a local agent that listens on a Unix socket."""
_OR_SOCKET: Final = ", or unix:///PATH for an agent on this host"
_TO_TRUST: Final = "set ca_file to the certificate of the CA that issued it"
_TO_IDENTIFY: Final = "set client_cert to the certificate and client_key to its key"


class Reply(NamedTuple):
    """A response, and the address that it came from."""

    url: str
    status: int
    answer: dict[str, Any]


class StoreClient:
    """Sends requests to the addresses in a store's `addr` setting, honoring `ca_file` and `plain_http`."""

    def __init__(
        self,
        table: StoreTable,
        addr: str,
        root: str,
        log_in: Callable[[StoreClient], Login],
        rejection_type: type[CmkmsError],
    ) -> None:
        """Create a client for the addresses in the setting named `addr`, without connecting.

        `root` is the prefix of all API paths, which an address may already include. `rejection_type` is the kind of
        error with which a command reports a rejected credential.
        """
        self.rejections = Rejections(table, rejection_type, expires=True)
        self._table = table
        self._api_root = root
        self.credentials = Credentials(table.store, lambda: log_in(self), RefusedError)
        self._addr_setting = f"[{table.store}] {addr}"
        urls = [url.strip().rstrip("/").removesuffix(root) for url in table.require(addr).split(",")]
        for url in urls:
            if not url.startswith(f"{_UNIX_SCHEME}/"):
                check_url(table, addr, url, _OR_SOCKET)
        self._is_local_by_url = {url: is_local_url(url) for url in urls}
        """Maps each address to whether it is on this host. The last working address comes first."""
        self._pools: dict[str, urllib3.PoolManager | urllib3.HTTPConnectionPool] = {}
        self._pools_lock = threading.Lock()
        self.refusal_hint = "the token has expired"
        """The most likely reason for a request to be denied after a login."""

    @property
    def name(self) -> str:
        """A human-readable name for the store and its address."""
        return f"{self._table.store} at {next(iter(self._is_local_by_url))}"

    @property
    def urls(self) -> list[str]:
        """The configured addresses, in the order in which `call` tries them."""
        return [*self._is_local_by_url]

    def prefer(self, url: str) -> None:
        """Try this configured address first from now on."""
        self._is_local_by_url = {url: self._is_local_by_url[url]} | self._is_local_by_url

    def close(self) -> None:
        """Drop the TCP connections, each of which closes once its request has ended."""
        self._pools.clear()

    def ask(
        self,
        method: str,
        path: str,
        what: str,
        denial_hint: str,
        *,
        query: Mapping[str, str] | None = None,
        body: Any = None,
        timeout: float | None = None,
    ) -> tuple[int, dict[str, Any]]:
        """Make an authenticated `call`. If access to `what` is denied, raise `RefusedError` with `denial_hint`."""

        def request(headers: Mapping[str, str]) -> tuple[int, dict[str, Any]]:
            status, answer = self.call(method, path, headers=headers, query=query, body=body, timeout=timeout)
            if status in _DENIED_STATUSES:
                reason = f"either {self.refusal_hint}, or {denial_hint}"
                raise RefusedError(f"{self.name}: access to {what} was denied (status {status}): {reason}")
            return status, answer

        return self.credentials.use(request)

    def call(
        self,
        method: str,
        path: str,
        *,
        headers: Mapping[str, str],
        query: Mapping[str, str] | None = None,
        body: Any = None,
        timeout: float | None = None,
    ) -> tuple[int, dict[str, Any]]:
        """Return the status, which is below 500, and the JSON object from the first address that responds.

        Raises `UnavailableError` for a temporary failure, or `ConfigError` if a header is invalid.
        """
        reply = self.call_at(self.urls, method, path, headers=headers, query=query, body=body, timeout=timeout)
        self.prefer(reply.url)
        return reply.status, reply.answer

    def call_at(
        self,
        urls: Iterable[str],
        method: str,
        path: str,
        *,
        headers: Mapping[str, str],
        query: Mapping[str, str] | None = None,
        body: Any = None,
        timeout: float | None = None,
    ) -> Reply:
        """Make a `call` to some of the configured addresses, without affecting where later requests go."""
        if not all(value.isascii() and value.isprintable() for value in headers.values()):
            # Check this ourselves, because the library's error would include the token.
            raise ConfigError(f"[{self._table.store}]: the token is not a single line of ASCII; enter it again")
        target = f"{self._api_root}{path}" + (f"?{urlencode(query)}" if query else "")
        data = None if body is None else json.dumps(body).encode()
        untried = [*urls]
        errors = list[str]()
        error_type = UnavailableError
        while untried:
            url = untried.pop(0)
            try:
                status, location, content = self._send(url, method, target, headers, data, timeout or _TIMEOUT_SECONDS)
                # A standby may redirect to the active server. Try that one next, provided that it is configured.
                untried.sort(key=lambda candidate: not location.startswith(f"{candidate}/"))  # A match sorts first.
                return Reply(url, status, self._parse_response(status, location, content))
            except UnavailableError as error:
                errors.append(f"{self._table.store} at {url}: {error}")
                if isinstance(error, BusyError):
                    error_type = BusyError
        raise error_type("; ".join(errors))

    def _send(
        self, url: str, method: str, target: str, headers: Mapping[str, str], data: bytes | None, timeout: float
    ) -> tuple[int, str, bytes]:
        """Send a request and return the status, the `Location` header and the body."""
        try:
            with self._pools_lock:
                pool = self._pools.get(url)
                if pool is None:
                    pool = self._new_pool(url)
                    self._pools[url] = pool
            with deadline(timeout):
                response = pool.request(
                    method,
                    target if url.startswith(_UNIX_SCHEME) else f"{url}{target}",
                    body=data,
                    headers={"Content-Type": "application/json", **headers},
                    timeout=timeout,
                    redirect=False,
                    preload_content=False,
                    decode_content=False,
                )
                try:
                    content = http.collect(http.stream(response), _MAX_ANSWER_BYTES)
                except BaseException:
                    response.close()
                    raise
            return response.status, response.headers.get("Location", ""), bytes(content)
        except http.LimitError as error:
            raise UnavailableError(f"{error}; check the address") from None
        except (HTTPError, OSError, ValueError) as error:
            # Drop the pool so that the next attempt reloads the certificate files.
            self._pools.pop(url, None)
            raise UnavailableError(_explain(error)) from None

    def _new_pool(self, url: str) -> urllib3.PoolManager | urllib3.HTTPConnectionPool:
        """Open a connection pool, using the proxy from the environment if there is one."""
        if url.startswith(_UNIX_SCHEME):
            return _SocketPool("localhost", socket_path=url.removeprefix(_UNIX_SCHEME), **_POOL_OPTIONS)
        context = self._new_tls_context() if url.startswith("https:") else None
        is_local = self._is_local_by_url[url]
        proxy = None if is_local else proxy_for(url)
        if proxy is None:
            return urllib3.PoolManager(ssl_context=context, **_POOL_OPTIONS)
        return urllib3.ProxyManager(
            proxy,
            proxy_headers=http.login_header("Proxy-Authorization", proxy),
            proxy_ssl_context=client_context() if proxy.startswith("https:") else None,
            ssl_context=context,
            **_POOL_OPTIONS,
        )

    def _new_tls_context(self) -> ssl.SSLContext:
        """Create a TLS context, reading the certificate files again on every call."""
        try:
            context = client_context(self._table.path("ca_file"))
        except OSError as error:
            raise self._tls_file_error(error, "ca_file", "a PEM file") from None
        if certificate := self._table.path("client_cert"):
            try:
                # Pass an empty password, or OpenSSL would prompt for one on the terminal.
                context.load_cert_chain(certificate, self._table.path("client_key"), password="")
            except OSError as error:
                expected = "a PEM file, with an unencrypted key in client_key or in the same file"
                raise self._tls_file_error(error, "client_cert", expected) from None
        return context

    def _tls_file_error(self, error: OSError, setting: str, expected: str) -> ConfigError:
        reason = error.strerror or error
        return ConfigError(f"[{self._table.store}] {setting}: cannot load the file: {reason}. Expected {expected}")

    def _parse_response(self, status: int, location: str, content: bytes) -> dict[str, Any]:
        """Return a response's JSON object, or raise `UnavailableError` if the next address should be tried instead."""
        if status >= HTTPStatus.INTERNAL_SERVER_ERROR or status in _TEMPORARY_STATUSES:
            error_type = BusyError if status == HTTPStatus.TOO_MANY_REQUESTS else UnavailableError
            raise error_type(f"temporarily unavailable (status {status})")
        if HTTPStatus.MULTIPLE_CHOICES <= status < HTTPStatus.BAD_REQUEST:
            if not _is_http_url(location):
                raise UnavailableError("redirects to another path or an invalid URL; check the name and the address")
            parts = urlsplit(location)
            target = f"{parts.scheme}://{parts.netloc}"
            is_configured = target in self._is_local_by_url
            hint = "" if is_configured else f"; if that server is yours, add it to {self._addr_setting}"
            raise UnavailableError(f"redirects to {inert(target)}{hint}")
        try:
            answer = read_json(content or b"{}")
        except ValueError:
            answer = None
        if not isinstance(answer, dict):
            raise UnavailableError("the response is truncated, or this is not the scheme and address of the API")
        return answer


def lifetime_of(seconds: object) -> float | None:
    """Return the lifetime that a login response states, or None if it is missing or zero, which means unlimited."""
    return seconds if isinstance(seconds, int | float) and seconds > 0 else None


def check_url(table: StoreTable, setting: str, url: str, alternatives: str = "") -> None:
    """Raise `ConfigError` if a store's URL is invalid or insecure. `alternatives` describes other valid forms."""
    if not _is_http_url(url):
        raise ConfigError(f"[{table.store}] {setting}: expected https://HOST:PORT{alternatives}")
    is_exposed = urlsplit(url).scheme == "http" and not is_local_url(url)
    if is_exposed and table.get("plain_http") != "true":
        raise ConfigError(
            f"[{table.store}] {setting}: {url} would send secrets over the network in plaintext; use https, or set "
            "plain_http = true if you trust the network"
        )


def is_local_url(url: str) -> bool:
    return url.startswith(_UNIX_SCHEME) or HostPort(urlsplit(url).hostname or "", 0).is_loopback


def _is_http_url(url: str) -> bool:
    """Return True for an HTTP or HTTPS URL with a host, a usable port and no credentials."""
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        return False
    if parts.username or parts.password:
        return False
    if not parts.hostname or port == 0:
        return False
    return parts.scheme in {"http", "https"}


def _explain(error: Exception) -> str:
    cause = http.cause_of(error)
    if isinstance(cause, ResolveError):
        return str(cause)
    remedy = "check the scheme, the address and the network"
    return text_of(explain_tls(cause, _TO_TRUST, _TO_IDENTIFY)) or f"cannot connect: {http.describe(cause)}; {remedy}"


class _SocketConnection(HTTPConnection):
    """An HTTP connection over a Unix socket."""

    def __init__(self, *, socket_path: str, **options: Any) -> None:
        super().__init__(**options)
        self._socket_path = socket_path

    def connect(self) -> None:
        sock = socket.socket(socket.AF_UNIX)
        try:
            sock.settimeout(self.timeout)
            sock.connect(self._socket_path)
        except OSError as error:
            sock.close()
            # A pool ignores a plain reset at this stage, and would then read from a connection that has no socket.
            raise NewConnectionError(self, http.describe(error)) from error
        self.sock = sock


class _SocketPool(urllib3.HTTPConnectionPool):
    """A pool of connections to the Unix socket given by the `socket_path` keyword argument."""

    ConnectionCls = _SocketConnection
