"""Predict whether the guards would hold the next vote for lack of proof, and whether only an operator can supply it.

The prediction is only for display, but a guard that joins the cluster goes by the reason that its peers report.
"""

import math
from enum import Enum, auto
from typing import Final

from cmkms.cluster.peers.messages import MAX_UNIX_TIME
from cmkms.common.reports import ProofReason, UnverifiedGuard
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.status import GuardPhase, GuardStatus
from cmkms.core.votes.errors import SignBytesError
from cmkms.core.votes.hrs import HRS, MAX_HEIGHT, Step
from cmkms.core.votes.signbytes import parse_sign_bytes
from cmkms.replica.filters.ruling import Action
from cmkms.replica.filters.vote_case import Case
from cmkms.replica.filters.vote_filters import VoteFilters
from cmkms.replica.key.chain_progress import ChainProgress
from cmkms.replica.membership.guard_set import GuardSet
from cmkms.replica.ports import Environment, RpcNodes

_OVERDUE_BLOCKS: Final = 10
"""For how many blocks an advancing chain may fail to supply the proof, as it does while this host's clock is ahead."""
_OVERDUE_SECONDS: Final = 30.0
"""The lower bound on that time, for fast chains."""
_HALTED_HEIGHTS: Final = 4
"""How many heights the node must request in vain before its signing counts as halted. A cutover costs about two."""
_MIN_PROBE_SECONDS: Final = 1.0
"""The first interval between two queries for the votes. It doubles, because their response can be large."""
_MAX_PROBE_SECONDS: Final = 15.0
"""The interval at which the doubling stops."""


class Prospect(Enum):
    """Where the proof that the guards lack can come from."""

    NEW_BLOCK = auto()
    """The chain is advancing."""
    CONFIRMATION = auto()
    """The chain or the validator is known to be halted, or there is no source of blocks."""
    UNKNOWN = auto()
    """The endpoints are silent or behind, or their blocks have not supplied the proof in time."""


class ProofForecast:
    """Follows one key's guards, and watches its chain while they need proof.

    Args:
        guards: The key's guards.
        filters: The local guard's filters.
        rpc: The chain's endpoints.
        environment: The clocks.
        progress: What the nodes show of the chain.
        reason: Why the local guard may have lost votes when it was opened.
    """

    def __init__(
        self,
        guards: GuardSet,
        filters: VoteFilters,
        rpc: RpcNodes,
        environment: Environment,
        progress: ChainProgress,
        reason: ProofReason,
    ) -> None:
        self._guards = guards
        self._verifier = guards.local.verifier
        self._filters = filters
        self._rpc = rpc
        self._clock = environment.clock
        self._progress = progress
        self._reason: ProofReason | None = reason
        """Why the guard has its doubt, or None if it has been without one since it was opened."""
        self._probed_at = -math.inf
        self._awaiting_proof_since = math.inf
        """Since when some guard has been waiting for proof, or infinity if none is."""
        self._first_held_height = 0
        """The height at which that wait began, or 0."""
        self.reported: UnverifiedGuard | None = None
        """The local guard as of the last `update`, or None if it has lost no votes."""

    # ----------------------------------------------------------------------------------------------------------- events

    def saw_unknown_vote(self) -> None:
        self._reason = ProofReason.UNKNOWN_VOTE

    def update(self) -> None:
        """Update `reported`, which tells the peers why the local guard needs proof and at which height."""
        trust = self._verifier.trust
        record = self._guards.local.record
        if not trust.has_doubt:
            self.reported = None
            self._reason = None
            return
        # Keep reporting during a membership change, so that the guards that join inherit the doubt.
        is_member = self._guards.local.phase is GuardPhase.ARMED or self._guards.is_closed
        if record is None or not is_member or not record.custody.is_ours:
            self.reported = None  # The guard would accept no vote even with proof.
            return
        reason = self._reason or ProofReason.MEMBERSHIP  # Nothing else makes a running guard lose votes.
        is_handed_over = trust.had_other_signer and self._reason is not ProofReason.UNKNOWN_VOTE
        case = self._next_case(record)
        self.reported = UnverifiedGuard(
            self._guards.key_id,
            ProofReason.HANDED_OVER if is_handed_over else reason,
            last_vote_time(record),
            needs_proof_at=case.asked.height if _would_need_proof(case) else 0,
            is_confirmed=self._filters.evidence.confirmed is not None,
        )

    def step(self) -> None:
        """Time the wait for proof, and ask the sentries what the key has signed past the local guard's watermark.

        Without that query, an operator could be invited to confirm a height at which a sentry shows a lost vote.
        """
        now = self._clock()
        if held_height := self._held_height:
            self._awaiting_proof_since = min(self._awaiting_proof_since, now)
            self._first_held_height = self._first_held_height or held_height
        else:
            self._awaiting_proof_since = math.inf
            self._first_held_height = 0
        record = self._guards.local.record
        if record is not None and self._is_probe_due(now):
            self._probe(record, now)
        # Every replica gathers its own evidence of a halt, even if only the other guards are waiting.
        if not self._progress.is_advancing and self._is_any_guard_waiting:
            self._rpc.watch(is_for_proof=False)

    @property
    def _held_height(self) -> int:
        """The latest height that a guard has held or refused for lack of proof, or 0 if none is waiting for it."""
        reports = (guard.report for guard in self._guards.all.values())
        return max((report.skipped for report in reports if report.awaits_proof), default=0)

    @property
    def _is_any_guard_waiting(self) -> bool:
        """Whether a guard is holding or skipping a height, or would hold the next vote."""
        if any(guard.report.skipped for guard in self._guards.all.values()):
            return True
        return any(guard.needs_proof_at for guard in self.unverified.values())

    def _probe(self, record: GuardRecord, now: float) -> None:
        """Ask the endpoints for the key's votes at the height in progress, unless all of them are too far ahead."""
        guard_height = record.hrs.height
        tip_heights = self._progress.heights
        # After a reset, an endpoint that is ahead may be on the old chain, whose votes would block the new one.
        last_height = guard_height if self._guards.membership.reset else max([guard_height, *tip_heights])
        # An endpoint shows the votes at a height only until it has committed that height. Once all are past the guard's
        # height, the query matters only if an operator may have to confirm the next one.
        highest_useful_tip = last_height if self._may_need_operator else guard_height
        if min(tip_heights, default=0) <= highest_useful_tip:
            self._probed_at = now
            self._rpc.ask(min(last_height + 1, MAX_HEIGHT))
        elif not self._rpc.powers:
            self._rpc.query_power(0)

    @property
    def _may_need_operator(self) -> bool:
        """Whether a new block is uncertain. Recent blocks promise no further one if the chain needs this key."""
        return self.prospect is not Prospect.NEW_BLOCK or any(report.is_needed for report in self._rpc.powers)

    def _is_probe_due(self, now: float) -> bool:
        if not self._verifier.trust.has_doubt:
            return False
        if self.reported is None or not self.reported.needs_proof_at:
            return False
        if self._filters.height_of(Action.WAIT) is not None:
            return False  # A held vote makes its own queries.
        # Back off exponentially: after each probe, wait as long again as the guard had waited for proof until then.
        waited_seconds = self._probed_at - self._filters.evidence.since
        interval = min(max(waited_seconds, _MIN_PROBE_SECONDS), _MAX_PROBE_SECONDS)
        return now >= self._probed_at + interval

    # ---------------------------------------------------------------------------------------------------------- queries

    @property
    def prospect(self) -> Prospect:
        """Where proof can come from. Every advice to confirm a height depends on this."""
        progress = self._progress
        has_block_source = bool(self._rpc.names or progress.heights)
        if not has_block_source or self._is_deadlocked or progress.is_halted(self._guards.report.hrs.height):
            return Prospect.CONFIRMATION
        overdue_at = self._awaiting_proof_since + max(_OVERDUE_BLOCKS * progress.block_seconds(), _OVERDUE_SECONDS)
        is_block_expected = progress.is_advancing and self._clock() < overdue_at
        if is_block_expected:
            return Prospect.NEW_BLOCK
        return Prospect.CONFIRMATION if self._has_node_left_endpoints_behind else Prospect.UNKNOWN

    @property
    def _has_node_left_endpoints_behind(self) -> bool:
        """Whether the node has gone through several heights without a vote, and no endpoint has shown any of them.

        If one has, the node may only be catching up after a restore, through heights that the key has signed.
        """
        first = self._first_held_height
        return first > 0 and self._held_height - first + 1 >= _HALTED_HEIGHTS and not self.is_committed(first)

    @property
    def _is_deadlocked(self) -> bool:
        """Whether the chain is waiting for this key's vote while the guards are waiting for a new block."""
        record = self._guards.local.record
        if record is None or self.reported is None:
            return False
        if any(guard.report.is_intact for guard in self._guards.peers.values()):
            return False  # That peer may be signing with members that this replica does not reach.
        return self._next_case(record).is_deadlocked

    def is_committed(self, height: int) -> bool:
        """Return True if a node has shown the block at `height`. After a reset, that may be the old chain's."""
        return not self._guards.membership.reset and max(self._progress.heights, default=0) >= height

    @property
    def chain_awaits_key(self) -> bool:
        """Whether the local guard has a doubt, but needs no proof as long as every sentry shows the current votes."""
        record = self._guards.local.record
        return self.reported is not None and record is not None and self._next_case(record).chain_awaits_key

    @property
    def unverified(self) -> dict[str, UnverifiedGuard]:
        """The guards that may have lost votes, by replica."""
        guards = {
            member: self._unverified_guard_of(member, guard.report) for member, guard in self._guards.peers.items()
        }
        guards[self._guards.others.me] = None if self._guards.is_closed else self.reported
        return {member: guard for member, guard in guards.items() if guard is not None}

    def _unverified_guard_of(self, member: str, report: GuardStatus) -> UnverifiedGuard | None:
        """Return why a peer's guard needs proof, or None if it needs none."""
        other = self._guards.others.get(member)
        if other is None or report.phase is not GuardPhase.ARMED or report.is_intact:
            return None
        if other.proof_report is None:
            # The peer has only just connected, so assume that its guard is in the same state as ours.
            return self.reported
        return next((guard for guard in other.proof_report.guards if guard.key_id == report.key_id), None)

    def _next_case(self, record: GuardRecord) -> Case:
        """Predict which vote a node will request next, and return the facts on which the filters would decide it."""
        watermark = record.hrs
        chain_height = max(self._progress.heights, default=None)
        # Our precommit ends a height, unless the chain has yet to commit that height and may need another round.
        is_height_uncommitted = chain_height == watermark.height - 1
        is_height_finished = watermark.step is Step.PRECOMMIT and not is_height_uncommitted
        next_for_guard = watermark.height + 1 if is_height_finished else watermark.height
        next_for_chain = 1 if chain_height is None else chain_height + 1
        case = self._filters.case(record, _first_prevote(max(next_for_guard, next_for_chain)))
        shown_vote = case.inquiry.shown_vote
        if shown_vote is None or not case.has_unknown_vote:
            return case
        # A sentry shows a vote that the guard does not have, so only the following height could be signed.
        return self._filters.case(record, _first_prevote(shown_vote.height + 1))


def _first_prevote(height: int) -> HRS:
    return HRS(min(height, MAX_HEIGHT), 0, Step.PREVOTE)


def last_vote_time(record: GuardRecord) -> int:
    """Return the Unix time in a guard's last vote, or 0 if the guard does not have that vote's sign-bytes.

    The record's own time will not do. A guard that catches up after a restore records an old vote at that later time.
    """
    if record.sign_bytes is None:
        return 0
    try:
        seconds = parse_sign_bytes(record.sign_bytes).timestamp.seconds
    except SignBytesError:
        return 0  # A guard reads only the chain ID and the HRS of what a leader sends it.
    return seconds if 0 < seconds <= MAX_UNIX_TIME else 0


def _would_need_proof(case: Case) -> bool:
    """Return True if the guard would hold this vote for lack of proof."""
    if not case.needs_proof or case.is_confirmed:
        return False
    # No proof is needed if the chain cannot advance without the key, provided that every sentry shows its votes.
    responding_sentries = {name for name, position in case.inquiry.positions if position is not None}
    is_exempt = case.chain_awaits_key and case.sentries <= responding_sentries
    return not is_exempt
