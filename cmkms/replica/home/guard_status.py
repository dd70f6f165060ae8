"""Describes guards for people, the own ones and those of others. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from cmkms.cluster.other_replicas import OtherReplica, OtherReplicas
from cmkms.cluster.peers.link_status import PeerLinkStatus
from cmkms.config.syntax import parse_listen_addr
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.roster_id import FIRST_ROSTER, NO_ROSTER, RosterId
from cmkms.core.guard.status import GuardPhase, GuardStatus
from cmkms.monitoring.status import FuseStatus, OwnGuardStatus, PeerGuardStatus, PeerStatus
from cmkms.monitoring.times import rfc3339

_STATES: Final = {
    GuardPhase.REFUSED: "refused",
    GuardPhase.UNBOUND: "unborn",
    GuardPhase.BOUND: "bound",
    GuardPhase.ARMED: "armed",
    GuardPhase.FUSED: "fused",
}


def guard_state_name(phase: GuardPhase, roster_id: RosterId) -> str:
    """Return the name of a guard's state. "moved": it left its member list, and is in no other."""
    if phase is GuardPhase.BOUND and roster_id.number > FIRST_ROSTER:
        return "moved"
    return _STATES[phase]


def guard_status(guard: Guard) -> OwnGuardStatus:
    """Return the state of a guard of this replica, for people."""
    record, disabled = guard.record, guard.disabled_state.disabled
    fuse = None if disabled is None else FuseStatus(disabled.reason, rfc3339(disabled.since))
    state = guard_state_name(guard.phase, NO_ROSTER if record is None else record.roster_id)
    if record is None:
        return OwnGuardStatus(state, str(guard.path), fuse=fuse)
    return OwnGuardStatus(
        state=state,
        path=str(guard.path),
        generation=record.roster_id.number,
        nonce=record.nonce.hex(),
        sequence=record.sequence,
        height=record.hrs.height,
        round=record.hrs.round,
        step=int(record.hrs.step),
        sealed=record.sign_bytes is None,
        fuse=fuse,
        members=tuple(member.id for member in guard.members),
        reason=guard.to_do,
    )


def peer_statuses(links: Iterable[PeerLinkStatus], others: OtherReplicas) -> tuple[PeerStatus, ...]:
    """Combine the state of each connection with the reports of its replica."""
    return tuple(_peer(link, others) for link in links)


def _peer(link: PeerLinkStatus, others: OtherReplicas) -> PeerStatus:
    found = others.reported(link.id)
    reported_by, other = found or ("", others.get(link.id))
    differences = other.differences if other is not None else ()
    guards = other.guards.values() if other is not None else ()
    return PeerStatus(
        id=link.id,
        address=link.address,
        connected=link.connected,
        since=rfc3339(link.since),
        last_seen_seconds=None if link.last_seen is None else round(link.last_seen, 3),
        detail=link.detail or "; ".join(differences),
        release=other.release if found and other else link.release,
        guards=tuple(_guard(claim) for claim in guards),
        nodes=other.status.nodes if other is not None and other.status is not None else 0,
        page=_page(other),
        reported_by=reported_by,
        turns_away=link.turns_away,
    )


def _page(other: OtherReplica | None) -> str:
    """Return a link to the page that a replica reports; empty if it is no address."""
    if other is None or other.node_info is None:
        return ""
    with suppress(ValueError):
        address = parse_listen_addr(other.node_info.page)
        return f"http://{address}/" if address.host else ""
    return ""


def _guard(claim: GuardStatus) -> PeerGuardStatus:
    hrs = claim.hrs
    return PeerGuardStatus(
        chain_id=claim.chain_id,
        state=guard_state_name(claim.phase, claim.roster_id),
        generation=claim.roster_id.number,
        sequence=claim.sequence,
        height=hrs.height,
        round=hrs.round,
        step=int(hrs.step),
        reason=claim.reason,
    )
