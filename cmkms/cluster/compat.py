"""How to read the reports of a peer that runs an earlier release, during a rolling upgrade.

A release omits the messages that were introduced after it, so their absence shows what it cannot do.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from cmkms.cluster.peers.messages import KeyTable, NodeInfo, Status
from cmkms.common.reports import NodeSeen
from cmkms.core.votes.names import ChainId, KeyId, chain_of


class PeerReports(Protocol):
    """The last messages of a connected peer."""

    status: Status | None
    node_info: NodeInfo | None

    @property
    def key_tables(self) -> Mapping[ChainId, KeyTable]: ...


def chain_of_node(node: NodeSeen) -> ChainId:
    """Return the chain of a reported node. Releases before key rotation keep a suffix such as `#2` in its id."""
    return chain_of(KeyId(node.chain_id))


def serves_unknown_nodes(peer: PeerReports) -> bool:
    """Return whether a peer reports only how many nodes it serves, so that they may be of any chain."""
    return peer.node_info is None and peer.status is not None and peer.status.nodes > 0


def exchanges_keys(peer: PeerReports) -> bool:
    """Return whether a peer takes part in key rotation by key tables. It announces that just after it connects."""
    return bool(peer.key_tables)
