"""Tell a pattern in the recent votes from chance, so that one slow, refused or missed vote raises no alarm."""

from collections.abc import Mapping, Sequence
from functools import reduce
from operator import and_
from typing import Final

from cmkms.common.reports import SignEvent, SignResult, Stage
from cmkms.monitoring.miss_causes import CAUSES
from cmkms.monitoring.missed_blocks import RECENT_BLOCKS, STREAK, MissedBlocks, Missing
from cmkms.monitoring.on_chain import Block, OnChain, Presence
from cmkms.monitoring.timeline import CompletedRequest, Evidence, first_responses

_TYPICAL_VOTES: Final = 7
"""The number of recent votes whose median is shown, so that an election does not look like a slow signer."""
_RECENT_SECONDS: Final = 20.0
"""How far back we look for refusals. It spans a few blocks, because one of two nodes may be lagging."""
_REFUSED_SECONDS: Final = 3.0
"""How long refusals must persist to be reported. A restarting node briefly requests old votes, which we refuse."""
_SHARED_RATIO: Final = 2.5
_SHARED_STREAK: Final = 7
"""Up to this multiple of the other validators' misses, and this many in a row, can be put down to chance."""


def typical_timeline(evidence: Evidence) -> Mapping[Stage, float]:
    """Return the stages of the median recent vote, or none if there are too few votes."""
    signed = [request for request in evidence.requests if request.event.is_signed and not request.awaited_other_node]
    recent = first_responses(signed)[:_TYPICAL_VOTES]
    if len(recent) < _TYPICAL_VOTES // 2:
        return {}
    recent.sort(key=lambda vote: vote.received_at - vote.asked_at)
    median_vote = recent[(len(recent) - 1) // 2]
    stages = evidence.timeline_of(median_vote).seconds
    return {stage: rounded for stage, seconds in stages.items() if (rounded := round(seconds, 5))}


def persistent_refusal(requests: Sequence[CompletedRequest], now: float) -> SignEvent | None:
    """Return the last refused request if nothing was signed recently or every node is persistently refused."""
    recent = [request for request in requests if now - request.when <= _RECENT_SECONDS]
    if not recent or recent[-1].event.result != SignResult.REFUSED:
        return None
    last = recent[-1]
    if not any(request.event.is_signed for request in recent):
        return last.event
    for since in _refused_since(recent).values():
        if since is None or last.when - since < _REFUSED_SECONDS:
            return None
    return last.event


def _refused_since(requests: Sequence[CompletedRequest]) -> dict[str, float | None]:
    """Return when each node's current run of refusals began, or None for a node whose last vote was signed."""
    since: dict[str, float | None] = {}
    for request in requests:
        node = request.event.who
        if request.event.is_signed:
            since[node] = None
        elif request.event.result == SignResult.REFUSED and since.get(node) is None:
            since[node] = request.when
    return since


def do_others_miss_too(blocks: MissedBlocks, missing: Missing, report: OnChain | None) -> bool:
    """Return True if the other validators miss about as many blocks, and jail is known to be far away."""
    if report is None or not report.is_current or report.incomplete:
        return False
    if report.is_jail_near:
        return False
    is_streak = missing.of_last is None
    if is_streak and missing.blocks > _SHARED_STREAK:
        return False
    recent = dict(sorted(blocks.shown.items())[-RECENT_BLOCKS:])
    comparable = [block for block in recent.values() if block.validators > 1]
    if not comparable:
        return False
    # List the run of each recently missed block, so that a run appears once for each of its blocks.
    our_misses = [run for run in blocks.runs for height in recent if run.first <= height <= run.last]
    # Some causes, such as a slow disk, cannot be blamed on the chain, however many blocks the others miss.
    our_fault = [run for run in our_misses if not (CAUSES[run.cause].may_be_shared or run.is_unproven)]
    if len(our_fault) >= STREAK:
        return False
    our_miss_rate = len(our_misses) / len(recent)
    return our_miss_rate <= _SHARED_RATIO * _miss_rate_of_others(comparable)


def _miss_rate_of_others(blocks: Sequence[Block]) -> float:
    """Return the average share of the other validators that a block lacks."""
    # `absent` has a bit for each validator. One that is absent from every block is offline, so it does not count.
    offline = reduce(and_, (block.absent for block in blocks))
    total = 0.0
    for block in blocks:
        absent_count = (block.absent & ~offline).bit_count()
        if block.presence is Presence.MISSED:
            absent_count -= 1  # That one is this validator.
        total += absent_count / (block.validators - 1)
    return total / len(blocks)
