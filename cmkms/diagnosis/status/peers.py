"""Build the status of a replica's peers."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from cmkms.cluster.other_replicas import SILENT_SECONDS, OtherReplica, OtherReplicas
from cmkms.cluster.peers.journal import PeerLinkStatus
from cmkms.config.syntax import parse_listen_addr
from cmkms.core.guard.status import GuardPhase, GuardStatus
from cmkms.monitoring.health import Participant
from cmkms.monitoring.recent_activity import RecentActivity
from cmkms.monitoring.status import PeerGuardStatus, PeerStatus
from cmkms.monitoring.times import rfc3339
from cmkms.problems import Problem
from cmkms.problems.guards import Offline, Silent
from cmkms.problems.host import DiskSlow, PeerDiskSlow, ReplicaPaused
from cmkms.replica.home.guard_status import guard_state

_RECONNECT_SECONDS: Final = 3.0
"""How long after a pause the peers may still appear to be offline."""


def own_stall(others: OtherReplicas, recent: RecentActivity) -> Problem | None:
    """Return what has stalled this replica, and may make its healthy peers appear to be offline."""
    if seconds := recent.writes.stall_seconds(others.me):
        return DiskSlow(others.me, seconds)
    start, end = recent.pause
    pause_seconds = end - start
    is_pause_recent = recent.clock() - end <= _RECONNECT_SECONDS
    if not is_pause_recent or pause_seconds < SILENT_SECONDS:
        return None
    # The pause stops mattering once we hear from every member again.
    heard = {others.me, *(other.member for other in others if not others.is_silent(other))}
    return None if heard.issuperset(others.members) else ReplicaPaused(others.me, pause_seconds)


def explain_absence(member: Participant, recent: RecentActivity) -> Participant:
    """Put a peer's absence down to its disk, if it has just reported that to be slow."""
    if not isinstance(member.guard, Offline | Silent):
        return member
    seconds = recent.writes.stall_seconds(member.replica)
    return replace(member, guard=PeerDiskSlow(member.replica, seconds)) if seconds else member


def peer_statuses(links: Iterable[PeerLinkStatus], others: OtherReplicas) -> tuple[PeerStatus, ...]:
    """Combine the state of each connection with that peer's reports."""
    return tuple(_peer(link, others) for link in links)


def _peer(link: PeerLinkStatus, others: OtherReplicas) -> PeerStatus:
    other = others.get(link.id)
    reported_by = ""
    release = link.release
    if relayed := others.reported(link.id):  # The peer is not connected here, but a third replica reports on it.
        reported_by, other = relayed
        release = other.release
    differences = other.differences if other is not None else ()
    guards = other.guards.values() if other is not None else ()
    return PeerStatus(
        id=link.id,
        address=link.address,
        connected=link.connected,
        since=rfc3339(link.since),
        last_seen_seconds=None if link.last_seen is None else round(link.last_seen, 3),
        detail=link.detail or "; ".join(differences),
        release=release,
        guards=tuple(_guard(report) for report in guards),
        nodes=other.status.nodes if other is not None and other.status is not None else 0,
        page=_page(other) or "",
        reported_by=reported_by,
        rejects_us=link.rejects_us,
        round_trip_seconds=link.round_trip,
    )


def _page(other: OtherReplica | None) -> str | None:
    """Return the URL of a peer's status page, or None if it has not reported a valid address."""
    if other is None or other.node_info is None:
        return None
    with suppress(ValueError):
        address = parse_listen_addr(other.node_info.page)
        return f"http://{address}/" if address.host else None
    return None


def _guard(report: GuardStatus) -> PeerGuardStatus:
    hrs = report.hrs
    return PeerGuardStatus(
        chain_id=report.key_id,
        state=guard_state(report.phase, report.roster_id),
        generation=report.roster_id.number,
        sequence=report.sequence,
        height=hrs.height,
        round=hrs.round,
        step=int(hrs.step),
        reason=report.reason,
        may_have_lost_votes=report.phase is GuardPhase.ARMED and not report.is_intact,
    )
