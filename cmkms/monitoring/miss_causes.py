"""Attribute a missed block to one cause, by comparing the block's time with the node's requests and the stalls."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf
from typing import Final, NamedTuple

from cmkms.common.reports import MissCause, SignEvent
from cmkms.monitoring.stalls import STALL_SECONDS, Finding, Stalls
from cmkms.monitoring.times import short_duration

_DESCRIPTIONS: Final[Mapping[MissCause, str]] = {
    MissCause.NODE_SILENT: "the node never asked for the vote",
    MissCause.NODE_LATE: "the node asked for the vote too late",
    MissCause.NO_NODE: "no node was connected",
    MissCause.NO_QUORUM: "there was no quorum",
    MissCause.VERIFICATION: "guard verification held or skipped the vote",
    MissCause.KEY_STORE: "the key store was slow or failed",
    MissCause.DISK: "a disk was slow or failed",
    MissCause.CONFLICT: "double-sign protection refused the vote",
    MissCause.NOT_INCLUDED: "the vote was signed in time, but not included",
    MissCause.UNKNOWN: "the cause is unknown",
}

_REFUSALS: Final[Mapping[str, MissCause]] = {
    "sealed": MissCause.VERIFICATION,
    "internal": MissCause.KEY_STORE,
    "unknown_chain": MissCause.NO_NODE,
    "undecodable": MissCause.UNKNOWN,
}
"""The cause that each reason for a refusal implies. Any other is a conflict, except that "outage" follows a stall."""

_LATE_BLOCKS: Final = 1 / 3
"""How far a precommit may trail the others and still count as in time, as a fraction of the block time.

A chain waits `timeout_commit` for further precommits. RPC does not reveal it, but it is most of a typical block time.
"""
_LAGGING_BLOCKS: Final = 2
"""For how many blocks after its last late request a node counts as lagging rather than silent."""
_LEAD_SECONDS: Final = 1.0
"""How long before the other validators' precommits a stall can still delay ours."""
_TRAIL_SECONDS: Final = 2.0
"""How long after those precommits a stall still matters, if the block time is shorter than this."""


def describe(cause: MissCause, detail: str) -> str:
    return ": ".join(filter(None, (_DESCRIPTIONS[cause], detail)))


def code_of(cause: MissCause) -> str:
    """Return the code of the manual's entry for a cause, which has the remedy."""
    return f"missed-{cause}"


class CompletedRequest(NamedTuple):
    """A completed sign request.

    Attributes:
        when: The Unix time at which it was answered.
        at: The replica that received it from the node.
        waited: Seconds that the node waited for a signature, including earlier unanswered attempts.
    """

    when: float
    at: str
    event: SignEvent
    waited: float

    @property
    def asked_at(self) -> float:
        return self.when - self.event.seconds


class Evidence(NamedTuple):
    """What a replica knows about one chain's recent votes.

    Attributes:
        requests: The requests to all replicas, which are complete from the Unix time `since` until `now`.
        slow_writes: The slow disk writes on all replicas.
    """

    requests: Sequence[CompletedRequest]
    stalls: Stalls
    slow_writes: Stalls
    since: float
    now: float


class Commit(NamedTuple):
    """The round in which a block was committed, when by this host's clock, and the chain's block time in seconds."""

    round: int
    time: float
    block_seconds: float


def attribute(height: int, commit: Commit | None, evidence: Evidence) -> Finding:
    """Return why the block at `height` lacks our precommit. `commit` is None if no node has shown that block."""
    own = [request for request in evidence.requests if request.event.height == height]
    precommits = [request for request in own if request.event.kind == "precommit" and request.event.is_signed]
    signed = next((one for one in precommits if commit is None or one.event.round == commit.round), None)
    late_after = inf if commit is None else commit.time + max(STALL_SECONDS, _LATE_BLOCKS * commit.block_seconds)
    # Refusing a request that came too late anyway costs nothing.
    timely = (one.event for one in reversed(own) if one.asked_at < late_after and one.event.kind != "proposal")
    refused = next((event for event in timely if event.result == "refused" and event.reason != "outage"), None)
    if signed is None and refused is not None:
        return Finding(_REFUSALS.get(refused.reason, MissCause.CONFLICT), refused.detail)
    if commit is None:
        return _from_requests(height, evidence)
    if signed is not None and signed.when < late_after:
        return Finding(MissCause.NOT_INCLUDED)
    start = commit.time - _LEAD_SECONDS
    end = min(signed.when if signed else evidence.now, commit.time + max(_TRAIL_SECONDS, commit.block_seconds))
    # The stalls are to blame if they account for most of the delay.
    if evidence.stalls.seconds_between(start, end) >= (end - commit.time) / 2 and (
        finding := evidence.stalls.blame(start, end, evidence.slow_writes)
    ):
        return finding
    if signed is not None:
        delay = short_duration(max(0.0, signed.asked_at - commit.time))
        return Finding(MissCause.NODE_LATE, f"it asked {delay} after most validators had voted")
    if commit.time < evidence.since:
        return Finding(MissCause.UNKNOWN, "this replica has no record of the requests at that time")
    # A node that lags may have yet to ask for this vote, but it has recently asked for earlier ones, and late.
    # Prevotes do not count, because a node that has lost its peers still prevotes nil after a timeout.
    is_behind = any(
        one.asked_at > late_after - min(height - one.event.height, _LAGGING_BLOCKS) * commit.block_seconds
        for one in evidence.requests
        if one.event.height <= height and one.event.kind == "precommit"
    )
    return Finding(MissCause.NODE_LATE, "it is behind the chain") if is_behind else Finding(MissCause.NODE_SILENT)


def _from_requests(height: int, evidence: Evidence) -> Finding:
    """Attribute a miss whose time is known only to lie between the requests for the surrounding heights."""
    requests = evidence.requests
    start = max((one.when for one in requests if one.event.height < height and one.event.is_signed), default=None)
    end = min((one.asked_at for one in requests if one.event.height > height), default=evidence.now)
    if start is None:
        return Finding(MissCause.UNKNOWN, "this replica has no record of the requests at that time")
    return evidence.stalls.blame(start, end, evidence.slow_writes) or Finding(MissCause.NODE_SILENT)
