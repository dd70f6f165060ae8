"""A view of the node connections across all chains."""

from collections.abc import Iterable
from typing import Final

from cmkms.cluster.peers.messages import MAX_NODES, NodeInfo
from cmkms.common.access import ChainAccess
from cmkms.common.reports import NodeSeen
from cmkms.config.model import HostPort, NodeConfig
from cmkms.core.votes.names import ChainId
from cmkms.daemon.access_checks import AccessChecks
from cmkms.daemon.chain_nodes import ChainNodes
from cmkms.monitoring.history import History
from cmkms.nodes.connection import NodeConnection


class NodeConnections:
    """The daemon's `NodeView` implementation."""

    def __init__(self, config: NodeConfig, history: History, checks: AccessChecks) -> None:
        self.by_chain: Final[dict[ChainId, ChainNodes]] = {}
        self._history = history
        self._checks = checks
        address = config.http_addr
        if address.is_every_interface:
            address = HostPort(config.own_peer.addr.host, address.port)
        self._status_page_address = "" if address.is_loopback else str(address)
        """The address of the status page, or empty if other hosts cannot reach it."""

    def count_served(self) -> int:
        return len(self._served_connections())

    def relay_round_trips(self) -> list[float]:
        return [connection.kernel_round_trip for connection in self._served_connections() if connection.relay]

    def _served_connections(self) -> set[NodeConnection]:
        links = (*nodes.links for nodes in self.by_chain.values())
        return {link.connection for link in links if link.connection and link.is_served}

    def seen(self, chain_id: ChainId) -> tuple[NodeSeen, ...]:
        nodes = self.by_chain.get(chain_id)
        return () if nodes is None else tuple(link.seen(chain_id) for link in nodes.links)

    def access(self, chain_id: ChainId, voted_height: int, *, may_probe: bool) -> ChainAccess:
        return self._checks.access(chain_id, voted_height, may_probe=may_probe)

    def node_info(self) -> NodeInfo:
        nodes = tuple(node for chain_id in self.by_chain for node in self.seen(chain_id))
        return NodeInfo(nodes=nodes[:MAX_NODES], page=self._status_page_address, maintenance=self._history.maintenance)

    def membership_changed(self, chain_ids: Iterable[ChainId]) -> None:
        for chain_id in chain_ids:
            if nodes := self.by_chain.get(chain_id):
                nodes.changed.set()
