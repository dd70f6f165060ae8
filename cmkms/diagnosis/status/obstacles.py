"""Find what keeps a chain's votes from being signed or from counting, as typed problems.

`diagnosis/ranking.py` decides what an operator sees first.
"""

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from cmkms.common.reports import NodeSeen, NodeState, RejectedBecause, SignEvent, Stage, Stall
from cmkms.core.votes.hrs import HRS, MAX_HEIGHT, MAX_ROUND, Step
from cmkms.diagnosis.findings import Findings
from cmkms.monitoring.chain_status import ChainStatus
from cmkms.monitoring.health import (
    ELSEWHERE_SECONDS,
    ClusterView,
    Participant,
    absences,
    fault_tolerance,
    node_served_elsewhere,
    why_unable,
)
from cmkms.monitoring.miss_causes import CAUSE_OF, MissCause, describe
from cmkms.monitoring.missed_blocks import Missing
from cmkms.monitoring.on_chain import OnChain, Tip, is_reset
from cmkms.monitoring.times import to_second
from cmkms.problems import Problem
from cmkms.problems.problem import THE_NODE
from cmkms.problems.signing import (
    ChainReset,
    Jailed,
    LeaderCutOff,
    NodeBehind,
    NodeHangs,
    NodePerhapsTaken,
    NodeTaken,
    NodeTooHigh,
    NodeUsesOldSigner,
    NodeVotesNil,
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

_HOLDS: Final = frozenset(Stage) - {Stage.CONNECTION, Stage.CHAIN_ID, Stage.LEADER, Stage.PROCESSING, Stage.NODE_LINK}
"""The stages that say why a vote is on hold."""

UNANSWERED_SECONDS: Final = 6.0
"""Delay before requests count as unanswered. It exceeds one node attempt; shorter outages show as late votes."""
SEEN_ON_CHAIN_SECONDS: Final = 150
"""How long another signer's signatures take to show up through RPC, which is polled at least once a minute."""
NIL_HEIGHTS: Final = 5
"""Consecutive nil votes that indicate a faulty node. An offline proposer causes only one or two."""


class ChainView(ClusterView, frozen=True):
    """One replica's view of the cluster, together with what the nodes and the chain show."""

    nodes: Mapping[str, tuple[NodeSeen, ...]] = {}
    """Each replica's view of the chain's nodes."""
    newest_signed: int | None = None
    """The latest height with an on-chain signature by this key: 0 if none is recent, and None without RPC."""
    signed_elsewhere: int = 0
    """A recent height at which the key signed outside this cluster, or 0."""
    rivals: tuple[str, ...] = ()
    """Replicas of another cluster that sign with this key."""
    skipped: Problem | None = None
    """Set if the guards have skipped a height, and the node has not requested a higher one since."""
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
    stall: Stall | None = None
    """Why a vote is currently stalled, according to the replica that knows best."""
    missing: Missing | None = None
    was_reset: bool = False
    unloaded_key: Problem | None = None
    """Why the validator's current key is not open on this replica. The rest of the view is then about another key."""
    is_on_standby: bool = False
    """Whether the nodes are running the other side of a hard fork."""
    has_several_nodes: bool = False

    def name_node(self, address: str) -> str:
        """Return what a message calls a node, which must say which one if there are several."""
        return f"{THE_NODE} at {address}" if self.has_several_nodes else THE_NODE

    @property
    def has_rpc(self) -> bool:
        """Whether an RPC endpoint currently shows the chain."""
        return self.newest_signed is not None

    @property
    def served(self) -> int:
        """The number of node connections in use across all replicas."""
        return sum(node.state == NodeState.SERVED for seen in self.nodes.values() for node in seen)

    @property
    def next_hrs(self) -> HRS:
        """The lowest HRS that can still be signed."""
        passed = self.passed
        if passed.round == MAX_ROUND:  # The whole height is closed.
            return HRS(min(passed.height + 1, MAX_HEIGHT), 0, Step.PROPOSE)
        if passed.step is Step.PRECOMMIT:
            return HRS(passed.height, passed.round + 1, Step.PROPOSE)
        return replace(passed, step=Step(passed.step + 1))


def find_obstacles(chain: ChainStatus, view: ChainView) -> Findings:
    """Return a chain's findings, given its status without the facts that `view` supplies."""
    # A node that ignores us is suspicious only if we could sign. Before activation, it is using the old signer.
    elsewhere = None
    if not view.precondition and not _may_be_served(view):
        elsewhere = node_served_elsewhere(view.nodes)
    members = _with_node_troubles(view)
    # Any sign of another signer would otherwise be about a key or chain that the nodes are not using.
    danger = None if view.unloaded_key or view.is_on_standby else _danger(view, elsewhere)
    obstacle = _obstacle(view, elsewhere, danger)
    chain = replace(
        chain,
        spare=0 if obstacle else fault_tolerance(members, view.needed, view.shared, tuple(sorted(view.hears.items()))),
        needed=view.needed,
        in_shares=view.shared,
        next=view.next_hrs,
        elsewhere=elsewhere or "",
        served=view.served,
        missing=view.missing,
        held=_why_held(view) if obstacle else None,
    )
    return Findings(chain, members, danger, obstacle, notice=None if view.is_on_standby else _notice(view))


def _obstacle(view: ChainView, elsewhere: str | None, danger: Problem | None) -> Problem | None:
    """Return why the next vote would not be signed. `elsewhere` is a node that ignores all replicas."""
    if view.unloaded_key:
        return view.unloaded_key
    if view.is_on_standby:
        return why_unable(view)  # No vote is due, so the nodes' requests say nothing.
    obstacle = why_unable(view) or _why_height_refused(view)
    if obstacle is None:
        obstacle = (danger or NodeHangs(elsewhere)) if elsewhere and not view.served else _why_unanswered(view)
    if view.stall is not None and _is_explained(obstacle, view.stall.stage):
        return VoteHeld(describe(CAUSE_OF[view.stall.stage], view.stall.detail))
    return obstacle


def _why_held(view: ChainView) -> MissCause | None:
    """Return the cause of the stall that is holding a vote, if there is one."""
    if isinstance(view.precondition, QuorumAwaitsBlock):
        return CAUSE_OF[Stage.VERIFICATION]  # The guards may refuse each vote too quickly for it to count as a stall.
    return CAUSE_OF[view.stall.stage] if view.stall and view.stall.stage in _HOLDS else None


def _is_explained(obstacle: Problem | None, stall: Stage) -> bool:
    """Return True if a stall's cause says more than the obstacle, which may be only a symptom of it."""
    if isinstance(obstacle, TooFew | UnansweredWithoutReplica):
        return stall is Stage.VERIFICATION
    return isinstance(obstacle, LeaderCutOff | Unanswered) and stall in _HOLDS


def _with_node_troubles(view: ChainView) -> tuple[Participant, ...]:
    """Flag each replica that cannot reach any node while another replica is serving one."""
    isolated = {
        replica
        for replica, seen in view.nodes.items()
        if seen and all(node.state == NodeState.AWAY and node.seconds >= ELSEWHERE_SECONDS for node in seen)
    }
    if not isolated or not view.served:
        return view.participants
    return tuple(
        replace(member, node=ReachesNoNode(member.replica)) if member.replica in isolated else member
        for member in view.participants
    )


def _may_be_served(view: ChainView) -> bool:
    """Return True if disconnected replicas may be serving the nodes: one just left, or they form a quorum."""
    return any(member.just_disconnected for member in view.participants) or view.is_quorum_offline


def _danger(view: ChainView, address: str | None) -> Problem | None:
    """Return any sign of another signer. `address` is a node that ignores all replicas."""
    if view.rivals:
        return RivalCluster(view.rivals)
    if view.signed_elsewhere:
        return SignedElsewhere(view.signed_elsewhere)
    if address is None:
        return None
    # If another signer had the node, the chain would show its votes. If the chain shows none, the node has hung.
    do_blocks_lack_votes = view.missing is not None and view.newest_signed == 0
    has_rpc_had_time = view.has_rpc and node_served_elsewhere(view.nodes, SEEN_ON_CHAIN_SECONDS)
    if do_blocks_lack_votes or has_rpc_had_time:
        return None
    if view.served and view.has_rpc:
        return None  # Another node's votes explain the blocks. Any that we did not sign would be `signed_elsewhere`.
    offline = tuple(member.replica for member in view.participants if member.is_offline)
    return NodePerhapsTaken(address, offline) if offline else NodeTaken(address)


def _notice(view: ChainView) -> Problem | None:
    """Return the problem outside cmkms, if there is one."""
    if (excluded := exclusion(view.standing)) is not None:
        return excluded
    if view.awaits_cut_over:
        return _old_signer(view)
    return NodeVotesNil(view.nil_heights) if view.nil_heights >= NIL_HEIGHTS else None


def exclusion(report: OnChain) -> Problem | None:
    """Return the reason, if any, why the validator's votes do not count or are about to stop counting."""
    if report.is_tombstoned:
        return Tombstoned()
    if report.is_jailed:
        return UnjailableAfter(to_second(report.jailed_until)) if report.jailed_until else Jailed()
    if report.is_outside:
        return PerhapsJailed() if report.is_jail_unknown else NoValidator()
    return None


def _old_signer(view: ChainView) -> Problem | None:
    """Return any evidence that the cutover from the old signer has not happened yet."""
    if view.newest_signed:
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
    refused = view.refused
    watermark = view.passed
    if view.skipped:
        return view.skipped
    if refused is None:
        return None
    node = view.name_node(refused.who)
    if refused.reason == RejectedBecause.CEILING:
        return NodeTooHigh(refused.height, watermark.height, node)
    # Only an initial watermark is at the last round of its height.
    if watermark.round == MAX_ROUND and refused.height <= watermark.height:
        return StartsLater(watermark.height + 1, refused.height, node)
    if refused.reason not in {RejectedBecause.REGRESSION, RejectedBecause.OTHER_NODE}:
        return None
    if (refused.height, refused.round) >= (watermark.height, watermark.round):
        return None  # The node is not behind the watermark, so the refusal concerns only this one vote.
    if refused.height == watermark.height:
        return RoundBehind(refused.height, refused.round, watermark.round, watermark.round + 1, node)
    has_chain_restarted = refused.height <= 1 or _do_blocks_show_reset(view)
    if not has_chain_restarted:
        return NodeBehind(refused.height, watermark.height, node)
    reset = StandaloneChainReset if len(view.participants) == 1 else ChainReset
    return reset(refused.chain_id, refused.height, watermark.height, node)


def _do_blocks_show_reset(view: ChainView) -> bool:
    """Return True if the sentries have shown the chain starting over, or show it far below the watermark."""
    if view.was_reset:
        return True
    if not view.has_rpc or not view.standing.height:
        return False  # The chain's height is unknown.
    return is_reset(before=Tip(view.passed.height), after=Tip(view.standing.height))
