"""Combine the replicas' reports about a chain's nodes, to tell which nodes there are and who is serving them."""

from collections.abc import Collection

from cmkms.cluster.other_replicas import OtherReplicas
from cmkms.common.reports import NodeSeen, NodeState
from cmkms.core.votes.names import ChainId
from cmkms.monitoring.node_directory import NodeDirectory
from cmkms.replica.ports import NodeView


class KeyNodes:
    """A read-only view of the nodes that a key signs for, as this replica and its peers see them."""

    def __init__(self, chain_id: ChainId, local: NodeView, others: OtherReplicas, directory: NodeDirectory) -> None:
        self._chain_id = chain_id
        self._local = local
        self._others = others
        self._directory = directory

    @property
    def by_replica(self) -> dict[str, tuple[NodeSeen, ...]]:
        """Each replica's view of the nodes."""
        seen = self._others.nodes(self._chain_id, self._local.seen(self._chain_id))
        return {
            member: self._directory.with_our_addresses(self._chain_id, member, views) for member, views in seen.items()
        }

    @property
    def has_several(self) -> bool:
        return self._directory.count(self._chain_id) > 1

    @property
    def serving_replicas(self) -> list[str]:
        """The replicas that are connected to one of the nodes."""
        here = [self._others.me] if self._is_served_here else []
        return [*here, *self._others.serving(self._chain_id)]

    @property
    def is_served(self) -> bool:
        """Whether any replica is connected to one of the nodes."""
        return self._is_served_here or bool(self._others.serving(self._chain_id))

    @property
    def _is_served_here(self) -> bool:
        return any(node.state == NodeState.SERVED for node in self._local.seen(self._chain_id))

    def ids(self) -> Collection[str]:
        """Return the IDs of the nodes that have one."""
        return self._directory.ids(self._chain_id).values()

    def seconds_served(self, node_id: str | None) -> float | None:
        """Return the age of the oldest connection on which a replica serves this node, or None if there is none."""
        ids = self._directory.ids(self._chain_id)
        views = (view for seen in self.by_replica.values() for view in seen if ids.get(view.address) == node_id)
        return max((view.seconds for view in views if view.state == NodeState.SERVED), default=None)
