"""Track whether a guard may have lost votes, and verify it. `verification_rules.py` has the rules for individual votes.

1. A guard becomes unverified at startup, when it is activated or installs a roster, and whenever no node is connected.
   It is known to have lost no votes when it binds to its key's activation, or when the liveness marker vouches for its
   file (`liveness.py`). In those cases, the only remaining risk is that another signer used the key.
2. The guard adopts the highest watermark reported by a majority of guards that have lost nothing. A smaller group could
   all have missed a signature. This step does not rule out another signer.
3. Beyond that, only this replica's own observations of the chain can verify the guard. Reports from other replicas can
   only delay a vote.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.guard.decide import AcceptRequest, Blocked, Decision, Refused, RefusedBecause, refusal
from cmkms.core.guard.host import GuardHost
from cmkms.core.guard.initial_watermark import UNKNOWN, InitialWatermark
from cmkms.core.guard.liveness import LivenessMarker
from cmkms.core.guard.record_format import Custody, GuardRecord
from cmkms.core.guard.roster import Roster, Watermark
from cmkms.core.guard.roster_id import majority
from cmkms.core.guard.rpc import digest_of
from cmkms.core.guard.status import EXPORTED_HEIGHT, GuardStatus, reported_when_armed
from cmkms.core.guard.verification_rules import (
    PATIENCE_SECONDS,
    ChainObservation,
    LocalKnowledge,
    Verdict,
    VerificationState,
    judge,
)
from cmkms.core.votes.hrs import HRS, end_of
from cmkms.core.votes.names import signs_for


class GuardClocks(Struct, frozen=True):
    """The clocks that a guard uses. `wall` is Unix time; `monotonic` keeps running while the host is suspended."""

    wall: Callable[[], float]
    monotonic: Callable[[], float]


class GuardVerifier:
    """The verification state machine of one guard."""

    def __init__(self, clocks: GuardClocks, host: GuardHost) -> None:
        self._clocks = clocks
        self._host = host
        self._liveness: LivenessMarker | None = None
        self._doubt: VerificationState | None = VerificationState(clocks.monotonic())
        self._began = clocks.monotonic()
        """When the guard became unverified. The periodic reconnects of a waiting node do not reset this."""
        self._since = 1
        """The height from which the guard has been verified."""
        self._was_served = False
        self._asked = self._nodes_asked = (0, 0.0)
        """The last requested height and when it was first requested, since `_began` and since the last `restart`."""
        self._is_asked = False
        """Whether a vote has been requested since the last call to `check_for_doubt`."""
        self._asked_last = self._waited_at = -PATIENCE_SECONDS
        """When a vote was last requested, and when one last had to wait."""
        self._nodes: dict[str, ChainObservation | None] = dict.fromkeys(host.node_names)
        """The latest response from each node that this replica queries directly, or None if there is none."""
        self._opened = 0
        """A height at which the operator has confirmed that nothing was signed."""
        self.waits_at = 0
        """The height at which a vote is waiting for the nodes to show what this key has signed."""
        self.refused_at = 0
        """The height of the last vote that verification refused."""

    def observe(self, node: str, shown: ChainObservation) -> None:
        """Record a response from a node that this replica queries directly."""
        self._nodes[node] = shown

    def confirm_unsigned(self, height: int) -> None:
        """Record an operator's confirmation that nothing was signed at `height`."""
        self._opened = height

    def start_new(self) -> None:
        """Restart verification for a guard that is known to have lost no votes."""
        self._doubt = VerificationState(self._clocks.monotonic(), forgot=False)

    def assume_lost_votes(self) -> None:
        """Treat the guard as if it had just been restored from a snapshot, in this process and in the next."""
        self._began = self._clocks.monotonic()
        self._doubt = replace(self._doubt or VerificationState(self._began), forgot=True)
        if self._liveness is not None:
            self._liveness.clear()

    def forget_chain(self) -> None:
        """Discard what is known about the chain's heights, because a watermark reset reuses them."""
        self._doubt = self._doubt and VerificationState(self._clocks.monotonic(), self._doubt.forgot)
        self._nodes, self._opened = dict.fromkeys(self._nodes), 0

    def load_liveness(self, note: LivenessMarker) -> None:
        """Attach the liveness marker. If it vouches for the guard file, the guard has lost no votes."""
        self._liveness = note
        if note.vouches:
            self.start_new()

    def close(self) -> None:
        if self._liveness is not None:
            self._liveness.close()

    # -------------------------------------------------------------------------------------------- starting verification

    def check_for_doubt(self, record: GuardRecord, *, is_served: bool) -> Watermark | None:
        """Start verification if no node is connected, and try to catch up from the other guards. Called every second.

        Returns the watermark that the guard must be raised to according to a majority of guards, if any.
        """
        now = self._clocks.monotonic()
        if self._is_asked:
            self._is_asked, self._asked_last = False, now
        # Allow a grace period, because a peer reports its node slightly after that node's first request.
        asks = now < self._asked_last + PATIENCE_SECONDS
        if not is_served and (self._was_served or not asks):
            self.restart()
        self._was_served = is_served
        self._read(record)
        self.written(record.sequence)
        reported = self._learn_from_guards(record, None)
        return reported if isinstance(reported, Watermark) else None

    def restart(self, *, elsewhere: bool = False) -> None:
        """Start or restart verification. A guard that may have lost votes keeps that status."""
        now = self._clocks.monotonic()
        if self._doubt is None:
            self._began, self._asked = now, (0, 0.0)
        self._nodes_asked = (0, 0.0)
        former = self._doubt or VerificationState(0.0, forgot=False)
        self._doubt = VerificationState(
            now,
            former.forgot or elsewhere,
            former.elsewhere or elsewhere,
            former.first if former.forgot else 0,
            seen=former.seen,
        )
        self._asked_last, self.waits_at = -PATIENCE_SECONDS, 0
        # A sentry's earlier responses cannot show later votes.
        self._nodes = {name: shown if shown and shown.is_own else None for name, shown in self._nodes.items()}

    def _read(self, record: GuardRecord) -> None:
        """Start verification if the record indicates that another signer may have signed more."""
        if record.custody is Custody.UNPROVEN and (self._doubt is None or not self._doubt.elsewhere):
            self.restart(elsewhere=True)
            if self._liveness is not None:
                self._liveness.clear()
            self._host.status_changed()

    def written(self, sequence: int) -> None:
        """Update the liveness marker with the file's sequence number, unless the guard may have lost votes."""
        if self._liveness is not None and not (self._doubt and self._doubt.forgot):
            self._liveness.write(sequence)

    # ------------------------------------------------------------------------------------------ completing verification

    def check_vote(self, record: GuardRecord, asked: AcceptRequest) -> Decision | Watermark | None:
        """Check a vote against the verification rules before the guard evaluates it.

        Returns:
            None if the guard may evaluate the vote, a `Decision` if the vote must wait or be skipped, or a `Watermark`
                that the guard must first be raised to according to a majority of guards.
        """
        if refusal(record, asked) is not None:
            return None  # A vote that would be refused anyway must not verify the guard.
        self._is_asked = True
        if record.custody is Custody.UNPROVEN:
            self._read(record)
        if self._doubt is None:
            return None
        height = asked.hrs.height
        if height == record.hrs.height:
            self.repeated(height)
        if record.is_exported or asked.hrs <= record.hrs:
            return None
        self._host.ask_nodes(height)
        if reported := self._learn_from_guards(record, asked):
            return reported
        verdict = self._judge(self._doubt, record, asked.hrs)
        self.waits_at = height if verdict is Verdict.WAITS else 0
        self.refused_at = height if verdict is Verdict.SKIPPED else 0
        match verdict:
            case Verdict.ACCEPTED:
                self._doubt, self._since = None, height
                self._host.status_changed()
                return None
            case Verdict.WAITS:
                return Refused(RefusedBecause.NOT_READY, "checking the chain for what this key has signed")
            case Verdict.SKIPPED:
                self._host.status_changed()
                return Blocked(end_of(height))

    def repeated(self, height: int) -> None:
        """Record that the node re-requested the last signed vote, which shows that the chain has not advanced."""
        if self._doubt is not None:
            self._doubt = replace(self._doubt, repeated=height)

    def _judge(self, doubt: VerificationState, record: GuardRecord, asked: HRS) -> Verdict:
        now, wall = self._clocks.monotonic(), self._clocks.wall()
        if self._asked[0] != asked.height:
            self._asked = asked.height, now
        if self._nodes_asked[0] != asked.height:
            self._nodes_asked = asked.height, now
        # Convert block times to the monotonic clock, which cannot be set. A restored host may have the wrong wall time;
        # if it is behind, blocks appear to come from the future and prove nothing.
        nodes = [
            shown and replace(shown, made=now - (wall - shown.made) if shown.made < wall else 0.0)
            for shown in self._show(record, asked.height).values()
        ]
        away = wall - (now - self._began) - record.accepted_at
        rested = not record.accepted_at or now - max(doubt.since, self._waited_at) > away
        reached = max(record.hrs.height, 0 if doubt.forgot else self._reached_by_others)
        known = LocalKnowledge(record.hrs, reached, now - self._asked[1] < 2 * away, rested)
        opened = asked.height in {self._opened, record.allowed_height}
        verdict, self._doubt = judge(doubt, known, asked, nodes, now - self._nodes_asked[1], opened=opened)
        if verdict is Verdict.WAITS:
            self._waited_at = now
        return verdict

    @property
    def _reached_by_others(self) -> int:
        """The last height that the other guards have accepted, tolerating one false report if necessary."""
        roster = self._host.roster
        claims = self._sure_claims(roster) if roster is not None else []
        heights = sorted((claim.hrs.height for claim in claims), reverse=True)
        return heights[roster.believes - 1] if roster is not None and len(heights) >= roster.believes else 0

    def _sure_claims(self, roster: Roster) -> list[GuardStatus]:
        """Return the reports of the other members' guards that have lost no votes."""
        return [
            guard.claim
            for guard in self._host.peer_guards.values()
            if guard.member in roster.members and guard.claim.answers_for(roster.id) and guard.claim.is_sure
        ]

    def _show(self, record: GuardRecord, height: int) -> dict[str, ChainObservation | None]:
        """Return each node's observation for `height`, or None if it counts as silent.

        Observations for an earlier height carry no round. A sentry that has not followed a watermark reset is omitted.
        """
        shown: dict[str, ChainObservation | None] = {}
        reset = self._host.reset
        for name, one in self._nodes.items():
            if one is None or one.height > height or not signs_for(record.chain_id, one.chain_id):
                shown[name] = None
            elif reset is None or not reset.may_be_on_old_chain(one, height):
                shown[name] = one if one.height == height else replace(one, round=-1)
            elif not (one.is_own or reset.is_on_old_chain(one, height)):
                shown[name] = None
        return shown

    def silent(self, record: GuardRecord) -> list[str]:
        """Return the sentries that a vote is waiting for because they have not yet shown the votes at its height."""
        shown = self._show(record, self.waits_at) if self.waits_at else {}
        return [name for name, one in shown.items() if one is None or (one.round < 0 and not one.is_own)]

    def _learn_from_guards(self, record: GuardRecord, asked: AcceptRequest | None) -> Decision | Watermark | None:
        """Recover lost votes from the other guards, provided that a majority of guards have lost none.

        Returns the watermark that the guard must be raised to, a refusal if it cannot catch up yet, or None.
        """
        roster, doubt = self._host.roster, self._doubt
        if roster is None or doubt is None or doubt.elsewhere or not doubt.forgot:
            return None
        sure = self._sure_claims(roster)
        if len(sure) < majority(len(roster.members)):
            return None
        highest = max(claim.hrs for claim in sure)
        if highest <= record.hrs:
            self._doubt, self._since = replace(doubt, forgot=False), max(highest.height, 1)
            self._host.status_changed()
            return None
        held = {claim.holds for claim in sure if claim.hrs == highest}
        known = (asked and asked.sign_bytes, self._host.released)
        sign_bytes = next((data for data in known if data and {digest_of(data)} == held), None)
        may_be_signed = len(held) == 1 and held != {b""} and (asked is None or asked.hrs <= highest)
        if sign_bytes is None and may_be_signed:
            # This guard may have been part of that vote's quorum, so it must not block the HRS. It does block the HRS
            # if two guards hold different votes there.
            return Refused(RefusedBecause.NOT_READY, f"another guard holds a vote at {highest}")
        return Watermark(highest, sign_bytes)

    @property
    def is_over(self) -> bool:
        return self._doubt is None

    @property
    def is_sure(self) -> bool:
        """Whether the guard has caught up with the other guards and is not skipping a height."""
        return self._doubt is None or not (self._doubt.forgot or self._doubt.skipped)

    def report(self, record: GuardRecord, *, returned: bool) -> InitialWatermark:
        """Return the verification status to report to peers: verified, or the height being skipped.

        `returned` is True if an operator has reclaimed the key. The encoding is compatible with older releases.
        """
        if not record.armed:
            return UNKNOWN
        if record.is_exported:
            return reported_when_armed(skipped=EXPORTED_HEIGHT, returned=returned)
        if self._doubt is None or self.is_sure:
            return reported_when_armed(sure_since=self._since, returned=returned)
        return reported_when_armed(skipped=self._doubt.skipped, returned=returned)
