"""Resolve host names with `getaddrinfo`, without blocking the event loop.

The system's resolver cannot be canceled, and takes 5 s for each DNS server that is down. In the event loop's thread
pool, such lookups would hold up disk writes and a shutdown. Each name therefore has at most one lookup in progress, on
a thread that nothing joins.

A name that stops resolving may have lost its address to another host, as a stopped container's soon does. The last
known addresses are therefore only for a caller that verifies who is at the other end.
"""

import asyncio
import socket
import time
from concurrent.futures import Future, wait
from functools import cache
from math import inf
from typing import Final

from cmkms.common.background import in_background
from cmkms.config.model import HostPort
from cmkms.problems import Hinted

PROMPT_SECONDS: Final = 0.1
"""How long a lookup is awaited if an earlier answer will do. A healthy DNS server responds sooner."""
VALID_SECONDS: Final = 30.0
"""How long an answer counts as current while the next lookup is slow, as it would in a resolver's cache."""


class ResolveError(socket.gaierror):
    """A name does not resolve. The message names the host, the cause and the fix."""

    def __init__(self, name: str, reason: str) -> None:
        self.problem: Final = Hinted(f"cannot resolve the host name {name}: {reason}", "check its spelling and DNS")
        super().__init__(None, str(self.problem))
        self.reason: Final = reason

    def __str__(self) -> str:
        return str(self.strerror)


class _Name:
    """The lookups of one host name, which all threads share."""

    def __init__(self, name: str) -> None:
        self._name = name
        self.last_known: tuple[str, ...] = ()
        self.valid_until = -inf
        self._lookup: Future[tuple[str, ...]] | None = None
        self._overdue_at = -inf

    def refresh(self) -> tuple[Future[tuple[str, ...]], float]:
        """Start a lookup unless one is running. Return it, and the seconds until it counts as slow."""
        if self._lookup is None or self._lookup.done():
            self._overdue_at = time.monotonic() + PROMPT_SECONDS
            self._lookup = in_background("dns", self._ask_resolver)
        return self._lookup, max(0.0, self._overdue_at - time.monotonic())

    def _ask_resolver(self) -> tuple[str, ...]:
        try:
            entries = socket.getaddrinfo(self._name, None, socket.AF_UNSPEC, socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            self.valid_until = -inf
            reason = error.strerror if isinstance(error, OSError) else "a label is empty or longer than 63 characters"
            raise ResolveError(self._name, str(reason)) from None
        self.last_known = tuple(dict.fromkeys(str(sockaddr[0]) for *_, sockaddr in entries))
        self.valid_until = time.monotonic() + VALID_SECONDS
        return self.last_known


_state_of: Final = cache(_Name)


def last_known(name: str) -> tuple[str, ...]:
    """Return the addresses from the name's last successful lookup, if any. An IP address stands for itself."""
    return (name,) if HostPort(name, 0).is_numeric else _state_of(name).last_known


async def resolve(name: str, *, or_last_known: bool = False) -> tuple[str, ...]:
    """Return a host's IP addresses in the resolver's order of preference, or raise `ResolveError`.

    With `or_last_known`, a name that has resolved before survives a lookup that fails or is slow.
    """
    if HostPort(name, 0).is_numeric:
        return (name,)
    state = _state_of(name)
    running, patience = state.refresh()
    lookup = asyncio.wrap_future(running)
    if not (or_last_known and state.last_known):
        return await lookup
    try:
        await asyncio.wait([lookup], timeout=patience)
    finally:
        lookup.cancel()  # The thread carries on, and records the addresses for the next call.
    return state.last_known


def look_up(name: str, seconds: float | None = None) -> tuple[str, ...]:
    """Like `resolve`, for a thread. A failed lookup always raises, but a slow one need not block.

    With one DNS server down, every lookup takes 5 s, and no poll of a sentry would be in time for a vote. A lookup
    that takes more than `seconds` fails, but goes on to serve the next call.
    """
    if HostPort(name, 0).is_numeric:
        return (name,)
    state = _state_of(name)
    lookup, patience = state.refresh()
    is_slow = not wait([lookup], patience).done
    if is_slow and time.monotonic() < state.valid_until:
        return state.last_known
    if not wait([lookup], seconds).done:
        raise ResolveError(name, "the lookup timed out")
    return lookup.result()
