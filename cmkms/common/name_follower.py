"""Move a listener that was bound by name whenever the name's address changes.

DNS and the interface change at different times, in either order, and a lookup may fail. The old socket is therefore
given up only once a new one is listening. Connections that it has accepted are not affected.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Awaitable, Callable
from typing import Final

from cmkms.common.dns import LOOK_UP_SECONDS, host_named
from cmkms.common.tcp import is_local, listen
from cmkms.config.model import HostPort
from cmkms.core.errors import UnavailableError
from cmkms.problems import Problem, problem_of

_LOG: Final = logging.getLogger("cmkms.dns")


class NameFollower:
    """Follows the name in `address`. `serve` takes ownership of each new socket, and closes the previous one.

    Attributes:
        problem: Why the listener cannot move, if it has to.
    """

    def __init__(self, address: HostPort, serve: Callable[[socket.socket], Awaitable[object]]) -> None:
        self._address = address
        self._serve = serve
        self.problem: Problem | None = None

    async def run(self, sock: socket.socket) -> None:
        """Follow the name until canceled, starting from `sock`, which is already being served."""
        if self._address.is_numeric or self._address.is_every_interface or self._address.is_loopback:
            await asyncio.Future[None]()  # Such an address never changes, so just wait to be canceled.
        host = host_named(self._address.host)
        bound = _address_of(sock)
        try:
            while True:
                await asyncio.sleep(LOOK_UP_SECONDS)
                await asyncio.wrap_future(host.refresh(LOOK_UP_SECONDS))
                if _should_move(bound, host.known):
                    bound = await self._move(bound)
                else:
                    self.problem = None
        finally:
            self.problem = None

    async def _move(self, bound: HostPort) -> HostPort:
        """Try to listen on the name's address instead of `bound`, and return the one that is then in use."""
        try:
            sock = await listen(HostPort(self._address.host, bound.port))
        except UnavailableError as error:
            if self.problem is None:
                _LOG.warning("cannot listen where %s points; retrying: %s", self._address.host, error)
            self.problem = problem_of(error)
            return bound
        self.problem = None
        moved = _address_of(sock)
        await self._serve(sock)
        _LOG.info("listening on %s, the new address of %s", moved, self._address.host)
        return moved


def _should_move(bound: HostPort, addresses: tuple[str, ...]) -> bool:
    """Return True if a listener on `bound` should move, now that its name resolves to `addresses`."""
    if bound.host in addresses:
        # DNS may list the old address beside a new one for a while. Move once no interface here has the old one.
        return not is_local(bound.host)
    # While DNS or the network is down, a host may resolve its own name to loopback, where nobody could reach it.
    would_become_unreachable = not bound.is_loopback and HostPort(addresses[0], bound.port).is_loopback
    return not would_become_unreachable


def _address_of(sock: socket.socket) -> HostPort:
    return HostPort(*sock.getsockname()[:2])
