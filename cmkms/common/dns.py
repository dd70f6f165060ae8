"""The resolver for every host name that a process dials or listens on.

The system's resolver blocks, cannot be canceled, and takes 5 s for each DNS server that is down. Each name therefore
has at most one lookup in progress, on a thread that nothing joins, and keeps its last known addresses when a lookup is
slow or fails. Only a name's first lookup is awaited in full, so a caller with a deadline starts it after
`DnsHost.wait`.

An outage says nothing about a name. A response that the name no longer exists does: its addresses may now belong to
another host, as a stopped container's soon do. They then remain available only to callers that authenticate that host.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import threading
import time
from collections.abc import Callable, Container
from concurrent.futures import Future, wait
from math import inf
from typing import Final, NamedTuple

from cmkms.common.background import in_background
from cmkms.common.nss import is_missing
from cmkms.config.model import HostPort
from cmkms.problems import Hinted, Problem
from cmkms.problems.network import DnsFails, DnsSlow, NameGone

LOOK_UP_SECONDS: Final = 1.0
"""The minimum interval between background lookups of a name. Failed dials are retried several times a second."""
PROMPT_SECONDS: Final = 0.1
"""How long a later lookup is awaited. A healthy DNS server responds sooner."""
SLOW_SECONDS: Final = 1.0
"""How long a first lookup may take before it is reported."""
IN_USE_SECONDS: Final = 60.0
"""How long `DnsHost.mark_in_use` lasts."""

_HOSTS: Final[dict[str, DnsHost]] = {}
_LOG: Final = logging.getLogger("cmkms.dns")


class ResolveError(socket.gaierror):
    """A name has no known address. The message names the host, the cause and the fix."""

    def __init__(self, name: str, reason: str) -> None:
        self.problem: Final = Hinted(f"cannot resolve the host name {name}: {reason}", "check its spelling and DNS")
        super().__init__(None, str(self.problem))
        self.reason: Final = reason

    def __str__(self) -> str:
        return str(self.strerror)


class _Lookup(NamedTuple):
    began: float
    future: Future[None]


class DnsHost:
    """A host name or IP address, which any thread or event loop may use. Obtain one from `host_named`.

    Attributes:
        known: Its last known IP addresses, in the resolver's order of preference.
        is_gone: Whether the latest response said that it has no address. An outage does not change this.
    """

    def __init__(self, name: str) -> None:
        self.name: Final = name
        self.is_numeric: Final = HostPort(name, 0).is_numeric
        self.known: tuple[str, ...] = (name,) if self.is_numeric else ()
        self.is_gone = False
        self._answered_at = -inf
        self._marked_in_use_at = -inf
        self._failure_reason = ""
        """Why the last lookup failed, or empty if it did not."""
        self._lookup: _Lookup | None = None
        self._lock = threading.Lock()

    @property
    def delay(self) -> DnsSlow | None:
        """A problem to report if connections are waiting for a slow first lookup, or else None."""
        if not self._awaits_first_result or self._lookup is None:
            return None
        is_slow = time.monotonic() >= self._lookup.began + SLOW_SECONDS
        return DnsSlow(self.name) if is_slow else None

    @property
    def problem(self) -> Problem | None:
        """A problem to report if the name used to resolve but no longer does, or else None.

        A name that has never resolved is reported by its users instead, who get a `ResolveError`.
        """
        if not self.known:
            return None
        failure = self._failure_reason  # Read this once, because the lookup thread may clear it.
        if not failure:
            return None
        return NameGone(self.name) if self.is_gone else DnsFails(self.name, failure)

    @property
    def is_in_use(self) -> bool:
        return time.monotonic() < self._marked_in_use_at + IN_USE_SECONDS

    def mark_in_use(self) -> None:
        """Have `FailedLookups` include this name for a while, even if the settings do not list it."""
        self._marked_in_use_at = time.monotonic()

    def refresh(self, max_age: float = 0.0) -> Future[None]:
        """Start a lookup and return its future, or return the last one's if that is running or is recent.

        A finished lookup counts as recent if it began less than `max_age` seconds ago.
        """
        with self._lock:
            now = time.monotonic()
            last = self._lookup
            if last is None or (last.future.done() and now >= last.began + max_age):
                last = _Lookup(now, in_background("dns", self._look_up))
                self._lookup = last
            return last.future

    def wait(self) -> None:
        """Block until the first lookup has succeeded or failed."""
        if self._awaits_first_result:
            self.refresh().result()

    def resolve(self, *, even_if_gone: bool = False) -> tuple[str, ...]:
        """Return the current addresses, or the last known ones unless DNS responds promptly. Raises `ResolveError`."""
        if not self.is_numeric:
            wait([self.refresh()], self._remaining_wait())
        return self._require_addresses(even_if_gone=even_if_gone)

    async def get(self, *, even_if_gone: bool = False) -> tuple[str, ...]:
        """Return the last known addresses, waiting only if there are none. Raises `ResolveError`."""
        if not self.usable(even_if_gone=even_if_gone):
            lookup = asyncio.wrap_future(self.refresh())
            try:
                await asyncio.wait([lookup], timeout=self._remaining_wait())
            finally:
                lookup.cancel()  # The lookup itself continues, and may outlive this event loop.
        elif not self.is_numeric:
            self.refresh(LOOK_UP_SECONDS)  # This updates the addresses in the background, for the next call.
        return self._require_addresses(even_if_gone=even_if_gone)

    def usable(self, *, even_if_gone: bool = False) -> tuple[str, ...]:
        """Return the addresses that may be used, without a lookup."""
        return () if self.is_gone and not even_if_gone else self.known

    async def confirm(self, address: str) -> ResolveError | None:
        """Check that the name still resolves to `address`. Return None if it does, or else an error.

        Only a lookup that starts after this call can confirm the address, so this waits for as long as DNS is down. Any
        lookup can show that the address is gone.
        """
        asked_at = time.monotonic()
        max_age = 0.0
        while address in self.usable():
            if self._answered_at >= asked_at:
                return None
            await asyncio.wrap_future(self.refresh(max_age))
            if self._failure_reason and not self.is_gone:  # DNS is down, so limit the rate of further lookups.
                max_age = LOOK_UP_SECONDS
                await asyncio.sleep(PROMPT_SECONDS)
        return ResolveError(self.name, self._failure_reason or f"its address is no longer {address}")

    @property
    def _awaits_first_result(self) -> bool:
        return not (self.known or self._failure_reason)

    def _remaining_wait(self) -> float | None:
        """Return how many more seconds to wait for the current lookup, or None to wait until the first one ends."""
        if self._awaits_first_result or self._lookup is None:
            return None
        return max(0.0, self._lookup.began + PROMPT_SECONDS - time.monotonic())

    def _require_addresses(self, *, even_if_gone: bool) -> tuple[str, ...]:
        """Return the usable addresses, or raise `ResolveError` with the reason for the last failure."""
        # The lookup thread may succeed, and clear the reason, just after we have found no addresses. So read it first.
        earlier_failure = self._failure_reason
        addresses = self.usable(even_if_gone=even_if_gone)
        if not addresses:
            raise ResolveError(self.name, earlier_failure or self._failure_reason)
        return addresses

    def _look_up(self) -> None:
        """Query the system's resolver, which blocks, and record the addresses or the failure."""
        if self.is_numeric:
            return
        began = time.monotonic()
        slow_warning = threading.Timer(SLOW_SECONDS, _LOG.warning, ("%s", DnsSlow(self.name)))
        slow_warning.daemon = True
        if self._awaits_first_result:
            slow_warning.start()
        try:
            entries = socket.getaddrinfo(self.name, None, socket.AF_UNSPEC, socket.SOCK_STREAM)
        except UnicodeError:
            self._failure_reason = "one of its labels is empty or longer than 63 characters"
        except OSError as error:
            self._record_failure(error, began)
        else:
            addresses = [str(sockaddr[0]) for *_, sockaddr in entries]
            self.known = tuple(dict.fromkeys(addresses))  # This drops duplicates but keeps the order.
            self.is_gone = False
            self._answered_at = began
            self._failure_reason = ""
        finally:
            slow_warning.cancel()

    def _record_failure(self, error: OSError, began: float) -> None:
        """Record a failed lookup. If the name used to resolve, also note whether it is gone or DNS is merely down."""
        was_failing = bool(self._failure_reason)
        self._failure_reason = error.strerror or type(error).__name__
        if not self.known:
            return
        if is_missing(self.name, error):
            if not self.is_gone:
                _LOG.warning("%s no longer exists in DNS", self.name)
            self.is_gone = True
            self._answered_at = began
        elif not was_failing:
            _LOG.warning("using the last known address of %s, because DNS failed: %s", self.name, self._failure_reason)


def host_named(name: str) -> DnsHost:
    """Return the process's `DnsHost` for a name, so that its addresses outlive any one connection, client or reload."""
    return _HOSTS.get(name) or _HOSTS.setdefault(name, DnsHost(name))


class FailedLookups:
    """Reports the names that have stopped resolving, which their remembered addresses would hide until a restart.

    `names` returns those that the settings currently list. A name that is marked as in use counts too.
    """

    def __init__(self, names: Callable[[], Container[str]]) -> None:
        self._configured_names = names

    @property
    def problems(self) -> list[Problem]:
        return [problem for host in self._failing_hosts() if (problem := host.problem)]

    async def keep_retrying(self) -> None:
        """Keep looking up the names that have failed, so that their problems clear once DNS recovers.

        Nothing else would look them up while the connections to them stay open.
        """
        while True:
            await asyncio.sleep(LOOK_UP_SECONDS)
            for host in self._failing_hosts():
                host.refresh(LOOK_UP_SECONDS)

    def _failing_hosts(self) -> list[DnsHost]:
        all_hosts = _HOSTS.copy().values()  # Another thread may add to the original.
        failing = [host for host in all_hosts if host.problem]
        if not failing:
            return []
        names = self._configured_names()
        return [host for host in failing if host.name in names or host.is_in_use]
