"""Socket options and timeouts for connections between replicas."""

import socket
from typing import Final

from cmkms.common import tcp
from cmkms.config.model import HostPort

DIAL_SECONDS: Final = 1.0
"""The connect timeout. A reachable replica responds in one round trip, and the kernel resends a lost SYN after 1 s."""
HANDSHAKE_SECONDS: Final = 3.0
"""The TLS handshake timeout. A handshake normally takes 2 ms plus two round trips."""
LOOP_HANDSHAKE_SECONDS: Final = 60.0
"""The event loop's own handshake timeout. It raises a generic error, so `HANDSHAKE_SECONDS` must expire first."""
SHUTDOWN_SECONDS: Final = 0.2

_OPTIONS: Final = (
    (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    # Heartbeats detect a dead peer sooner; these options make the kernel discard unsent data.
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 5),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 2),
    (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3),
    (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 2_000),
)


def set_options(sock: socket.socket) -> None:
    """Apply the socket options. Raises `OSError` if the connection is closed."""
    sock.settimeout(0)
    for level, option, value in _OPTIONS:
        sock.setsockopt(level, option, value)


async def dial(address: HostPort) -> socket.socket:
    """Connect to a replica, which TLS authenticates even on first use. Raises the same errors as `tcp.dial`."""
    sock = await tcp.dial(address.host, address.port, DIAL_SECONDS, authenticates=True)
    try:
        set_options(sock)
    except BaseException:
        sock.close()
        raise
    return sock
