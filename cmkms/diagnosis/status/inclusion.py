"""Decide what is known about a validator's votes reaching the chain.

There are only two good answers, and each needs evidence that this replica has read itself: a recent final commit has
the precommit, or no vote is due. Everything else is unconfirmed, including a replica that has seen nothing at all.

No vote is due on a halted or idle chain, but a sentry that shows no new block may just be cut off. A halt therefore
counts only if more of the sentry's peers are stuck at its height than the operator's own nodes could account for
(`_proves_halt`). A sentry that is partitioned together with that many other nodes is mistaken for a halt.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from cmkms.common.reports import RejectedBecause, SignEvent, SignResult
from cmkms.monitoring.chain_status import Inclusion, InclusionState
from cmkms.monitoring.missed_blocks import MissedBlocks
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.times import duration
from cmkms.nodes.rpc.validator import MAX_LAG_BLOCKS
from cmkms.nodes.rpc_observer import Standstill
from cmkms.problems import Problem
from cmkms.problems.inclusion import (
    AwaitsRefusedVote,
    AwaitsVote,
    BlockStuck,
    ChainHalted,
    ChainUnseen,
    HaltUnproven,
    LeftBehind,
    LongBlock,
    NoRecentVote,
    SentryBehindNode,
    SentryIsolated,
    VoteUndelivered,
)

_MAX_OWN_PEERS: Final = 2
"""How many of a sentry's peers are assumed at most to be the operator's own nodes, which would be cut off with it."""
_MAX_SENTRIES: Final = 4
"""The same for the validator's own node, whose sentries `rpc` need not list."""
_PAUSE_SECONDS: Final = 10.0
"""The extra time from which a node has paused at a block. One without peers prevotes within a few seconds."""
LONG_BLOCK_SECONDS: Final = 600.0
"""How long a block may take to execute. Hung nodes look the same as busy ones, so this also delays their alarm."""


class Observations(NamedTuple):
    """What a replica has seen of one chain."""

    blocks: MissedBlocks
    report: OnChain | None
    """The validator's on-chain status, or None if no endpoint has been polled yet."""
    standstills: Sequence[Standstill]
    """What the endpoints that are stuck at the report's height show about it."""
    last_votes: Sequence[SignEvent]
    """Each node's latest request for a vote, on any replica."""
    own_node_count: int
    """The number of validator nodes and endpoints in the configuration."""
    max_age: float
    """For how many seconds a precommit in a block counts as recent."""
    signed_at: Mapping[int, float]
    """The monotonic time of the last signature at each recent height."""
    name_node: Callable[[str], str]
    """Returns what a message calls the node at an address."""

    @property
    def last_vote(self) -> SignEvent | None:
        """The request of the node that is furthest ahead. Of two equal requests, one that was signed counts."""
        highest_signed = max(self.signed_at, default=0)
        # A node that is refused in another one's favor, but is not behind, may be on an earlier chain.
        votes = (
            vote
            for vote in self.last_votes
            if vote.reason != RejectedBecause.OTHER_NODE or vote.height <= highest_signed
        )
        return max(votes, key=lambda vote: (vote.hrs, vote.is_signed), default=None)


def unchecked(signed_at: float | None, now: float) -> Inclusion:
    """Return the result for a chain without `rpc`."""
    last = "no vote has been signed since this replica started"
    if signed_at is not None:
        last = f"the last vote was signed {duration(max(0.0, now - signed_at))} ago"
    return Inclusion(InclusionState.UNCHECKED, f"{last}; inclusion is not checked, because `rpc` is not set")


def evaluate_inclusion(seen: Observations, now: float) -> Inclusion:
    height = seen.blocks.included.height
    if seen.report is not None and seen.report.is_outside:
        return Inclusion(InclusionState.NOT_DUE, "no vote is due outside the active set", height)
    if _is_inclusion_recent(seen, now):
        return Inclusion(InclusionState.INCLUDED, f"block {height} has this validator's precommit", height)
    problem = _why_absent(seen, now)
    is_excused = isinstance(problem, ChainHalted | LongBlock)
    return Inclusion(
        InclusionState.NOT_DUE if is_excused else InclusionState.UNCONFIRMED, str(problem), height, problem.code
    )


def _is_inclusion_recent(seen: Observations, now: float) -> bool:
    included = seen.blocks.included
    if included.time is None or now - included.time > seen.max_age:
        return False
    if seen.last_vote is None or not seen.last_vote.is_signed:
        return True
    # A lagging sentry keeps showing blocks that are new to it, so their age is also measured in the node's heights.
    blocks_behind = seen.last_vote.height - included.height - MAX_LAG_BLOCKS
    return blocks_behind * seen.blocks.block_seconds <= seen.max_age


def _why_absent(seen: Observations, now: float) -> Problem:
    """Return why no recent block has the validator's precommit."""
    report = seen.report
    vote = seen.last_vote
    if report is None or not report.has_responded:
        return ChainUnseen()
    # These endpoints are stuck at their tip, and have shown their consensus state.
    stopped = [standstill for standstill in seen.standstills if standstill.problem is None]
    # Until its first block, a chain reports a tip of 0, whatever its initial height.
    tip = report.height or max((standstill.height - 1 for standstill in stopped), default=0)
    is_tip_known = tip > 0 or bool(stopped)
    # On a chain that has stopped, the node cannot be past the next height. Otherwise, the poll may be a little old.
    max_lead = 1 if seen.standstills else MAX_LAG_BLOCKS
    if is_tip_known and vote is not None and vote.height > tip + max_lead:
        return SentryBehindNode(tip, vote.height)
    if stopped:
        return _why_stopped(tip, stopped, seen)
    if _is_long_block(tip, seen):
        is_stuck = now - seen.signed_at[tip] > LONG_BLOCK_SECONDS
        return BlockStuck(tip, LONG_BLOCK_SECONDS / 60) if is_stuck else LongBlock(tip)
    for standstill in seen.standstills:
        if standstill.problem:
            return HaltUnproven(report.height, standstill.problem)
    return NoRecentVote(report.height)


def _is_long_block(tip: int, seen: Observations) -> bool:
    """Return True if a sentry and the node have both paused at the block `tip`. One of them alone may just be hung."""
    is_sentry_busy = any(standstill.is_busy and not standstill.is_own for standstill in seen.standstills)
    has_node_voted_for_tip = tip in seen.signed_at
    if not (is_sentry_busy and has_node_voted_for_tip):
        return False
    if seen.last_vote is not None and seen.last_vote.height > tip and not seen.last_vote.is_signed:
        return False  # The node has finished the block, and it is the signer that holds it up.
    resumed_at = seen.signed_at.get(tip + 1)
    if resumed_at is None:
        return True
    # The node has finished the block before the sentry. If it did so without a pause, the block was not a long one.
    return resumed_at - seen.signed_at[tip] > _PAUSE_SECONDS + seen.blocks.block_seconds


def _why_stopped(tip: int, stopped: Sequence[Standstill], seen: Observations) -> Problem:
    """Return why these endpoints have no block above `tip`."""
    if peers_height := max(standstill.peers_height for standstill in stopped):
        return LeftBehind(tip, peers_height)
    vote = seen.last_vote
    vote_on_chain = max(standstill.voted for standstill in stopped)
    # A refusal matters only if it is above the tip, and after any vote by this key that the chain already has.
    start_of_next_height = (tip + 1, 0, 0)
    needed_after = max(start_of_next_height, (vote_on_chain.height, vote_on_chain.round, int(vote_on_chain.step)))
    if vote is not None and vote.hrs > needed_after:
        if vote.result == SignResult.REFUSED:
            return AwaitsRefusedVote(vote.kind, vote.height, vote.round, vote.detail, seen.name_node(vote.who))
        if _has_preempted(vote, seen.last_votes):
            return VoteUndelivered(vote.kind, vote.height, vote.round, vote.who)
    witnesses = [standstill for standstill in stopped if _proves_halt(standstill, seen.own_node_count)]
    if not witnesses:
        return SentryIsolated(tip, max(standstill.peers for standstill in stopped))
    return AwaitsVote(tip + 1) if any(standstill.awaits_vote for standstill in witnesses) else ChainHalted(tip)


def _has_preempted(vote: SignEvent, last_votes: Iterable[SignEvent]) -> bool:
    """Return True if a vote was signed, and another node was last refused at that height."""
    return vote.is_signed and any(
        other.result == SignResult.REFUSED and other.height == vote.height for other in last_votes
    )


def _proves_halt(standstill: Standstill, own_node_count: int) -> bool:
    """Return True if an endpoint sees enough of the network to rule out that it is merely cut off."""
    if standstill.needs_key:
        return True  # A chain that needs our votes cannot have gone on without us.
    # Otherwise it needs more peers than the operator's other nodes could account for, since those are cut off with it.
    if standstill.is_own:
        return standstill.is_idle or standstill.peers > _MAX_SENTRIES
    return standstill.peers > min(own_node_count - 1, _MAX_OWN_PEERS)
