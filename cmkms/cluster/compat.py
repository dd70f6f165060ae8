"""Interpret the reports of a peer that runs an earlier release, as happens during a rolling upgrade.

A release never sends messages that were introduced after it, so their absence shows which features it lacks.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from cmkms.cluster.peers.messages import KeyTable, NodeInfo, ProofReport, Status
from cmkms.common.reports import NodeSeen
from cmkms.core.votes.names import ChainId, KeyId, chain_of


class PeerReports(Protocol):
    """The latest messages received from a connected peer."""

    status: Status | None
    node_info: NodeInfo | None
    proof_report: ProofReport | None

    @property
    def key_tables(self) -> Mapping[ChainId, KeyTable]: ...


def chain_of_node(node: NodeSeen) -> ChainId:
    """Return the chain of a reported node. Releases that predate key rotation leave a suffix such as `#2` in the ID."""
    return chain_of(KeyId(node.chain_id))


def serves_unknown_nodes(peer: PeerReports) -> bool:
    """Return True if a peer reports only the number of nodes that it serves, so they could be on any chain."""
    return peer.node_info is None and peer.status is not None and peer.status.nodes > 0


def has_reported(peer: PeerReports) -> bool:
    """Return True once a peer has sent its first reports.

    A release that sends a proof report also sends `NodeInfo`, so such a peer has not finished until that has arrived.
    """
    return peer.status is not None and (peer.node_info is not None or peer.proof_report is None)


def exchanges_keys(peer: PeerReports) -> bool:
    """Return True if a peer supports key tables for key rotation, which it announces right after connecting."""
    return bool(peer.key_tables)
