"""The causes of a missed block, and how to find the one that applies.

The question is whether the node asked for its precommit in time (`grace_seconds`), and whether it received the
signature in time. The first of these that applies is the cause:

1. The node asked in time, but was refused. The cause follows from the reason for the refusal.
2. The stages of signing account for most of the delay. The cause is that of the slowest stage. A node does not move on
   while it waits, so one delayed signature can explain several misses.
3. The node had the signature in time, so the vote was lost after it left the node.
4. Nothing shows that a request would have reached a replica at the time (`link_watch.py`), so the cause is unknown.
5. The node asked too late, or never.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final, NamedTuple

from cmkms.common.reports import RejectedBecause, SignKind, Stage
from cmkms.monitoring.timeline import STALL_SECONDS, CompletedRequest, Evidence, Timeline, describe_stages
from cmkms.monitoring.times import short_duration


class MissCause(StrEnum):
    """Why a block lacks the validator's precommit."""

    NODE_SILENT = "node-silent"
    NODE_LATE = "node-late"
    NOT_INCLUDED = "not-included"
    NO_NODE = "no-node"
    NODE_LINK = "node-link"
    OTHER_CHAIN = "other-chain"
    TOO_HIGH = "too-high"
    NO_QUORUM = "no-quorum"
    SLOW_REPLICAS = "slow-replicas"
    MEMBERSHIP = "membership"
    VERIFICATION = "verification"
    KEY_STORE = "key-store"
    DISK = "disk"
    CONFLICT = "conflict"
    UNKNOWN = "unknown"


class Cause(NamedTuple):
    """A row of `CAUSES`."""

    description: str
    stages: tuple[Stage, ...] = ()
    """The stages whose delays have this cause."""
    refusals: tuple[str, ...] = ()
    """The reasons for a refusal that have this cause."""
    is_general: bool = False
    """Whether the chain's health has more specific advice while the cluster cannot sign."""
    may_be_shared: bool = False
    """Whether a fast chain inflicts it on healthy validators too."""


_CONFLICTS: Final = (
    RejectedBecause.CONFLICT,
    RejectedBecause.REGRESSION,
    RejectedBecause.SPLIT,
    RejectedBecause.TIMESTAMP_DIFFERS,
    RejectedBecause.OTHER_NODE,
)
CAUSES: Final[Mapping[MissCause, Cause]] = {
    MissCause.NODE_SILENT: Cause("the node never asked for the vote"),
    MissCause.NODE_LATE: Cause("the node asked for the vote too late", may_be_shared=True),
    MissCause.NOT_INCLUDED: Cause("the vote was signed in time, but not included", may_be_shared=True),
    MissCause.NO_NODE: Cause("no node was connected", (Stage.CONNECTION,)),
    MissCause.NODE_LINK: Cause("the link between the signer and the node was slow or down", (Stage.NODE_LINK,)),
    MissCause.OTHER_CHAIN: Cause("the node asked for another chain", (Stage.CHAIN_ID,), ("unknown_chain",)),
    MissCause.TOO_HIGH: Cause(
        "the height was too far above the last signed one", (), (RejectedBecause.CEILING,), is_general=True
    ),
    MissCause.NO_QUORUM: Cause("there was no quorum", (Stage.QUORUM,), is_general=True),
    MissCause.SLOW_REPLICAS: Cause("the replicas were slow to respond", (Stage.GUARDS, Stage.LEADER), is_general=True),
    MissCause.MEMBERSHIP: Cause("a membership change held the vote", (Stage.MEMBERSHIP,), is_general=True),
    MissCause.VERIFICATION: Cause(
        "guard verification held or skipped the vote", (Stage.VERIFICATION,), (RejectedBecause.BLOCKED,)
    ),
    MissCause.KEY_STORE: Cause("the key store was slow or failed", (Stage.KEY_STORE,), (RejectedBecause.INTERNAL,)),
    MissCause.DISK: Cause("a disk was slow or failed", (Stage.DISK, Stage.FAILED_DISK)),
    MissCause.CONFLICT: Cause("double-sign protection refused the vote", (Stage.CUSTODY,), _CONFLICTS, is_general=True),
    MissCause.UNKNOWN: Cause(
        "the cause is unknown", (Stage.PROCESSING,), (RejectedBecause.UNDECODABLE,), is_general=True
    ),
}
CAUSE_OF: Final = {stage: cause for cause, row in CAUSES.items() for stage in row.stages}
_REFUSALS: Final = {reason: cause for cause, row in CAUSES.items() for reason in row.refusals}

_LAGGING_BLOCKS: Final = 2
"""For how many blocks after its last late request a node counts as lagging rather than silent."""
_LEAD_SECONDS: Final = 1.0
"""How long before the other validators' precommits a delay can still hold up ours."""
_CATCH_UP_SECONDS: Final = 2.0
"""How long a node still misses blocks after a stall of at least this length, while it catches up with the chain."""
_LOOK_BACK_SECONDS: Final = 2 * _CATCH_UP_SECONDS
"""The period that covers such a stall and the catching up."""
_QUICK_SECONDS: Final = 0.1
"""The signer is never blamed for less than this, however fast the chain is."""
_UNRECORDED: Final = MissCause.UNKNOWN, "this replica has no record of the requests at that time"
UNPROVEN: Final = MissCause.UNKNOWN, "nothing shows that the connection to the node was working at that time"


def describe(cause: MissCause, detail: str) -> str:
    return ": ".join(filter(None, (CAUSES[cause].description, detail)))


def code_of(cause: MissCause) -> str:
    """Return the code of the manual's entry for a cause, which has the remedy."""
    return f"missed-{cause}"


def grace_seconds(block_seconds: float | None) -> float:
    """Return how long a precommit may be delayed and still be in time. Pass None if no block shows the outcome.

    A chain waits `timeout_commit` for further precommits. RPC does not reveal it, but it is usually over a third of the
    block time, and the Cosmos SDK's default is 5 s.
    """
    return 5.0 if block_seconds is None else max(STALL_SECONDS, block_seconds / 3)


class Commit(NamedTuple):
    """The round in which a block was committed, if known, when by this host's clock, and the chain's block time."""

    round: int | None
    time: float
    block_seconds: float

    @property
    def deadline(self) -> float:
        """The time by which the node must have its precommit."""
        return self.time + grace_seconds(self.block_seconds)


def attribute(height: int, commit: Commit | None, evidence: Evidence) -> tuple[MissCause, str]:
    """Return why the block at `height` lacks our precommit. `commit` is None if no node has shown that block."""
    votes = [vote for vote in evidence.requests if vote.event.height == height and vote.event.kind != SignKind.PROPOSAL]
    commit = commit or _estimate_commit(height, votes, evidence)
    if commit is None:
        return _UNRECORDED
    signed = _first_signed_precommit(votes, commit)
    refusal = _last_costly_refusal(votes, commit)
    if signed is None and refusal is not None:
        return _REFUSALS[refusal.event.reason], refusal.event.detail
    if delay := _find_delay(commit, signed, evidence):
        return delay
    return _blame_node(height, commit, signed, evidence)


def _first_signed_precommit(votes: list[CompletedRequest], commit: Commit) -> CompletedRequest | None:
    """Return the first precommit that a node received in the commit's round, or in any round if that is unknown."""
    precommits = [vote for vote in votes if vote.event.kind == SignKind.PRECOMMIT and vote.event.is_signed]
    if commit.round is not None:
        precommits = [vote for vote in precommits if vote.event.round == commit.round]
    return min(precommits, key=lambda vote: vote.received_at, default=None)


def _last_costly_refusal(votes: list[CompletedRequest], commit: Commit) -> CompletedRequest | None:
    """Return the last refused vote that could have kept our precommit out of the block."""
    for vote in reversed(votes):
        if vote.event.reason not in _REFUSALS:
            continue
        if vote.asked_at >= commit.deadline:
            continue  # The request came too late anyway.
        if vote.event.kind != SignKind.PRECOMMIT and vote.event.is_routine_refusal:
            continue  # Another of the validator's nodes got this prevote.
        return vote
    return None


def _blame_node(
    height: int, commit: Commit, signed: CompletedRequest | None, evidence: Evidence
) -> tuple[MissCause, str]:
    """Return the cause of a miss for which the signer neither refused nor delayed the vote.

    `signed` is the request for the precommit, if one was signed. A late or missing request is the node's fault only if
    its connection to the signer was working around the time of the commit.
    """
    deadline = commit.deadline
    is_recorded = commit.time >= evidence.since
    was_reachable = any(start <= commit.time - _CATCH_UP_SECONDS and deadline <= end for start, end in evidence.reached)
    was_in_time = signed is not None and signed.received_at < deadline
    if not was_in_time and not was_reachable:
        return UNPROVEN if is_recorded else _UNRECORDED
    if signed is not None:
        stages = f"no stage of signing explains it ({describe_stages(evidence.timeline_of(signed).seconds)})"
        if was_in_time:
            return MissCause.NOT_INCLUDED, stages
        lateness = short_duration(max(0.0, signed.asked_at - commit.time))
        return MissCause.NODE_LATE, f"it asked {lateness} after most validators, and {stages}"
    if not is_recorded:
        return _UNRECORDED
    if _is_behind(height, commit, evidence):
        return MissCause.NODE_LATE, "it is behind the chain"
    return MissCause.NODE_SILENT, ""


def _is_behind(height: int, commit: Commit, evidence: Evidence) -> bool:
    """Return True if the node, which may have yet to ask for this vote, has recently been late for an earlier one."""
    for request in evidence.requests:
        # Prevotes do not count, because a node that has lost its peers still prevotes nil after a timeout.
        if request.event.kind == SignKind.PRECOMMIT and request.event.height <= height:
            # Estimate the deadline of that earlier block. Limiting the distance excludes requests from long ago.
            blocks_earlier = min(height - request.event.height, _LAGGING_BLOCKS)
            earlier_deadline = commit.deadline - blocks_earlier * commit.block_seconds
            if request.asked_at > earlier_deadline:
                return True
    return False


def _find_delay(commit: Commit, signed: CompletedRequest | None, evidence: Evidence) -> tuple[MissCause, str] | None:
    """Return the cause for the slowest stage, if the stages account for most of a precommit's delay."""
    # Examine the period from just before the other validators' precommits until the node got ours, or could have.
    start = commit.time - min(_LEAD_SECONDS, commit.block_seconds)
    latest_end = commit.time + max(_CATCH_UP_SECONDS, commit.block_seconds)
    end = min(signed.received_at if signed else evidence.now, latest_end)
    seconds_late = end - commit.time
    negligible_seconds = min(max(commit.block_seconds / 4, _QUICK_SECONDS), STALL_SECONDS)
    evidence = _relevant_evidence(evidence, signed, start - _LOOK_BACK_SECONDS, end)

    # A node that is catching up asks for many votes in a row. Their times add up, although none of them is slow, so
    # the signer is blamed for a late node only if it costs that node a good part of each block.
    was_asked_in_time = signed is not None and signed.asked_at < commit.time + negligible_seconds
    min_seconds_per_height = negligible_seconds if was_asked_in_time else grace_seconds(commit.block_seconds)
    evidence = evidence.without_quick_heights(min_seconds_per_height)

    timeline = evidence.timeline(start, end)
    signing_seconds = sum(timeline.seconds.values())
    if signing_seconds >= max(negligible_seconds, seconds_late / 2):
        slowest = timeline.slowest_stage
        return CAUSE_OF[slowest], timeline.details.get(slowest) or _describe_delay(timeline, end, evidence)
    if seconds_late >= negligible_seconds:
        return _find_earlier_stall(start, evidence)
    return None


def _relevant_evidence(evidence: Evidence, signed: CompletedRequest | None, start: float, end: float) -> Evidence:
    """Keep only the spans between `start` and `end`, and the requests of the node that got the precommit, if any."""
    if signed is not None:  # A slow link to any other node did not delay this precommit.
        same_node = [request for request in evidence.requests if request.event.who == signed.event.who]
        evidence = evidence._replace(requests=same_node)
    # Sifting all spans for every miss would delay votes.
    nearby = [span for span in evidence.spans if span.start < end and span.end > start]
    return evidence._replace(spans=nearby)


def _describe_delay(timeline: Timeline, end: float, evidence: Evidence) -> str:
    """Describe how long each stage took.

    The timeline adds up all the recent votes. If the last vote before `end` stalled in the timeline's slowest
    stage, that vote alone explains the miss, so only its stages are described.
    """
    votes = [request for request in evidence.requests if request.asked_at < end]
    if votes:
        last_vote_stages = evidence.timeline_of(votes[-1]).seconds
        if last_vote_stages.get(timeline.slowest_stage, 0.0) >= STALL_SECONDS:
            return describe_stages(last_vote_stages)
    return describe_stages(timeline.seconds)


def _find_earlier_stall(before: float, evidence: Evidence) -> tuple[MissCause, str] | None:
    """Return the cause for a long stall just before this time, after which the node was still catching up."""
    timeline = evidence.timeline(before - _LOOK_BACK_SECONDS, before)
    if max(timeline.seconds.values(), default=0.0) < _CATCH_UP_SECONDS:
        return None
    slowest = timeline.slowest_stage
    catching_up = f"the node was catching up after a stall ({describe_stages(timeline.seconds)})"
    return CAUSE_OF[slowest], timeline.details.get(slowest) or catching_up


def _estimate_commit(height: int, votes: list[CompletedRequest], evidence: Evidence) -> Commit | None:
    """Date a block by the requests for its height, or else by interpolating between those around it."""
    if votes:
        return Commit(round=None, time=votes[0].asked_at, block_seconds=_LEAD_SECONDS)
    before = next((request for request in reversed(evidence.requests) if request.event.height < height), None)
    after = next((request for request in evidence.requests if request.event.height > height), None)
    if before is None:
        return None
    # Without a later request, assume that the next block is being committed right now.
    end, end_height = (after.asked_at, after.event.height) if after else (evidence.now, height + 1)
    start = before.when - before.waited
    block_seconds = max(0.0, end - start) / (end_height - before.event.height)
    commit_time = start + block_seconds * (height - before.event.height)
    return Commit(round=None, time=commit_time, block_seconds=block_seconds)
