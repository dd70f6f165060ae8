"""Health evaluation: whether a chain's next vote would be signed, the reason if not, and the remaining fault tolerance.

The status, health checks and alerts all show the resulting `ChainHealth`. The guards never consult it. Programs should
compare a verdict's `Code`, because its text may change.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from functools import lru_cache
from itertools import combinations
from typing import Final, TypeVar

from msgspec import Struct, field
from msgspec.structs import replace

from cmkms.common.reports import OTHER_NODE, NodeSeen, SignEvent, Stage, Stall
from cmkms.core.votes.hrs import HRS, MAX_HEIGHT, MAX_ROUND, NEVER, Step
from cmkms.monitoring.miss_causes import CAUSE_OF, MissCause, code_of, describe
from cmkms.monitoring.missed_blocks import Missing
from cmkms.monitoring.on_chain import OnChain, Tip, is_reset
from cmkms.monitoring.times import to_second
from cmkms.problems import Problem, Remedy, text_of
from cmkms.problems.signing import (
    AtReplica,
    ChainReset,
    HeightSkipped,
    Jailed,
    JailedAtLastCheck,
    JailedInSet,
    KeyFails,
    LeaderCutOff,
    LeaderKeyFails,
    NodeBehind,
    NodeHangs,
    NodePerhapsTaken,
    NodeQuiet,
    NodeTaken,
    NodeTooHigh,
    NodeUsesOldSigner,
    NodeVotesNil,
    NotReady,
    NoValidator,
    OldSignerSigns,
    PerhapsJailed,
    QuorumAwaitsBlock,
    ReachesNoNode,
    RivalCluster,
    RoundBehind,
    SignedElsewhere,
    StandaloneChainReset,
    StartsLater,
    Tombstoned,
    TooFew,
    Unanswered,
    UnansweredWithoutReplica,
    UnjailableAfter,
    VoteHeld,
)


class Code(StrEnum):
    """The verdict codes that are referred to by name. Each is stable and has an entry in `problems/manual.toml`."""

    ANOTHER_SIGNER = "another-signer"
    NODE_TAKEN = "node-taken"
    NODE_HANGS = "node-hangs"
    NODE_BEHIND = "node-behind"
    CHAIN_RESET = "chain-reset"
    NODE_TOO_HIGH = "node-too-high"
    CONFIRMATION_NEEDED = "confirmation-needed"
    NODE_GAVE_UP = "node-gave-up"
    NODE_VOTES_NIL = "node-votes-nil"
    NO_VALIDATOR = "no-validator"
    JAILED = "jailed"
    TOMBSTONED = "tombstoned"
    MISSING_BLOCKS = "missing-blocks"
    NO_NODE = "no-node"
    OTHER_CHAIN = "other-chain"
    NOT_READY = "not-ready"
    KEY_FAILS = "key-fails"
    TOO_FEW = "too-few"
    CUT_OFF = "cut-off"
    NO_LEADER = "no-leader"
    LEADER_CUT_OFF = "leader-cut-off"
    NO_ANSWER = "no-answer"
    NO_SPARE = "no-spare"
    NOT_LISTED = "not-listed"
    THIS_MACHINE = "this-machine"


DANGERS: Final = frozenset({Code.ANOTHER_SIGNER, Code.NODE_TAKEN})
"""Codes that mean another signer is or may be using the key, so the validator could double-sign."""

_HOLDS: Final = frozenset(Stage) - {Stage.CONNECTION, Stage.CHAIN_ID, Stage.LEADER, Stage.PROCESSING, Stage.NODE_LINK}
"""The stages that say why a vote is on hold."""

ELSEWHERE_SECONDS: Final = 10
"""How long a node may ignore us before we suspect that it is using another signer.

A node normally accepts a signer and sends a request within 4 s, or within 9 s of losing its previous signer.
"""
UNANSWERED_SECONDS: Final = 6.0
"""Delay before requests count as unanswered. It exceeds one node attempt; shorter outages show as late votes."""
SEEN_ON_CHAIN_SECONDS: Final = 150
"""How long another signer's signatures take to show up through RPC, which is polled at least once a minute."""
NIL_HEIGHTS: Final = 5
"""Consecutive nil votes that indicate a faulty node. An offline proposer causes only one or two."""
QUIET_SECONDS: Final = 120.0
"""Idle time after which a node is reported as quiet, if no RPC endpoint shows whether a vote is due."""


class Participant(Struct, frozen=True):
    """One replica's ability to take part in signing.

    Attributes:
        replica: The replica ID.
        guard: Why its guard is not responding.
        key: Why it cannot sign with its key or key share.
        node: Why it cannot serve a node.
        just_disconnected: Whether it disconnected so recently that a node may still be waiting for its response.
        is_offline: Whether it is disconnected.
    """

    replica: str
    guard: Problem | None = None
    key: Problem | None = None
    node: Problem | None = None
    just_disconnected: bool = False
    is_offline: bool = False

    @property
    def trouble(self) -> Problem | None:
        """The reason, if any, why the replica cannot take part in signing."""
        return self.guard or self.key


class ReplicaHealth(Struct, frozen=True):
    """A `Participant` rendered for the status, with the command that fixes it. Empty text means no problem."""

    replica: str
    guard: str = ""
    key: str = ""
    node: str = ""
    just_disconnected: bool = field(name="left", default=False)
    is_offline: bool = field(name="away", default=False)
    remedy: Remedy | None = None
    diagnosis: str = ""

    @property
    def trouble(self) -> str:
        return self.guard or self.key


class ChainView(Struct, frozen=True):
    """One replica's view of a chain, which is the input to `evaluate`.

    Attributes:
        participants: The members.
        needed: The number of members that must accept a vote.
        shared: Whether those members also sign together with key shares. Otherwise the leader signs.
    """

    participants: tuple[Participant, ...]
    needed: int
    shared: bool = False
    precondition: Problem | None = None
    """A precondition for signing that has not been met, such as activation."""
    why_no_leader: Problem | None = None
    """Why this replica cannot reach a leader."""
    leader: str = ""
    """The leader, if that is another replica."""
    is_able: bool = True
    """Whether the leader can sign, according to its own report or else this replica's view."""
    key: Problem | None = None
    """Why the leader's key cannot sign."""
    hears: Mapping[str, frozenset[str]] = {}
    """The peers that each replica reports being able to reach."""
    nodes: Mapping[str, tuple[NodeSeen, ...]] = {}
    """Each replica's view of the chain's nodes."""
    passed: HRS = NEVER
    """The HRS that a quorum of guards has reached. Nothing new can be signed at or below it."""
    on_chain: int | None = None
    """The latest height with an on-chain signature by this key, or None without RPC."""
    signed_elsewhere: int = 0
    """A recent height at which the key signed outside this cluster, or 0."""
    rivals: tuple[str, ...] = ()
    """Replicas of another cluster that sign with this key."""
    skipped: int = 0
    """The height that the guards skipped if the node has not requested a higher height since, otherwise 0."""
    chain_id: str = ""
    refused: SignEvent | None = None
    """The last refused request, if the nodes have recently sent only requests that were refused."""
    unanswered_seconds: float = 0.0
    """How long the nodes have been waiting for a signature, in seconds."""
    nil_heights: int = 0
    """The number of consecutive recent heights at which the node voted nil."""
    standing: OnChain = OnChain()
    """The validator's on-chain status, such as whether it is in the validator set or jailed."""
    awaits_cut_over: bool = False
    """Whether all replicas are connected but inactive, so that any signatures must come from the old signer."""
    quiet: float = 0.0
    """Seconds since a node last sent a request."""
    stall: Stall | None = None
    """Why a vote is currently stalled, according to the replica that knows best."""
    missing: Missing | None = None
    was_reset: bool = False


class ChainHealth(Struct, frozen=True, kw_only=True):
    """The health of one chain.

    Attributes:
        waiting_for: Why the cluster cannot sign, with the remedy. Empty if it can.
        spare: The fault tolerance, or how many more replicas can fail in any combination before signing stops. None if
            reported by an earlier release.
        needed: The number of `participants` that must take part in a signature.
    """

    can_sign: bool = False
    waiting_for: str = ""
    spare: int | None = None
    needed: int = 0
    participants: tuple[ReplicaHealth, ...] = field(name="parts", default=())
    elsewhere: str = ""
    """The address of a node that appears to be using another signer, or empty."""
    alarm: str = ""
    """A problem that needs immediate attention, even if the cluster can sign."""
    notice: str = ""
    """A problem outside cmkms, which does not keep the cluster from signing."""
    code: str = ""
    """The `Code` of the most serious problem, or empty if there is none."""
    next: HRS = NEVER
    """The lowest height, round and step that can still be signed."""
    since: str = ""
    """When `can_sign` last changed."""
    served: int | None = None
    """The number of node connections in use across all replicas, or None if a replica does not report it."""
    cause: str = ""
    """The code of the underlying problem, which may be more specific than `code`."""
    remedy: Remedy | None = None
    """The command that fixes that problem, if there is one."""
    diagnosis: str = ""
    instruction: str = ""
    """That problem's text, divided into what is wrong and what to do. Both are empty in earlier releases."""
    missing: Missing | None = None
    """The blocks that the chain is committing without this validator, even if the cluster can sign."""
    held: MissCause | None = None
    """Why a vote is on hold while the cluster cannot sign. Unlike `missing`, this needs no view of the chain."""

    @property
    def is_danger(self) -> bool:
        return self.code in DANGERS

    @property
    def is_ready(self) -> bool:
        return self.can_sign and not self.is_danger

    @property
    def prospects(self) -> str:
        """A phrase that gives the fault tolerance and, before the first signature, the starting height."""
        is_unused = self.next.height > 0 and (self.next.round, self.next.step) == (0, Step.PROPOSE)
        starts = f"starting at height {self.next.height}, " if is_unused else ""
        if self.spare is None:
            return f"{starts}as far as this replica can tell"
        if len(self.participants) == 1:
            return f"{starts}with {self.participants[0].replica} as the only replica"
        if self.spare > 0:
            return f"{starts}and {self.spare} more replica{'s' if self.spare > 1 else ''} can fail"
        return f"{starts}but signing will stop if one more replica fails"


class Health(Struct, frozen=True):
    """A chain's problems as typed values. `ChainHealth` renders them as text, with `obstacle` as `waiting_for`."""

    participants: tuple[Participant, ...]
    obstacle: Problem | None
    alarm: Problem | None
    notice: Problem | None
    elsewhere: str | None

    @property
    def lacking(self) -> tuple[Problem, ...]:
        return _lacking(self.participants)


def _lacking(participants: tuple[Participant, ...]) -> tuple[Problem, ...]:
    return tuple(AtReplica(member.replica, why) for member in participants if (why := member.trouble or member.node))


def evaluate(view: ChainView) -> Health:
    answering = sum(not member.guard for member in view.participants)
    signing = sum(not (member.trouble if view.shared else member.key) for member in view.participants)
    obstacle = _why_unable(view, min(answering, signing) if view.shared else answering) or _why_height_refused(view)
    # Before activation, the node is expected to be using the old signer.
    address = None if view.precondition or _may_be_served(view) else node_served_elsewhere(view.nodes)
    alarm = _alarm(view, address)
    obstacle = obstacle or (alarm if address and not _served(view) else None) or _why_unanswered(view)
    if view.stall is not None and _is_explained(obstacle, view.stall.stage):
        obstacle = VoteHeld(describe(CAUSE_OF[view.stall.stage], view.stall.detail))
    return Health(_with_node_troubles(view), obstacle, alarm, _notice(view), address)


def _is_explained(obstacle: Problem | None, stall: Stage) -> bool:
    """Return True if a stall's cause says more than the obstacle, which may be only a symptom of it."""
    if isinstance(obstacle, TooFew | UnansweredWithoutReplica):
        return stall is Stage.VERIFICATION
    return isinstance(obstacle, LeaderCutOff | Unanswered) and stall in _HOLDS


def evaluate_chain(view: ChainView) -> ChainHealth:
    """Evaluate a chain, and render the result for the status."""
    health = evaluate(view)
    spare = fault_tolerance(health.participants, view.needed, view.shared, tuple(sorted(view.hears.items())))
    verdict = ChainHealth(
        can_sign=health.obstacle is None,
        waiting_for=text_of(health.obstacle),
        spare=0 if health.obstacle else max(spare, 0),
        needed=view.needed,
        participants=tuple(map(_rendered, health.participants)),
        next=_next_hrs(view.passed),
        elsewhere=health.elsewhere or "",
        alarm=text_of(health.alarm),
        notice=text_of(health.notice),
        code=Code.NO_SPARE if len(health.participants) > 1 and spare <= 0 else "",
        served=_served(view) if view.nodes else None,
        missing=view.missing,
        held=_why_held(view) if health.obstacle else None,
    )
    if (worst := health.alarm or health.obstacle) is None and view.missing and not exclusion(view.standing):
        return replace(verdict, code=Code.MISSING_BLOCKS, cause=code_of(view.missing.cause))
    if isinstance(worst, VoteHeld) and view.stall is not None:
        return replace(verdict, code=worst.code, cause=code_of(CAUSE_OF[view.stall.stage]))
    worst = worst or health.notice
    return verdict if worst is None else explained_by(verdict, worst)


def _why_held(view: ChainView) -> MissCause | None:
    if isinstance(view.precondition, QuorumAwaitsBlock):
        return CAUSE_OF[Stage.VERIFICATION]  # The guards may refuse each vote too quickly for it to count as a stall.
    return CAUSE_OF[view.stall.stage] if view.stall and view.stall.stage in _HOLDS else None


_V = TypeVar("_V", bound=ChainHealth)


def explained_by(verdict: _V, worst: Problem) -> _V:
    """Return `verdict` with the code and remedy of `worst`."""
    cause = worst.cause if isinstance(worst, NotReady) else worst
    verdict = replace(verdict, diagnosis=worst.diagnosis, instruction=worst.instruction)
    return replace(verdict, code=worst.code, cause=cause.code, remedy=worst.remedy)


def _rendered(member: Participant) -> ReplicaHealth:
    problem = member.trouble or member.node
    guard, key, node = map(text_of, (member.guard, member.key, member.node))
    health = ReplicaHealth(member.replica, guard, key, node, member.just_disconnected, member.is_offline)
    return health if problem is None else replace(health, remedy=problem.remedy, diagnosis=problem.diagnosis)


@lru_cache(maxsize=32)
def fault_tolerance(
    participants: tuple[Participant, ...], needed: int, shared: bool, hears: tuple[tuple[str, frozenset[str]], ...]
) -> int:
    """Return how many replicas can fail, in any combination, without stopping signing."""
    lost = 0
    while lost < len(participants) and all(
        _signs(tuple(member for member in participants if member not in failed), needed, shared, dict(hears))
        for failed in combinations(participants, lost + 1)
    ):
        lost += 1
    return lost


def _signs(
    participants: tuple[Participant, ...], needed: int, shared: bool, hears: Mapping[str, frozenset[str]]
) -> bool:
    """Return True if one of these replicas could lead, with access to a quorum, a key and a node."""
    all_ids = frozenset(member.replica for member in participants)
    for leader in participants:
        if leader.is_offline or (leader.key and not shared):
            continue
        reached = hears.get(leader.replica, all_ids)
        reachable = [
            member
            for member in participants
            if not member.is_offline and (member is leader or member.replica in reached)
        ]
        signing = sum(not (member.trouble if shared else member.guard) for member in reachable)
        if signing >= needed and any(not member.node for member in reachable):
            return True
    return False


def _served(view: ChainView) -> int:
    return sum(node.state == "served" for seen in view.nodes.values() for node in seen)


def _with_node_troubles(view: ChainView) -> tuple[Participant, ...]:
    """Flag each replica that cannot reach any node while another replica is serving one."""
    isolated = {
        replica
        for replica, seen in view.nodes.items()
        if seen and all(node.state == "away" and node.seconds >= ELSEWHERE_SECONDS for node in seen)
    }
    if not isolated or not _served(view):
        return view.participants
    return tuple(
        replace(member, node=ReachesNoNode(member.replica)) if member.replica in isolated else member
        for member in view.participants
    )


def _may_be_served(view: ChainView) -> bool:
    """Return True if disconnected replicas may be serving the nodes: one just left, or they form a quorum."""
    return (
        any(member.just_disconnected for member in view.participants)
        or sum(member.is_offline for member in view.participants) >= view.needed
    )


def _alarm(view: ChainView, address: str | None) -> Problem | None:
    if view.rivals:
        return RivalCluster(view.rivals)
    if view.signed_elsewhere:
        return SignedElsewhere(view.signed_elsewhere)
    if address is None:
        return None
    # If another signer had the node, the chain would show its votes.
    is_unsigned = view.missing is not None and view.on_chain == 0
    if is_unsigned or (view.on_chain is not None and node_served_elsewhere(view.nodes, SEEN_ON_CHAIN_SECONDS)):
        return NodeHangs(address)
    offline = tuple(member.replica for member in view.participants if member.is_offline)
    return NodePerhapsTaken(address, offline) if offline else NodeTaken(address)


def _notice(view: ChainView) -> Problem | None:
    """Return the problem outside cmkms, if there is one."""
    if (excluded := exclusion(view.standing)) is not None:
        return excluded
    if view.awaits_cut_over:
        return _old_signer(view)
    if view.nil_heights >= NIL_HEIGHTS:
        return NodeVotesNil(view.nil_heights)
    connected = [node.seconds for seen in view.nodes.values() for node in seen if node.state == "served"]
    is_quiet = min(view.quiet, max(connected, default=0)) >= QUIET_SECONDS
    return NodeQuiet(QUIET_SECONDS / 60) if is_quiet and not view.missing and view.on_chain is None else None


def exclusion(report: OnChain) -> Problem | None:
    """Return the reason, if any, why the validator's votes do not count or are about to stop counting."""
    if report.is_tombstoned:
        return Tombstoned()
    if report.is_jailed:
        jailed = Jailed() if report.is_outside else JailedInSet() if report.shows_set else JailedAtLastCheck()
        return UnjailableAfter(jailed, to_second(report.jailed_until)) if report.jailed_until else jailed
    if report.is_outside:
        return PerhapsJailed() if report.is_jail_unknown else NoValidator()
    return None


def _old_signer(view: ChainView) -> Problem | None:
    """Return any evidence that the cutover from the old signer has not happened yet."""
    if view.on_chain:
        return OldSignerSigns()
    address = node_served_elsewhere(view.nodes)
    return None if address is None else NodeUsesOldSigner(address)


def _why_unanswered(view: ChainView) -> Problem | None:
    """Return a problem if a node is getting no signatures and no other cause is known."""
    if view.unanswered_seconds < UNANSWERED_SECONDS:
        return None
    # If the guards accepted conflicting votes from two nodes, only the missing guards can break the tie.
    lacking = _lacking(view.participants)
    return (
        UnansweredWithoutReplica(view.unanswered_seconds, lacking) if lacking else Unanswered(view.unanswered_seconds)
    )


def node_served_elsewhere(nodes: Mapping[str, tuple[NodeSeen, ...]], seconds: int = ELSEWHERE_SECONDS) -> str | None:
    """Return the address of a node that has kept every replica waiting for at least `seconds`, if any."""
    waited = [
        {node.address for node in seen if node.state == "waits" and node.seconds >= seconds} for seen in nodes.values()
    ]
    return min(set.intersection(*waited), default=None) if waited else None


def _why_unable(view: ChainView, count: int) -> Problem | None:
    """Return why the cluster cannot sign, or None if it can. `count` is the number of available members."""
    if view.is_able and not view.why_no_leader:
        return None
    if view.precondition:
        return NotReady(view.precondition)
    if view.key:
        return LeaderKeyFails(view.leader, view.key) if view.leader else KeyFails(view.key)
    if count < view.needed:
        return TooFew(view.needed, len(view.participants), _lacking(view.participants))
    return view.why_no_leader or LeaderCutOff(view.leader)


def _next_hrs(passed: HRS) -> HRS:
    if passed.round == MAX_ROUND:
        return HRS(min(passed.height + 1, MAX_HEIGHT), 0, Step.PROPOSE)
    if passed.step is Step.PRECOMMIT:
        return HRS(passed.height, passed.round + 1, Step.PROPOSE)
    return replace(passed, step=Step(passed.step + 1))


def _why_height_refused(view: ChainView) -> Problem | None:
    """Return why the guards would refuse the node's request even with all replicas online, or None."""
    asked = view.refused
    passed = view.passed
    if view.skipped:
        return HeightSkipped(view.chain_id, view.skipped)
    if asked is None:
        return None
    if asked.reason == "ceiling":
        return NodeTooHigh(asked.chain_id, asked.height, passed.height)
    if passed.round == MAX_ROUND and asked.height <= passed.height:
        return StartsLater(passed.height + 1, asked.height)
    if asked.reason not in {"regression", OTHER_NODE} or (asked.height, asked.round) >= (passed.height, passed.round):
        return None
    if asked.height == passed.height:
        return RoundBehind(asked.height, asked.round, passed.round, passed.round + 1)
    # Above height 1, only an up-to-date sentry can show that the whole chain is below the watermark.
    is_below = view.on_chain is not None and is_reset(Tip(passed.height), Tip(view.standing.height or passed.height))
    if asked.height > 1 and not (is_below or view.was_reset):
        return NodeBehind(asked.height, passed.height)
    return (StandaloneChainReset if len(view.participants) == 1 else ChainReset)(
        asked.chain_id, asked.height, passed.height
    )
