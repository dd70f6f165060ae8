"""Connect a guard's trust to its surroundings: turn what happens into events, and act on the resulting state.

Only this replica's own observations of the chain can verify a guard. The other guards can make up for lost votes,
provided that a majority of guards have lost none, but they cannot rule out another signer.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from cmkms.core.errors import BrokenInvariantError
from cmkms.core.guard.decide import AcceptRequest, Blocked, Decision, Refused, RefusedBecause, refusal
from cmkms.core.guard.host import GuardHost
from cmkms.core.guard.initial_watermark import InitialWatermark
from cmkms.core.guard.liveness_marker import LivenessMarker
from cmkms.core.guard.messages import digest_of
from cmkms.core.guard.observation import ChainObservation, Observation
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Roster, Watermark
from cmkms.core.guard.roster_id import majority
from cmkms.core.guard.status import GuardStatus, reported_when_armed
from cmkms.core.guard.trust import Inquiry, Intact, MaybeRestored, Trust, Unproven, Verified, Watch, has_lost_nothing
from cmkms.core.guard.trust_transitions import (
    CaughtUp,
    Event,
    Interrupted,
    NodeFound,
    NodeLost,
    Observed,
    Repeated,
    Requested,
    SignedElsewhere,
    TipSeen,
    Vouched,
    advance,
)
from cmkms.core.guard.verdict import Outcome, Verdict
from cmkms.core.guard.verification_rules import PATIENCE_SECONDS
from cmkms.core.guard.vote_case import Case, LocalKnowledge
from cmkms.core.votes.hrs import HRS, end_of
from cmkms.core.votes.names import KeyId, signs_for

PAUSE_SECONDS: Final = 2.0
"""A longer gap between two heartbeats is an interruption. Reverting a virtual machine takes longer than this."""
STEP_SECONDS: Final = 1.0
"""A larger step of the wall clock is an interruption. A reverted virtual machine steps it by the snapshot's age."""
_RENEW_SECONDS: Final = 1.0
"""How often an idle guard renews its liveness marker."""


class GuardClocks(Struct, frozen=True):
    """The clocks that a guard uses. `wall` is Unix time; `monotonic` keeps running while the host is suspended."""

    wall: Callable[[], float]
    monotonic: Callable[[], float]


class GuardVerifier:
    """Holds the trust of one guard, which changes only through `apply`."""

    def __init__(self, key_id: KeyId, clocks: GuardClocks, host: GuardHost) -> None:
        self._key_id = key_id
        self._clocks = clocks
        self._host = host
        self._liveness: LivenessMarker | None = None
        self._sequence, self._marked_at = 0, clocks.monotonic()
        self._trust: Trust = MaybeRestored((), Inquiry(Watch(clocks.monotonic()), has_node=False))
        self._awake_at = clocks.monotonic(), clocks.wall()
        self._was_served = False
        self._is_asked = False
        """Whether a vote has been requested since the last `tick`."""
        self._asked_at: float | None = None
        """The last `tick` that followed a request, or None if the node was lost since."""

    # ----------------------------------------------------------------------------------------------------------- events

    def apply(self, event: Event) -> None:
        """Advance the trust. A guard that may have lost votes must still be treated that way after a restart."""
        before = self._trust
        self._trust = advance(before, event, self._clocks.monotonic())
        if self._liveness is not None and has_lost_nothing(before) and not has_lost_nothing(self._trust):
            self._liveness.clear()

    def start(self, record: GuardRecord, liveness: LivenessMarker, opened_at: int) -> None:
        """Attach the liveness marker that the previous process left. `opened_at` is the file's sequence number then."""
        self._liveness = liveness
        if liveness.found is not None and liveness.found.vouches(opened_at, self._clocks.monotonic()):
            self.apply(Vouched())
        self.written(record)

    def close(self) -> None:
        self._mark(self._clocks.monotonic())
        if self._liveness is not None:
            self._liveness.close()

    def observe(self, node: str, observation: Observation, queried_at: float) -> None:
        """Handle a node's response to a query about this key, which was sent at the monotonic time `queried_at`."""
        if self._is_relevant(observation, queried_at):
            self.apply(Observed(node, observation))
        if isinstance(observation, ChainObservation):
            self.observe_tip(node, observation, queried_at)

    def observe_tip(self, node: str, observation: ChainObservation, queried_at: float) -> None:
        """Look for a new block in a response, which may be for another key of the same chain."""
        if self._is_relevant(observation, queried_at):
            self.apply(TipSeen(node, observation, self._clocks.wall()))

    def _is_relevant(self, observation: Observation, queried_at: float) -> bool:
        """Return False for a response from another chain, or one that may predate the last interruption."""
        if isinstance(observation, ChainObservation) and not signs_for(self._key_id, observation.chain_id):
            return False
        return isinstance(self._trust, Verified) or queried_at >= self._trust.inquiry.watch.since

    def check_clocks(self) -> None:
        """Notice a pause or a clock step, the only traces of a restore with memory. Call this at every heartbeat."""
        before, wall_before = self._awake_at
        now, wall = self._awake_at = self._clocks.monotonic(), self._clocks.wall()
        if now - before > PAUSE_SECONDS or not -STEP_SECONDS <= (wall - wall_before) - (now - before) <= STEP_SECONDS:
            self.apply(Interrupted())
        if now >= self._marked_at + _RENEW_SECONDS:
            self._mark(now)

    def written(self, record: GuardRecord) -> None:
        """Take note of the durable record."""
        if record.is_unproven and not isinstance(self._trust, Unproven):
            self.apply(SignedElsewhere())
        self._sequence = record.sequence
        self._mark(self._clocks.monotonic())

    def _mark(self, now: float) -> None:
        """Vouch for the record to the next process, unless votes may have been lost."""
        self._marked_at = now
        if self._liveness is not None and isinstance(self._trust, Verified | Intact):
            self._liveness.write(self._sequence, now)

    def tick(self, record: GuardRecord, *, is_served: bool) -> Watermark | None:
        """Notice a lost node, and return the watermark that a majority of guards require this one to have, if any."""
        now = self._clocks.monotonic()
        if self._is_asked:
            self._is_asked, self._asked_at = False, now
        # Allow a grace period, because a peer reports its node slightly after that node's first request.
        is_asking = self._asked_at is not None and now < self._asked_at + PATIENCE_SECONDS
        if is_served:
            self.apply(NodeFound())
        elif self._was_served or not is_asking:
            self._asked_at = None
            self.apply(NodeLost())
        self._was_served = is_served
        self.written(record)
        reported = self._learn_from_guards(record, None)
        return reported if isinstance(reported, Watermark) else None

    def check_vote(self, record: GuardRecord, asked: AcceptRequest) -> Decision | Watermark | None:
        """Check a vote against the verification rules before the guard evaluates it.

        Returns:
            None if the guard may evaluate the vote, a `Decision` if the vote must wait or be skipped, or a `Watermark`
                that the guard must first be raised to according to a majority of guards.
        """
        if refusal(record, asked) is not None:
            return None  # A vote that would be refused anyway must not verify the guard.
        self._is_asked = True
        self.check_clocks()
        if isinstance(self._trust, Verified):
            return None
        self.written(record)
        self.apply(NodeFound())
        if asked.hrs.height == record.hrs.height:
            self.apply(Repeated(record.hrs.height))
        if not record.custody.is_ours or asked.hrs <= record.hrs:
            return None
        self._host.ask_nodes(asked.hrs.height)
        return self._learn_from_guards(record, asked) or self._judge(record, asked.hrs)

    def _judge(self, record: GuardRecord, asked: HRS) -> Decision | None:
        before = self.verdict
        self.apply(Requested(asked, self._known(record)))
        if (verdict := self.verdict) is None:
            raise BrokenInvariantError(f"the request for {asked} has no verdict")
        if verdict.rule.outcome is Outcome.WAIT:
            return Refused(
                RefusedBecause.NOT_READY, f"checking the chain for what this key has signed ({verdict.rule.name})"
            )
        if before is None or (before.rule, before.hrs.height) != (verdict.rule, asked.height):
            self._host.decided(verdict)
        self._host.status_changed()
        return Blocked(end_of(asked.height)) if verdict.rule.outcome is Outcome.SKIP else None

    def _learn_from_guards(self, record: GuardRecord, asked: AcceptRequest | None) -> Decision | Watermark | None:
        """Recover lost votes from a majority of guards that have lost none. A smaller group could all have missed one.

        Returns the watermark that the guard must be raised to, a refusal if it cannot catch up yet, or None.
        """
        roster = self._host.roster
        if roster is None or not isinstance(self._trust, MaybeRestored):
            return None
        sure = self._sure_claims(roster)
        if len(sure) < majority(len(roster.members)):
            return None
        highest = max(claim.hrs for claim in sure)
        if highest <= record.hrs:
            self.apply(CaughtUp(highest.height))
            self._host.status_changed()
            return None
        digests = {claim.holds for claim in sure if claim.hrs == highest}
        # Adopting the requested vote bypasses the rules, so a majority must already have accepted it.
        has_majority = sum(claim.hrs == highest for claim in sure) >= majority(len(roster.members))
        known = (asked.sign_bytes if asked and has_majority else None, self._host.last_issued)
        sign_bytes = next((data for data in known if data and {digest_of(data)} == digests), None)
        may_be_signed = len(digests) == 1 and digests != {b""} and (asked is None or asked.hrs <= highest)
        if sign_bytes is None and may_be_signed:
            # This guard may have been part of that vote's quorum, so it must not block the HRS. It does block the HRS
            # if two guards hold different votes there.
            return Refused(RefusedBecause.NOT_READY, f"another guard holds a vote at {highest}")
        return Watermark(highest, sign_bytes)

    # ---------------------------------------------------------------------------------------------------------- queries

    @property
    def trust(self) -> Trust:
        return self._trust

    @property
    def verdict(self) -> Verdict | None:
        """The verdict on the last vote that needed one, or None if there is none."""
        return self._trust.verdict

    @property
    def awaits_block(self) -> bool:
        """Whether the nodes should be watched for a new block, so that the proof is there before a vote needs it."""
        trust = self._trust
        return not isinstance(trust, Verified) and trust.inquiry.has_node and trust.inquiry.watch.new_block is None

    def height_of(self, outcome: Outcome) -> int | None:
        """Return the height of the last verdict, or None if it had a different outcome."""
        verdict = self._trust.verdict
        return verdict.hrs.height if verdict is not None and verdict.rule.outcome is outcome else None

    def case(self, record: GuardRecord, asked: HRS) -> Case | None:
        """Return the facts on which a vote at `asked` would be decided now, or None if the guard is verified."""
        trust = self._trust
        return (
            None if isinstance(trust, Verified) else Case(trust, self._known(record), asked, self._clocks.monotonic())
        )

    def report(self) -> InitialWatermark:
        """Return what the peers need to know: that the guard has lost nothing, or the height that it is skipping."""
        trust = self._trust
        if isinstance(trust, Verified):
            return reported_when_armed(sure_since=trust.verdict.hrs.height)
        if isinstance(trust, Intact) and trust.inquiry.skipped is None:
            return reported_when_armed(sure_since=trust.from_height)
        return reported_when_armed(skipped=trust.inquiry.skipped, withheld=trust.inquiry.withheld)

    def _known(self, record: GuardRecord) -> LocalKnowledge:
        host, reached = self._host, None
        if (roster := host.roster) is not None:
            marks = sorted((claim.hrs for claim in self._sure_claims(roster)), reverse=True)
            reached = marks[roster.believes - 1] if len(marks) >= roster.believes else None
        is_freshly_reset = roster is not None and roster.lowered and roster.begins == Watermark(record.hrs)
        return LocalKnowledge(record.hrs, tuple(host.node_names), reached, host.reset, is_freshly_reset)

    def _sure_claims(self, roster: Roster) -> list[GuardStatus]:
        """Return the reports of the other members' guards that have lost no votes."""
        return [
            guard.claim
            for guard in self._host.peer_guards.values()
            if guard.member in roster.members and guard.claim.answers_for(roster.id) and guard.claim.is_sure
        ]
