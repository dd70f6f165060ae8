"""Find what keeps a chain's votes from being signed or from counting, as typed problems.

These are facts for the diagnosis table, which decides what an operator sees first.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cmkms.common.reports import OTHER_NODE, NodeSeen, SignEvent, Stage, Stall
from cmkms.core.votes.hrs import HRS, MAX_HEIGHT, MAX_ROUND, Step
from cmkms.monitoring.health import (
    ELSEWHERE_SECONDS,
    ClusterView,
    Participant,
    absences,
    node_served_elsewhere,
    why_unable,
)
from cmkms.monitoring.miss_causes import CAUSE_OF, describe
from cmkms.monitoring.missed_blocks import Missing
from cmkms.monitoring.on_chain import OnChain, Tip, is_reset
from cmkms.monitoring.times import to_second
from cmkms.problems import Problem
from cmkms.problems.signing import (
    ChainReset,
    HeightSkipped,
    Jailed,
    JailedAtLastCheck,
    JailedInSet,
    LeaderCutOff,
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

HOLDS: Final = frozenset(Stage) - {Stage.CONNECTION, Stage.CHAIN_ID, Stage.LEADER, Stage.PROCESSING, Stage.NODE_LINK}
"""The stages that say why a vote is on hold."""

UNANSWERED_SECONDS: Final = 6.0
"""Delay before requests count as unanswered. It exceeds one node attempt; shorter outages show as late votes."""
SEEN_ON_CHAIN_SECONDS: Final = 150
"""How long another signer's signatures take to show up through RPC, which is polled at least once a minute."""
NIL_HEIGHTS: Final = 5
"""Consecutive nil votes that indicate a faulty node. An offline proposer causes only one or two."""
QUIET_SECONDS: Final = 120.0
"""Idle time after which a node is reported as quiet, if no RPC endpoint shows whether a vote is due."""


class ChainView(ClusterView, frozen=True):
    """One replica's view of the cluster, together with what the nodes and the chain show."""

    nodes: Mapping[str, tuple[NodeSeen, ...]] = {}
    """Each replica's view of the chain's nodes."""
    on_chain: int | None = None
    """The latest height with an on-chain signature by this key: 0 if none is recent, and None without RPC."""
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
    unloaded_key: Problem | None = None
    """Why the validator's current key is not open on this replica. The rest of the view is then about another key."""
    is_on_standby: bool = False
    """Whether the nodes are running the other side of a hard fork."""

    @property
    def served(self) -> int:
        """The number of node connections in use across all replicas."""
        return sum(node.state == "served" for seen in self.nodes.values() for node in seen)

    @property
    def next_hrs(self) -> HRS:
        """The lowest HRS that can still be signed."""
        passed = self.passed
        if passed.round == MAX_ROUND:
            return HRS(min(passed.height + 1, MAX_HEIGHT), 0, Step.PROPOSE)
        if passed.step is Step.PRECOMMIT:
            return HRS(passed.height, passed.round + 1, Step.PROPOSE)
        return replace(passed, step=Step(passed.step + 1))


class Obstacles(Struct, frozen=True):
    """A chain's problems, which `health.py` renders for the status.

    Attributes:
        obstacle: Why the next vote would not be signed.
        alarm: A problem that needs immediate attention, even if the cluster can sign.
        notice: A problem outside cmkms.
        elsewhere: The address of a node that appears to be using another signer.
    """

    participants: tuple[Participant, ...]
    obstacle: Problem | None
    alarm: Problem | None
    notice: Problem | None
    elsewhere: str | None


def find_obstacles(view: ChainView) -> Obstacles:
    # Before activation, the node is expected to be using the old signer.
    elsewhere = None if view.precondition or _may_be_served(view) else node_served_elsewhere(view.nodes)
    notice = None if view.is_on_standby else _notice(view)
    return Obstacles(_with_node_troubles(view), _obstacle(view, elsewhere), _alarm(view, elsewhere), notice, elsewhere)


def _obstacle(view: ChainView, elsewhere: str | None) -> Problem | None:
    if view.unloaded_key:
        return NotReady(view.unloaded_key)
    if view.is_on_standby:
        return why_unable(view)  # No vote is due, so the nodes' requests say nothing.
    obstacle = why_unable(view) or _why_height_refused(view)
    if obstacle is None:
        has_lost_last_node = elsewhere is not None and not view.served
        obstacle = _alarm(view, elsewhere) if has_lost_last_node else _why_unanswered(view)
    if view.stall is not None and _is_explained(obstacle, view.stall.stage):
        return VoteHeld(describe(CAUSE_OF[view.stall.stage], view.stall.detail))
    return obstacle


def _is_explained(obstacle: Problem | None, stall: Stage) -> bool:
    """Return True if a stall's cause says more than the obstacle, which may be only a symptom of it."""
    if isinstance(obstacle, TooFew | UnansweredWithoutReplica):
        return stall is Stage.VERIFICATION
    return isinstance(obstacle, LeaderCutOff | Unanswered) and stall in HOLDS


def _with_node_troubles(view: ChainView) -> tuple[Participant, ...]:
    """Flag each replica that cannot reach any node while another replica is serving one."""
    isolated = {
        replica
        for replica, seen in view.nodes.items()
        if seen and all(node.state == "away" and node.seconds >= ELSEWHERE_SECONDS for node in seen)
    }
    if not isolated or not view.served:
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
    would_have_shown = view.on_chain is not None and node_served_elsewhere(view.nodes, SEEN_ON_CHAIN_SECONDS)
    if is_unsigned or would_have_shown:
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
    if view.missing or view.on_chain is not None:
        return None  # The blocks say more than the node's silence.
    connected = [node.seconds for seen in view.nodes.values() for node in seen if node.state == "served"]
    quiet_while_connected = min(view.quiet, max(connected, default=0))
    return NodeQuiet(QUIET_SECONDS / 60) if quiet_while_connected >= QUIET_SECONDS else None


def exclusion(report: OnChain) -> Problem | None:
    """Return the reason, if any, why the validator's votes do not count or are about to stop counting."""
    if report.is_tombstoned:
        return Tombstoned()
    if report.is_jailed:
        jailed = _jailed(report)
        return UnjailableAfter(jailed, to_second(report.jailed_until)) if report.jailed_until else jailed
    if report.is_outside:
        return PerhapsJailed() if report.is_jail_unknown else NoValidator()
    return None


def _jailed(report: OnChain) -> Problem:
    if report.is_outside:
        return Jailed()
    return JailedInSet() if report.shows_set else JailedAtLastCheck()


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
    lacking = absences(view.participants)
    return (
        UnansweredWithoutReplica(view.unanswered_seconds, lacking) if lacking else Unanswered(view.unanswered_seconds)
    )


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
    # Only an initial watermark is at the last round of its height.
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
    reset = StandaloneChainReset if len(view.participants) == 1 else ChainReset
    return reset(asked.chain_id, asked.height, passed.height)
