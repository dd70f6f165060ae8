"""The resolver for every host name that a process dials or listens on.

The system's resolver blocks, cannot be canceled, and takes 5 s for each DNS server that is down. Each name therefore
has at most one lookup in progress, on a thread that nothing joins, and keeps its last known addresses when a lookup is
slow or fails. Only a name's first lookup is awaited in full, so a caller with a deadline starts it after `Host.wait`.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import threading
import time
from concurrent.futures import Future, wait
from functools import cache
from typing import Final, NamedTuple

from cmkms.common.background import in_background
from cmkms.config.model import HostPort
from cmkms.problems.network import DnsSlow

LOOK_UP_SECONDS: Final = 1.0
"""The minimum interval between background lookups of a name. Failed dials are retried several times a second."""
PROMPT_SECONDS: Final = 0.1
"""How long a later lookup is awaited. A healthy DNS server responds sooner."""
SLOW_SECONDS: Final = 1.0
"""How long a first lookup may take before it is reported."""

_LOG: Final = logging.getLogger("cmkms.dns")


class ResolveError(socket.gaierror):
    """A name has no known address. The message names the host, the cause and the fix."""

    def __init__(self, name: str, reason: str) -> None:
        super().__init__(None, f"cannot resolve the host name {name}: {reason}; check its spelling and DNS")
        self.reason: Final = reason

    def __str__(self) -> str:
        return str(self.strerror)


class _Lookup(NamedTuple):
    began: float
    outcome: Future[None]


class Host:
    """A host name or IP address, which any thread or event loop may use. Obtain one from `host_named`.

    Attributes:
        known: Its last known IP addresses, in the resolver's order of preference.
    """

    def __init__(self, name: str) -> None:
        self.name: Final = name
        self.is_numeric: Final = HostPort(name, 0).is_numeric
        self.known: tuple[str, ...] = (name,) if self.is_numeric else ()
        self._failure = ""
        """Why the last lookup failed, or empty if it did not."""
        self._lookup: _Lookup | None = None
        self._lock = threading.Lock()

    @property
    def delay(self) -> DnsSlow | None:
        """The problem that connections are waiting for a slow first lookup, if they are."""
        is_slow = self._is_new and self._lookup is not None and time.monotonic() >= self._lookup.began + SLOW_SECONDS
        return DnsSlow(self.name) if is_slow else None

    def refresh(self, max_age: float = 0.0) -> Future[None]:
        """Return the latest lookup, first starting another if that one has ended and began over `max_age` s ago."""
        with self._lock:
            now, last = time.monotonic(), self._lookup
            if last is None or (last.outcome.done() and now >= last.began + max_age):
                last = self._lookup = _Lookup(now, in_background("dns", self._look_up))
            return last.outcome

    def wait(self) -> None:
        """Block until the first lookup has succeeded or failed."""
        if self._is_new:
            self.refresh().result()

    def resolve(self) -> tuple[str, ...]:
        """Return the current addresses, or the last known ones unless DNS responds promptly. Raises `ResolveError`."""
        if not self.is_numeric:
            wait([self.refresh()], self._patience())
        return self._addresses()

    async def get(self) -> tuple[str, ...]:
        """Return the last known addresses, waiting only if there are none. Raises `ResolveError`."""
        if not self.known:
            lookup = asyncio.wrap_future(self.refresh())
            try:
                await asyncio.wait([lookup], timeout=self._patience())
            finally:
                lookup.cancel()  # The lookup itself continues, and may outlive this event loop.
        elif not self.is_numeric:
            self.refresh(LOOK_UP_SECONDS)
        return self._addresses()

    @property
    def _is_new(self) -> bool:
        return not (self.known or self._failure)

    def _patience(self) -> float | None:
        if self._is_new or self._lookup is None:
            return None
        return max(0.0, self._lookup.began + PROMPT_SECONDS - time.monotonic())

    def _addresses(self) -> tuple[str, ...]:
        failure = self._failure  # Read this first, because a lookup that succeeds clears it last.
        if not self.known:
            raise ResolveError(self.name, failure)
        return self.known

    def _look_up(self) -> None:
        if self.is_numeric:
            return
        warning = threading.Timer(SLOW_SECONDS, _LOG.warning, ("%s", DnsSlow(self.name)))
        warning.daemon = True
        if self._is_new:
            warning.start()
        try:
            found = socket.getaddrinfo(self.name, None, socket.AF_UNSPEC, socket.SOCK_STREAM)
        except UnicodeError:
            self._failure = "one of its labels is empty or longer than 63 characters"
        except OSError as error:
            reason = error.strerror or type(error).__name__
            if self.known and not self._failure:
                _LOG.warning("using the last known address of %s, because DNS failed: %s", self.name, reason)
            self._failure = reason
        else:
            self.known = tuple(dict.fromkeys(str(entry[4][0]) for entry in found))
            self._failure = ""
        finally:
            warning.cancel()


@cache
def host_named(name: str) -> Host:
    """Return the process's `Host` for a name, so that its addresses outlive any one connection, client or reload."""
    return Host(name)
