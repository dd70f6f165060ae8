"""Find out how a replica is received at a node's address, even if it may not serve that node yet.

A replica that is not a member stays away from the nodes, because a node that chose it would get no signature. Before it
is admitted, it therefore dials with a `Probe`, which leaves as soon as it is asked for anything but a relay's ping.
"""

import time
from collections.abc import Collection
from typing import Final

from cmkms.common.access import NodeAccess, Reception
from cmkms.common.reports import NodeState
from cmkms.config.model import ValidatorAddress
from cmkms.core.votes.names import ChainId, KeyId, signs_for
from cmkms.nodes.connection import Connector, NodeConnection
from cmkms.nodes.link import NodeLink
from cmkms.nodes.rpc_observer import unpack
from cmkms.privval.messages import PingRequest, Request

_WAITING_SECONDS: Final = 1
"""How long a silent connection must stay open to count. A relay responds sooner, and other services hang up."""
_RECENT_SECONDS: Final = 120.0
"""The age up to which a relay's block shows that its `node_rpc` works. An idle relay reports every 30 s."""
_LAG_BLOCKS: Final = 2
"""How far the latest block of a halted chain can be below the height of the validator's last vote."""


class Probe(Connector, frozen=True):
    """Creates connections that serve no request."""

    def connect(self, address: ValidatorAddress) -> NodeConnection:
        return _ProbeConnection(address, self)


class _ProbeConnection(NodeConnection):
    def _serve(self, request: Request) -> None:  # noqa: ARG002 - the node retries it with another signer
        self.hang_up()

    def _answer_ping(self, ping: PingRequest) -> bytes:
        if not ping.relay:
            self.hang_up()  # The node has chosen this connection, so make it choose again before its next vote.
        return super()._answer_ping(ping)


def access_over(link: NodeLink, chain_ids: Collection[ChainId], voted_height: int, known_relay: str) -> NodeAccess:
    """Describe a link.

    Args:
        link: The link to a node or its relay.
        chain_ids: The chains that the node may be running. There are two around a hard fork.
        voted_height: The height of the validator's last vote.
        known_relay: The ID of the relay that was last served at the link's address, or empty.
    """
    address = str(link.address)
    connection = link.connection if link.is_served else None
    if connection is None and isinstance(link.caller, Probe):
        connection = link.just_left  # It leaves whenever it is asked to sign, which shows that it is welcome.
    if connection is not None:
        return NodeAccess(
            address,
            Reception.SERVED,
            relay_id=connection.remote_id if connection.relay else "",
            relay_list=connection.relay_list,
            relay_quorum=connection.relay_quorum,
            shows_blocks=_shows_blocks(connection.chain_state, chain_ids, voted_height),
        )
    if link.rejection is not None:
        return NodeAccess(address, Reception.NOT_LISTED, relay_id=link.remote_id)
    seen = link.seen(link.caller.chain_id)
    if seen.state == NodeState.WAITING and seen.seconds >= _WAITING_SECONDS:
        return NodeAccess(address, Reception.WAITING, relay_id=known_relay)
    if link.connection is not None and link.connection.complaint:
        return NodeAccess(address, Reception.UNREACHABLE, link.connection.complaint, relay_id=known_relay)
    if link.last_problem is not None:
        return NodeAccess(address, Reception.UNREACHABLE, link.last_problem.diagnosis, relay_id=known_relay)
    return NodeAccess(address, Reception.CONNECTING, relay_id=known_relay)


def _shows_blocks(chain_state: bytes, chain_ids: Collection[ChainId], voted_height: int) -> bool:
    """Return True if a relay's latest report is current. It keeps sending its last one after its `node_rpc` fails."""
    shown = unpack(chain_state)
    if shown is None or not any(signs_for(KeyId(chain_id), shown.chain_id) for chain_id in chain_ids):
        return False
    is_recent = shown.newest_at is not None and time.time() - shown.newest_at <= _RECENT_SECONDS
    return is_recent or shown.newest + _LAG_BLOCKS >= voted_height
