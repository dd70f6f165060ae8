"""Describe a guard for the status and the log."""

from typing import Final

from cmkms.core.guard.guard import Guard
from cmkms.core.guard.roster_id import FIRST_ROSTER, NO_ROSTER, RosterId
from cmkms.core.guard.status import GuardPhase
from cmkms.monitoring.chain_status import DisabledStatus, GuardState, OwnGuardStatus, VerificationStatus
from cmkms.monitoring.times import rfc3339
from cmkms.replica.filters.vote_filters import VoteFilters

_STATES: Final = {
    GuardPhase.REFUSED: GuardState.UNUSABLE,
    GuardPhase.UNBOUND: GuardState.NOT_ACTIVATED,
    GuardPhase.BOUND: GuardState.ACTIVATING,
    GuardPhase.ARMED: GuardState.ACTIVE,
    GuardPhase.DISABLED: GuardState.DISABLED,
}


def guard_state(phase: GuardPhase, roster_id: RosterId) -> GuardState:
    if phase is GuardPhase.BOUND and roster_id.number > FIRST_ROSTER:
        return GuardState.CHANGING_MEMBERSHIP
    return _STATES[phase]


def guard_status(guard: Guard, filters: VoteFilters) -> OwnGuardStatus:
    """Return a local guard's state for display."""
    record = guard.record
    disabled = guard.disabled_state.disabled
    disabled_status = None if disabled is None else DisabledStatus(disabled.reason, rfc3339(disabled.since))
    state = guard_state(guard.phase, NO_ROSTER if record is None else record.roster_id)
    if record is None:
        return OwnGuardStatus(state, str(guard.path), fuse=disabled_status)
    return OwnGuardStatus(
        state=state,
        path=str(guard.path),
        generation=record.roster_id.number,
        file_id=record.file_id.hex(),
        sequence=record.sequence,
        height=record.hrs.height,
        round=record.hrs.round,
        step=int(record.hrs.step),
        sealed=record.sign_bytes is None,
        fuse=disabled_status,
        members=tuple(member.id for member in guard.members),
        verification=_verification(filters) if guard.phase is GuardPhase.ARMED else None,
    )


def _verification(filters: VoteFilters) -> VerificationStatus:
    if (ruling := filters.ruling) is None:
        return VerificationStatus(filters.state.value)
    rule = ruling.rule
    return VerificationStatus(filters.state.value, ruling.hrs.height, rule.action.value, rule.name, rule.reason)
