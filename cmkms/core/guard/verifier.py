"""Enforce the proof rule for one guard, and turn what happens around the guard into events for its trust.

`check_vote` stands between every request and `decide`. The other methods notice interruptions, pass on evidence, and
tell the peers and the next process whether the guard has lost votes.
"""

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from cmkms.core.guard.decide import AcceptRequest, Blocked, Refused, RefusedBecause, refusal
from cmkms.core.guard.host import GuardHost, Objection
from cmkms.core.guard.initial_watermark import InitialWatermark
from cmkms.core.guard.liveness_marker import LivenessMarker
from cmkms.core.guard.observation import ChainObservation, Observation
from cmkms.core.guard.peer_recovery import intact_reports, recovered_watermark
from cmkms.core.guard.proof_rule import may_accept
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Watermark
from cmkms.core.guard.roster_id import majority
from cmkms.core.guard.status import encode_verification
from cmkms.core.guard.trust import Trust, trust_at_start
from cmkms.core.guard.trust_transitions import (
    CaughtUp,
    Event,
    Interrupted,
    Observed,
    SignedElsewhere,
    TipSeen,
    VoteAllowed,
    Vouched,
    advance,
)
from cmkms.core.votes.hrs import end_of
from cmkms.core.votes.names import KeyId, signs_for

PAUSE_SECONDS: Final = 2.0
"""A longer gap between two heartbeats is an interruption. Reverting a virtual machine takes longer than this."""
STEP_SECONDS: Final = 1.0
"""A larger step of the wall clock is an interruption. A reverted virtual machine steps it by the snapshot's age."""
_RENEW_SECONDS: Final = 1.0
"""How often an idle guard renews its liveness marker."""
_NO_PROOF: Final = Refused(RefusedBecause.NOT_READY, "waiting for proof that this key has not signed at this height")
_INTACT: Final = encode_verification(is_intact=True)


class GuardClocks(Struct, frozen=True):
    """The clocks that a guard uses. `wall` is Unix time; `monotonic` keeps running while the host is suspended."""

    wall: Callable[[], float]
    monotonic: Callable[[], float]


class GuardVerifier:
    """Holds the trust of one guard, which changes only through `apply`."""

    def __init__(self, key_id: KeyId, clocks: GuardClocks, host: GuardHost) -> None:
        now = clocks.monotonic()
        self._key_id = key_id
        self._clocks = clocks
        self._host = host
        self._trust = trust_at_start(now)
        self._liveness: LivenessMarker | None = None
        self._record: GuardRecord | None = None
        """The guard's latest record, for which the liveness marker vouches."""
        self._watermark_height = 0
        """The height of that record's watermark."""
        self._marker_renewed_at = now
        """When `_renew_marker` last ran, whether or not it wrote the marker."""
        self._heartbeat_at = now
        self._heartbeat_wall = clocks.wall()

    @property
    def trust(self) -> Trust:
        return self._trust

    def apply(self, event: Event) -> None:
        """Advance the trust, clear the liveness marker if a doubt arises, and inform the filters."""
        had_doubt = self._trust.has_doubt
        self._trust = advance(self._trust, event, self._clocks.monotonic(), self._watermark_height)
        is_new_doubt = self._trust.has_doubt and not had_doubt
        if is_new_doubt and self._liveness is not None:
            self._liveness.clear()  # Otherwise, a quick restart would end the doubt.
        self._host.filters.follow(event, self._trust)

    # ------------------------------------------------------------------------------------------------------------ votes

    def check_vote(self, record: GuardRecord, asked: AcceptRequest) -> Refused | Blocked | Watermark | None:
        """Return what keeps a request from going on to `decide`, or None if nothing does.

        A `Watermark` is the highest among a majority of intact peers. The caller must raise the guard to it, and check
        the request again. Any other result is the response to the request.

        This also updates the trust: it notices interruptions, and a new vote that passes ends every doubt.
        """
        if refusal(record, asked) is not None:
            return None  # `decide` refuses such a request itself, and it must not affect the trust.
        # A request can follow an interruption before any heartbeat does.
        self.check_clocks()
        if record.is_unproven:
            self._notice_other_signer()
        self._host.filters.prepare(record, asked.hrs)
        # In every other case, `decide` accepts nothing but the vote that is already stored.
        is_new_vote = asked.hrs > record.hrs and record.custody.is_ours
        return self._check_new_vote(record, asked) if is_new_vote else None

    def _check_new_vote(self, record: GuardRecord, asked: AcceptRequest) -> Refused | Blocked | Watermark | None:
        """Return None only if the filters have no objection and the proof rule allows the vote.

        Allowing the vote ends the guard's doubts.
        """
        hrs = asked.hrs
        if self._trust.may_have_lost_votes and (recovered := self._recover_from_peers(record, asked)) is not None:
            return recovered
        if (objection := self._host.filters.screen(record, hrs)) is not None:
            return _response_to(objection, hrs.height)
        is_allowed = may_accept(self._trust, record, hrs.height, self._host.node_names)
        if not is_allowed and not self._host.signs_without_proof:
            return _NO_PROOF
        if self._trust.has_doubt:
            self.apply(VoteAllowed())
            self._host.status_changed()
        return None

    def _recover_from_peers(self, record: GuardRecord, asked: AcceptRequest | None) -> Watermark | Refused | None:
        """End the doubt about lost votes if the guard has reached a majority of intact peers.

        If it is still behind them, return the result of `recovered_watermark`.
        """
        # The peers know only what cmkms has signed, so they cannot help once another signer has had the key.
        if self._trust.had_other_signer:
            return None
        roster = self._host.roster
        if roster is None:
            return None
        intact = intact_reports(roster, self._host.peer_guards.values())
        needed = majority(len(roster.members))
        if len(intact) < needed:
            return None
        if any(report.hrs > record.hrs for report in intact):
            return recovered_watermark(intact, needed, asked, self._host.last_issued)
        self.apply(CaughtUp())
        self._host.status_changed()
        return None

    # ---------------------------------------------------------------------------------------------------- interruptions

    def check_clocks(self) -> None:
        """Notice a pause or a clock step, the only traces of a restore with memory. Call this at every heartbeat.

        This also renews the liveness marker when it is due.
        """
        now = self._clocks.monotonic()
        wall = self._clocks.wall()
        pause = now - self._heartbeat_at
        step = (wall - self._heartbeat_wall) - pause
        self._heartbeat_at = now
        self._heartbeat_wall = wall
        if pause > PAUSE_SECONDS or not -STEP_SECONDS <= step <= STEP_SECONDS:
            self.apply(Interrupted())
        if now >= self._marker_renewed_at + _RENEW_SECONDS:
            self._renew_marker(now)

    def tick(self, record: GuardRecord) -> Watermark | None:
        """Sync with `record`, and try to end the doubt about lost votes.

        Return the watermark to which the caller must raise the guard to catch up with its intact peers, if any.
        """
        self.sync_with_record(record)
        recovered = self._recover_from_peers(record, asked=None) if self._trust.may_have_lost_votes else None
        return recovered if isinstance(recovered, Watermark) else None

    def _notice_other_signer(self) -> None:
        """Raise the doubt about another signer for an unproven record, even if an event has ended that doubt.

        The record takes precedence because it keeps the doubt across restarts.
        """
        if not self._trust.had_other_signer:
            self.apply(SignedElsewhere())

    # --------------------------------------------------------------------------------------------------------- evidence

    def observe(self, node: str, observation: Observation, queried_at: float) -> None:
        """Handle a node's response to a query about this key, which was sent at the monotonic time `queried_at`."""
        if self._is_relevant(observation, queried_at):
            self.apply(Observed(node, observation, queried_at))
        if isinstance(observation, ChainObservation):
            self.observe_tip(node, observation, queried_at)

    def observe_tip(self, node: str, observation: ChainObservation, queried_at: float) -> None:
        """Look for a new block in a response, which may be for another key of the same chain."""
        if self._is_relevant(observation, queried_at):
            self.apply(TipSeen(node, observation, queried_at, self._clocks.wall()))

    def _is_relevant(self, observation: Observation, queried_at: float) -> bool:
        """Return False for a response from another chain, or one that may predate the last interruption."""
        if isinstance(observation, ChainObservation) and not signs_for(self._key_id, observation.chain_id):
            return False
        return queried_at >= self._trust.interrupted_at

    # ----------------------------------------------------------------------- vouching to the peers and the next process

    def report(self) -> InitialWatermark:
        """Encode for `GuardStatus.initial` whether the guard is intact, skipping, awaiting proof or none of these."""
        filters = self._host.filters
        if not self._trust.has_doubt and filters.skipped is None:
            return _INTACT
        return encode_verification(skipped=filters.skipped, height_to_confirm=filters.height_to_confirm)

    def start(self, record: GuardRecord, liveness: LivenessMarker) -> None:
        """Begin to watch for a new block, and end the doubt about lost votes if the marker vouches for the file."""
        self._liveness = liveness
        self._watermark_height = record.hrs.height
        mark = liveness.found
        now = self._clocks.monotonic()
        is_vouched_for = mark is not None and mark.vouches(record, now)
        self.apply(Vouched() if is_vouched_for else Interrupted())
        self.sync_with_record(record)

    def sync_with_record(self, record: GuardRecord) -> None:
        """Bring the trust and the liveness marker in line with the guard's record, whether or not it has changed.

        An unproven record raises the doubt about another signer. If the guard has no doubt, this writes the marker.
        """
        self._record = record
        self._watermark_height = record.hrs.height
        if record.is_unproven:
            self._notice_other_signer()
        self._renew_marker(self._clocks.monotonic())

    def close(self) -> None:
        """Renew the liveness marker one last time, unless the guard has a doubt, and close it."""
        self._renew_marker(self._clocks.monotonic())
        if self._liveness is not None:
            self._liveness.close()

    def _renew_marker(self, now: float) -> None:
        """Vouch for the record to the next process, unless the guard has a doubt."""
        self._marker_renewed_at = now
        if self._liveness is not None and self._record is not None and not self._trust.has_doubt:
            self._liveness.write(self._record, now)


def _response_to(objection: Objection, height: int) -> Refused | Blocked:
    """Build the response here, so that no value from a filter can ever pass for an acceptance."""
    if objection.is_final:
        return Blocked(end_of(height))
    return Refused(RefusedBecause.NOT_READY, f"checking the chain for what this key has signed ({objection.rule})")
