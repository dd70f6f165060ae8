"""Diagnose network connectivity: the replica's listening ports, its peers and its nodes.

The checks only open and close connections; they never send any data.
"""

import asyncio
from collections.abc import Iterable
from typing import Final

from cmkms.cluster.peers import sockets
from cmkms.cluster.peers.dialing import explain_dial_error
from cmkms.cluster.peers.links import PeerLink
from cmkms.common.dns import resolve
from cmkms.common.tcp import dial, given_to_loop, listen, loopback_problem
from cmkms.config.model import HostPort, NodeConfig, Peer, Scheme, ValidatorAddress
from cmkms.core.errors import UnavailableError
from cmkms.diagnosis.doctor import Finding
from cmkms.monitoring.verdict import Severity
from cmkms.nodes.connection_errors import from_os_error
from cmkms.privval.secret_connection import EPHEMERAL_PREFIX
from cmkms.problems.host import NodeSendsNothing, NotANode
from cmkms.replica.home.stored_members import stored_members

_DIAL_SECONDS: Final = 3.0
_FIRST_BYTES_SECONDS: Final = 1.0
"""How long to wait for a node's handshake, which starts immediately if the node has no signer."""


async def diagnose_network(config: NodeConfig) -> list[Finding]:
    """Run all network checks concurrently. The replica must be stopped."""
    others = [peer for peer in stored_members(config).values() if peer is not None and peer.id != config.id]
    nodes = dict.fromkeys(address for key in config.chains for address in key.validator_addrs)
    return await asyncio.gather(
        _check_port("http_addr", config.http_addr),
        *([_check_port("raft_addr", config.raft_addr, others)] if others else []),
        *map(_check_peer, others),
        *map(_check_node, nodes),
    )


async def _check_port(name: str, address: HostPort, others: Iterable[Peer] = ()) -> Finding:
    """Check that this replica can listen on `address`, and that `others` could reach it there."""
    try:
        sock = await listen(address)
    except UnavailableError as error:
        return Finding(Severity.ERROR, name, str(error))
    with sock:
        resolved = await asyncio.gather(*(resolve(other.addr.host) for other in others), return_exceptions=True)
        peer_ips = [() if isinstance(ips, BaseException) else ips for ips in resolved]
        why = loopback_problem(address, sock, peer_ips)
    return Finding(Severity.ERROR, name, str(why)) if why else Finding(Severity.GOOD, name, f"{address} is free")


async def _check_peer(peer: Peer) -> Finding:
    link = PeerLink(peer, dials=False)
    try:
        (await sockets.dial(peer.addr)).close()
    except OSError as error:
        return Finding(Severity.ERROR, peer.id, explain_dial_error(error, link))
    return Finding(Severity.GOOD, peer.id, f"{peer.addr} accepts connections")


async def _check_node(address: ValidatorAddress) -> Finding:
    """Connect to a node, and identify it by what it sends first.

    A tcp:// node without a signer starts the handshake at once. A noise:// or unix:// node sends nothing yet.
    """
    about = str(address)
    try:
        reader, writer = await _connect(address)
    except OSError as error:
        return Finding(Severity.ERROR, about, from_os_error(error).detail)
    try:
        async with asyncio.timeout(_FIRST_BYTES_SECONDS):
            received = b"" if address.scheme is Scheme.UNIX else await reader.read(len(EPHEMERAL_PREFIX))
    except TimeoutError:
        if address.scheme is Scheme.NOISE:
            return Finding(Severity.GOOD, about, "the port accepts connections, as expected of a noise:// node")
        return Finding.of(Severity.WARNING, about, NodeSendsNothing())
    except OSError:
        return Finding.of(Severity.ERROR, about, NotANode())
    finally:
        writer.transport.abort()
    if address.scheme is Scheme.UNIX or (address.scheme is Scheme.TCP and received == EPHEMERAL_PREFIX):
        return Finding(Severity.GOOD, about, "a node is listening and waiting for a signer")
    return Finding.of(Severity.ERROR, about, NotANode())


async def _connect(address: ValidatorAddress) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    if address.scheme is Scheme.UNIX:
        async with asyncio.timeout(_DIAL_SECONDS):
            return await asyncio.open_unix_connection(address.path)
    sock = await dial(address.host, address.port, _DIAL_SECONDS)
    with given_to_loop(sock):
        return await asyncio.open_connection(sock=sock)
