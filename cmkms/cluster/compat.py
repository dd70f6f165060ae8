"""Interpret the reports of a peer that runs an earlier release, as happens during a rolling upgrade.

A release never sends messages that were introduced after it, so their absence shows which features it lacks.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Protocol

from cmkms.cluster.peers.messages import KeyTable, NodeInfo, ProofReport, Status
from cmkms.common.reports import NodeSeen
from cmkms.core.guard.custody import Custody, Holder
from cmkms.core.guard.status import GuardStatus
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


def may_lack_custody_counter(peer: PeerReports) -> bool:
    """Return True if a peer has sent its status without the proof report that later releases send ahead of it."""
    return peer.status is not None and peer.proof_report is None


class UncountedCustody:
    """Exchanges one key's custody with peers whose release has no custody counter.

    Such a peer reports only that it has stopped or, for a short while, that the key was reclaimed. Its stop could be a
    new export or one that was since reclaimed. It counts as new, which is the safe choice, unless this process has seen
    a reclaim that the peer has yet to follow. Likewise, its reclaim could predate our export, so it counts only if this
    process has seen the peer follow that export.
    """

    def __init__(self) -> None:
        self._unaware_of_reclaim: set[str] = set()
        """The members that have not been seen to follow the last reclaim."""
        self._followed_export: dict[str, Custody] = {}
        """The last export or takeover that each member was seen to follow."""

    def interpret(self, own: Custody, reports: Mapping[str, GuardStatus]) -> list[Custody]:
        """Return the custodies that the members report.

        A member whose release has no counter reports only whether it is signing. Its custody, if any, is inferred from
        that and from `own`, the local guard's custody.
        """
        is_reclaim_announced = any(report.announces_reclaim for report in reports.values())
        reported = []
        for member, report in reports.items():
            if report.custody is not None:
                custody: Custody | None = report.custody
            elif report.is_ours:
                custody = self._infer_reclaim(own, member, report)
            else:
                custody = self._infer_export(own, member, is_reclaim_announced=is_reclaim_announced)
            if custody is not None:
                reported.append(custody)
        return reported

    def _infer_reclaim(self, own: Custody, member: str, report: GuardStatus) -> Custody | None:
        """Return the reclaim that a signing member announces, or None if there is none or it could predate `own`."""
        has_followed_us = self._followed_export.get(member) == own
        if report.announces_reclaim and has_followed_us:
            return Custody(own.counter + 1)
        return None

    def _infer_export(self, own: Custody, member: str, *, is_reclaim_announced: bool) -> Custody | None:
        """Return the export that a stopped member implies, or None if it has merely yet to follow a reclaim."""
        has_missed_our_reclaim = own.is_ours and member in self._unaware_of_reclaim
        if has_missed_our_reclaim or is_reclaim_announced:
            return None
        return Custody(own.counter, Holder.EXPORTED)

    def reclaimed(self, members: Iterable[str]) -> None:
        """Record that the local guard has resumed signing, which `members` may not know yet."""
        self._unaware_of_reclaim = set(members)

    def update(self, own: Custody, reports: Mapping[str, GuardStatus]) -> bool:
        """Note the members that have followed `own`, and return True if a reclaim must be announced to the rest."""
        # A member that is signing again, or that reports a counter, no longer needs to be told of the reclaim.
        informed = {member for member, report in reports.items() if report.is_ours or report.custody is not None}
        self._unaware_of_reclaim -= informed
        if not own.is_ours:
            # A member that never resumed after the last reclaim is still stopped for an earlier export, not for this
            # one.
            stopped = {member for member, report in reports.items() if not report.is_ours}
            self._followed_export |= dict.fromkeys(stopped - self._unaware_of_reclaim, own)
            return False
        is_superseded = any(not custody.is_ours and custody > own for custody in self.interpret(own, reports))
        return not is_superseded and not self._unaware_of_reclaim.isdisjoint(reports)
