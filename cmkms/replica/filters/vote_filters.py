"""Apply the filters to an interrupted guard's votes, until one of them passes and the guard is verified.

The filters look for another signer or a lost vote where the proof rule cannot rule one out. They also choose between
holding and refusing a vote that lacks proof, and name the reason for the status and the log. They cannot reach the
guard: it tells them what happens, and asks them only for objections.

The replica also tells them when the validator's node leaves or returns. To the filters, that is an interruption too.
"""

import math
from collections.abc import Callable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cmkms.common.reports import TrustState
from cmkms.core.guard.host import Objection
from cmkms.core.guard.observation import ByNode, ChainObservation, VoteObservation, with_node
from cmkms.core.guard.peer_recovery import intact_reports
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Roster, Watermark
from cmkms.core.guard.status import ObservedGuard
from cmkms.core.guard.trust import Trust, trust_at_start
from cmkms.core.guard.trust_transitions import (
    CaughtUp,
    Confirmed,
    Event,
    Interruption,
    Observed,
    TipSeen,
    Vouched,
    WatermarkLowered,
)
from cmkms.core.votes.hrs import HRS, MAX_HEIGHT
from cmkms.replica.filters.inquiry import Inquiry
from cmkms.replica.filters.node_evidence import NodeEvidence
from cmkms.replica.filters.rules import AWAITING_SENTRY, LAST_RESORT, PATIENCE_SECONDS, judge
from cmkms.replica.filters.ruling import Action, Ruling
from cmkms.replica.filters.vote_case import Case, LocalKnowledge
from cmkms.replica.filters.watermark_reset import WatermarkReset

_MAX_REQUESTED: Final = 64
"""How many heights keep their own waiting time. Each node waits at only one."""
_REPORT_SECONDS: Final = 3.0
"""How long a request stands in for a peer's report that it serves a node, which arrives slightly later."""


class ReplicaView(Struct, frozen=True):
    """A snapshot of what the filters need to know about their replica."""

    roster: Roster | None
    peers: tuple[ObservedGuard, ...]
    endpoints: tuple[str, ...]
    """The names of the nodes in `rpc`."""
    identifying: frozenset[str]
    """The endpoints that respond, and may yet prove to be the validator's own node or to need the key."""
    reset: WatermarkReset | None
    """The most recent watermark reset, or None if the home has no record of one."""
    signs_without_proof: bool


class FilterHost(Struct, frozen=True):
    """All that the filters can do. They get no mutable object, so they cannot change what the proof rule reads."""

    clock: Callable[[], float]
    """The guard's monotonic clock."""
    view: Callable[[], ReplicaView]
    ask_nodes: Callable[[int], None]
    """Queries the nodes immediately for this key's signatures at a height."""
    status_changed: Callable[[], None]
    """Sends the guard's status to the other replicas."""
    decided: Callable[[Ruling], None]
    """Reports that an unverified guard has accepted or skipped a height."""


class VoteFilters:
    """The `Filters` of one running guard."""

    def __init__(self, host: FilterHost) -> None:
        self._host = host
        self._trust = trust_at_start(host.clock())
        """A copy of the guard's trust, as of its last event."""
        self._evidence = NodeEvidence(since=self._trust.interrupted_at)
        self._was_served = False
        """Whether any replica was connected to a node at the last `note_serving`."""
        self._node_assumed_until = -math.inf
        """The time until which a request counts as a sign that some replica serves a node."""
        self._nodes: ByNode[ChainObservation] = ()
        self._inquiry = Inquiry()
        self.ruling: Ruling | None = None
        """The ruling on the last vote that needed one, or None if there is none."""
        self.is_verified = False
        """Whether a vote has passed since the last interruption. Later votes are not filtered."""

    # ----------------------------------------------------------------------------------------------------------- events

    def follow(self, event: Event, trust: Trust, /) -> None:
        """Update the filters after one of the guard's events. `trust` is the guard's state after that event."""
        self._trust = trust
        if isinstance(event, Observed | TipSeen) and event.queried_at < self._evidence.since:
            return  # The response may predate a reconnection.
        # Decide whether the event makes the guard unverified again, or is evidence for a guard that already is.
        if isinstance(event, Vouched | WatermarkLowered):
            # Any vote that was shown may be from the chain before a reset.
            self._restart(self._evidence.interrupted(trust, trust.interrupted_at), Inquiry())
            self.ruling = None
        elif isinstance(event, Interruption):
            self._restart(self._evidence.interrupted(trust, trust.interrupted_at), self._inquiry.interrupted())
        elif not self.is_verified:
            self._note_evidence(event)

        # Keep each node's latest blocks, whether or not the guard is verified.
        match event:
            case Observed(node=name, observation=ChainObservation() as node):
                self._nodes = with_node(self._nodes, name, node)
            case WatermarkLowered():
                self._nodes = ()

    def node_lost(self) -> None:
        """Note that no replica is connected to a node, which may therefore be using another signer."""
        if self._evidence.has_node:
            evidence = self._evidence.node_lost(self._trust, self._host.clock())
            self._restart(evidence, self._inquiry.reconnected())

    def node_found(self) -> None:
        """Note that a replica is connected to a node, or that a request suggests so."""
        if not self._evidence.has_node:
            evidence = self._evidence.node_found(self._trust, self._host.clock())
            self._restart(evidence, self._inquiry.reconnected())

    def note_serving(self, *, is_served: bool) -> None:
        """Note whether any replica reports that it is connected to a node. Call this at least once a second."""
        if is_served:
            self.node_found()
            self._evidence = self._evidence.node_reported(self._trust, self._host.clock())
        elif self._was_served or self._host.clock() >= self._node_assumed_until:
            # A recent request stands in for a report that has yet to arrive, but not for one that was just withdrawn.
            self.node_lost()
        self._was_served = is_served

    def _restart(self, evidence: NodeEvidence, inquiry: Inquiry) -> None:
        """Make the guard unverified again, keeping only the arguments and what outlasts an interruption."""
        self.is_verified = False
        self._evidence = evidence
        self._inquiry = inquiry
        # Forget each node's blocks, but remember whether the chain needed the key. If it did, a vote is then held
        # rather than refused while the sentries are down.
        self._nodes = tuple(
            (
                name,
                ChainObservation(node.chain_id, 0, is_own=node.is_own, needs_key=node.needs_key, is_provisional=True),
            )
            for name, node in self._nodes
        )
        if self.height_of(Action.SKIP) is None:
            self.ruling = None  # A refusal stays in the status, because the chain may be halted by it.

    def _note_evidence(self, event: Event) -> None:
        """Add an event to the evidence and the inquiry. One that supplies proof clears `height_to_confirm`."""
        inquiry = self._inquiry
        match event:
            case Observed(node=name, observation=VoteObservation() as shown):
                self._inquiry = inquiry.with_votes(name, shown)
            case TipSeen(observation=node) if self._evidence.has_node and not node.is_lagging:
                self._evidence = self._evidence.with_tip(event, self._host.clock())
                next_height = node.dated + 1
                if self._evidence.has_new_block(self._trust, next_height):
                    self._inquiry = replace(inquiry, height_to_confirm=None)
            case CaughtUp():
                self._inquiry = replace(inquiry, height_to_confirm=None)
            case Confirmed(height=height):
                self._evidence = replace(self._evidence, confirmed=height)
                self._inquiry = replace(inquiry, confirmed_height=height, skipped=None, height_to_confirm=None)
                self.ruling = None

    # ------------------------------------------------------------------------------------------------------------ votes

    def prepare(self, record: GuardRecord, asked: HRS, /) -> None:
        """Gather evidence for a requested vote before the guard decides on it."""
        self.node_found()
        self._node_assumed_until = self._host.clock() + _REPORT_SECONDS
        if self.is_verified:
            return
        if record.custody.is_ours and asked > record.hrs:
            self._host.ask_nodes(asked.height)

    def screen(self, record: GuardRecord, asked: HRS, /) -> Objection | None:
        """Rule on a vote, and return any reason to hold or skip it. A vote that passes also verifies the guard."""
        if self.is_verified:
            return None
        case = self.case(record, asked)
        ruling = judge(case)
        rule = ruling.rule
        previous_ruling = self.ruling
        self.ruling = ruling
        self.is_verified = rule.action is Action.VERIFY
        self._inquiry = Inquiry() if self.is_verified else _after_objection(case, ruling)
        if rule.action is Action.WAIT:
            return Objection(rule.name, is_final=False)
        outcome = (rule, asked.height)
        is_repeat = previous_ruling is not None and (previous_ruling.rule, previous_ruling.hrs.height) == outcome
        if not is_repeat:
            self._host.decided(ruling)
        self._host.status_changed()
        return None if self.is_verified else Objection(rule.name, is_final=True)

    def end_wait_for_sentry(self, record: GuardRecord) -> None:
        """Rule again on a vote that still lacks proof after its wait for a sentry, so that the status moves on.

        The leader normally asks again, but not if another guard has already made it refuse the request.
        """
        if self.ruling is None or self.ruling.rule is not AWAITING_SENTRY:
            return
        case = self.case(record, self.ruling.hrs)
        if case.seconds_waited >= PATIENCE_SECONDS and not case.is_allowed:
            self.screen(record, case.asked)

    # ---------------------------------------------------------------------------------------------------------- queries

    @property
    def evidence(self) -> NodeEvidence:
        return self._evidence

    @property
    def skipped(self) -> int | None:
        return self._inquiry.skipped

    @property
    def height_to_confirm(self) -> int | None:
        return self._inquiry.height_to_confirm

    @property
    def shown_vote(self) -> HRS | None:
        """The latest vote by this key that a node has shown to the unverified guard."""
        return self._inquiry.shown_vote

    @property
    def state(self) -> TrustState:
        if self._trust.had_other_signer:
            return TrustState.UNPROVEN
        if self._trust.may_have_lost_votes:
            return TrustState.MAYBE_RESTORED
        return TrustState.VERIFIED if self.is_verified else TrustState.INTACT

    @property
    def awaits_block(self) -> bool:
        """Whether the nodes should be watched for a new block, so that the proof is there before a vote needs it."""
        evidence = self._evidence
        return not self.is_verified and evidence.has_node and evidence.current.watch.new_block is None

    def height_of(self, action: Action) -> int | None:
        """Return the height of the last ruling, or None if it had a different action."""
        ruling = self.ruling
        return ruling.hrs.height if ruling is not None and ruling.rule.action is action else None

    def round_at(self, height: int) -> int:
        """Return the latest round of `height` that a sentry has shown or a node has requested, or 0."""
        positions = [position for _, position in self._inquiry.positions if position is not None]
        if self.ruling is not None:
            positions.append((self.ruling.hrs.height, self.ruling.hrs.round))
        return max([0, *(round_ for shown_height, round_ in positions if shown_height == height)])

    def case(self, record: GuardRecord, asked: HRS) -> Case:
        """Return the facts on which an unverified guard would decide a vote at `asked` now."""
        view = self._host.view()
        roster = view.roster
        local = LocalKnowledge(
            record=record,
            endpoints=view.endpoints,
            identifying=view.identifying,
            nodes=self._nodes,
            reached=None if roster is None else _reached_by(view.peers, roster),
            reset=view.reset,
            is_freshly_reset=roster is not None and roster.lowered and roster.begins == Watermark(record.hrs),
            signs_without_proof=view.signs_without_proof,
        )
        return Case(self._trust, self._evidence, self._inquiry, local, asked, self._host.clock())


def _reached_by(peers: tuple[ObservedGuard, ...], roster: Roster) -> HRS | None:
    """Return the highest HRS that `roster.min_reports` intact peers have reached, or None if too few are intact."""
    watermarks = sorted(report.hrs for report in intact_reports(roster, peers))
    return watermarks[-roster.min_reports] if len(watermarks) >= roster.min_reports else None


def _after_objection(case: Case, ruling: Ruling) -> Inquiry:
    """Return the inquiry after a vote was held or refused. It tracks the wait, and any height to be confirmed."""
    before = case.inquiry
    height = case.asked.height

    # Time the wait at this height, and note the sentries that are not worth waiting for at the next.
    request_times = before.first_requested_at
    if height not in dict(request_times):
        request_times = (*request_times, (height, case.now))
    has_expired = case.seconds_waited >= PATIENCE_SECONDS and not case.is_committed
    # A sentry stays timed out only for as long as it is silent.
    timed_out = case.silent_sentries if has_expired else before.timed_out_sentries & case.silent_sentries
    inquiry = replace(before, first_requested_at=request_times[-_MAX_REQUESTED:], timed_out_sentries=timed_out)
    if ruling.rule is LAST_RESORT:
        return replace(inquiry, skipped=height, height_to_confirm=None)

    # Decide which height, if any, an operator would have to confirm. There is none during the first, routine wait for
    # a sentry's response.
    is_brief_wait = ruling.rule is AWAITING_SENTRY and len(request_times) == 1
    if is_brief_wait or not case.needs_proof:
        return inquiry
    if before.shown_vote is not None and case.has_unknown_vote:
        # Never invite an operator to confirm a height at which the key is known to have cast a lost vote.
        first_unsigned = max(height, before.shown_vote.height + 1)
        return replace(inquiry, height_to_confirm=min(first_unsigned, MAX_HEIGHT))
    has_any_new_block = case.evidence.has_new_block(case.trust, MAX_HEIGHT)
    if case.is_committed and has_any_new_block:
        return inquiry  # The node is merely behind, and will reach a height for which the guard has proof.
    return replace(inquiry, height_to_confirm=height)
