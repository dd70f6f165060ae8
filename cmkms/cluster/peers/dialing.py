"""Dial a peer, either to open a session or to check whether its port is open."""

import asyncio
import contextlib
import ssl
from collections.abc import Callable
from typing import Final

from cmkms.cluster.peers.links import PeerLink
from cmkms.cluster.peers.sockets import HANDSHAKE_SECONDS, LOOP_HANDSHAKE_SECONDS, SHUTDOWN_SECONDS, dial
from cmkms.cluster.peers.tls import TlsCredentials
from cmkms.common.dns import ResolveError
from cmkms.common.tcp import given_to_loop

OTHER_KEY: Final = "a different consensus key, or none; compare the output of `cmkms key show` there and here"
"""The explanation shown when a peer's identity is not certified by any of this replica's consensus keys."""


async def connect_tls[Protocol: asyncio.Protocol](
    link: PeerLink, context: ssl.SSLContext, make_protocol: Callable[[], Protocol]
) -> Protocol:
    """Dial a peer and return the new connection's protocol. Raises `OSError`, which includes `ssl.SSLError`."""
    sock = await dial(link.peer.addr)
    with given_to_loop(sock):
        async with asyncio.timeout(HANDSHAKE_SECONDS):
            _, protocol = await asyncio.get_running_loop().create_connection(
                make_protocol,
                sock=sock,
                ssl=context,
                server_hostname="",
                ssl_handshake_timeout=LOOP_HANDSHAKE_SECONDS,
                ssl_shutdown_timeout=SHUTDOWN_SECONDS,
            )
    return protocol


async def present_certificate(link: PeerLink, credentials: TlsCredentials) -> None:
    """Present this replica's certificate to an untrusted peer and hang up.

    This lets the peer tell its own operator that the consensus keys differ.
    """
    with contextlib.suppress(OSError):
        await connect_tls(link, credentials.trusting_any(), _HangUp)


class _HangUp(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


async def is_port_closed(link: PeerLink) -> bool:
    """Return True if a peer's host refuses the connection. Any other failure proves nothing."""
    try:
        sock = await dial(link.peer.addr)
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    sock.close()
    return False


def explain_dial_error(error: OSError, link: PeerLink) -> str:
    address = link.peer.addr
    match error:
        case ssl.SSLCertVerificationError():
            if not link.pinned:
                return f"the host at {address} has {OTHER_KEY}"
            return (
                f"the host at {address} does not match the fingerprint for {link.id} in the peer list "
                f"({link.peer.pin}); run `cmkms identity show` on {link.id} to get the correct one"
            )
        case ssl.SSLError():
            return f"the service at {address} is not a compatible cmkms replica: {error.reason or error}"
        case TimeoutError():
            return f"no response from {address}: the host or network is down, or a firewall is blocking the connection"
        case ConnectionRefusedError():
            return f"the host is up, but cmkms is not running on it: nothing is listening on {address}"
        case ConnectionError():
            return f"{address} closed the connection during the TLS handshake"
        case ResolveError():
            return str(error)
        case _:
            return f"cannot reach {address}: {error.strerror or error}"
