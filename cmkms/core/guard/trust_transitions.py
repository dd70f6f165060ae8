"""The events that change a guard's trust, and the one function that applies them.

A guard becomes `Intact` only on proof that it has lost nothing: its liveness marker (`Started`), its key's activation
(`Bound`) or a majority of such guards (`CaughtUp`). It becomes `Verified` only through the decision table.
"""

from __future__ import annotations

from typing import assert_never

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.guard.observation import ChainObservation
from cmkms.core.guard.trust import (
    Inherited,
    Inquiry,
    Intact,
    MaybeRestored,
    Trust,
    Unproven,
    Verified,
    has_lost_nothing,
)
from cmkms.core.guard.verdict import Outcome
from cmkms.core.guard.verification_rules import LAST_RESORT, PATIENCE_SECONDS, judge
from cmkms.core.guard.vote_case import Case, LocalKnowledge
from cmkms.core.votes.hrs import HRS


class Started(Struct, frozen=True):
    """The process opened the guard. `has_marker` is True if the liveness marker vouches for the file."""

    has_marker: bool


class Bound(Struct, frozen=True):
    """The guard bound to its key's activation. No member is active yet, so there are no votes to have lost.

    That cannot be said at any later step, because a guard that is restored from a snapshot repeats those steps.
    """


class Activated(Struct, frozen=True):
    """The guard began to accept votes under a roster."""


class RosterInstalled(Struct, frozen=True):
    """The guard is installing a roster, whose starting point it depends on if either attribute is True.

    Attributes:
        is_joining: Whether the guard has never been active, so that it has no votes of its own.
        shrinks_majority: Whether guards that all missed a vote, as a minority may, could form the new majority.
    """

    is_joining: bool
    shrinks_majority: bool


class WatermarkLowered(Struct, frozen=True):
    """A watermark reset made the chain's heights reusable, so nothing that is known about them holds any more."""


class HandedOver(Struct, frozen=True):
    """The key was exported or taken, so the other signer may sign at a height that was confirmed to be unsigned."""


class SignedElsewhere(Struct, frozen=True):
    """The guard's record says that another signer has had the key."""


class NodeLost(Struct, frozen=True):
    """No replica is connected to a node, which may therefore be using another signer."""


class CaughtUp(Struct, frozen=True):
    """A majority of guards have lost nothing, and none of them is above this guard's watermark or above `height`."""

    height: int


class Observed(Struct, frozen=True):
    """A node that this replica queries directly responded."""

    node: str
    observation: ChainObservation


class Repeated(Struct, frozen=True):
    """The node requested the key's last vote again, so the chain has not advanced beyond `height`."""

    height: int


class Confirmed(Struct, frozen=True):
    """An operator confirmed that nothing was signed at `height`."""

    height: int


class Requested(Struct, frozen=True):
    """A vote above the watermark was requested. The next state has the verdict."""

    hrs: HRS
    known: LocalKnowledge


Event = (
    Started
    | Bound
    | Activated
    | RosterInstalled
    | WatermarkLowered
    | HandedOver
    | SignedElsewhere
    | NodeLost
    | CaughtUp
    | Observed
    | Repeated
    | Confirmed
    | Requested
)

_Unverified = Intact | Inherited | MaybeRestored | Unproven


def advance(trust: Trust, event: Event, now: float) -> Trust:  # noqa: C901, PLR0912 - one branch per event
    """Return the state that follows `event`, which happened at the monotonic time `now`."""
    match event:
        case Started(has_marker=has_marker):
            return (Intact if has_marker else MaybeRestored)((), Inquiry(now, now))
        case Bound():
            return Intact(_interrupted(trust, now).nodes, Inquiry(now, now))
        case Activated() | NodeLost():
            return _interrupted(trust, now)
        case RosterInstalled(is_joining=is_joining, shrinks_majority=shrinks_majority):
            after = _interrupted(trust, now)
            inherits = is_joining or (shrinks_majority and isinstance(after, Intact))
            return Inherited(after.nodes, replace(after.inquiry, began=now)) if inherits else after
        case WatermarkLowered():
            after = _interrupted(trust, now)
            return (MaybeRestored if isinstance(after, Unproven) else type(after))((), Inquiry(now, now))
        case HandedOver():
            after = _interrupted(trust, now)
            return _with(after, replace(after.inquiry, confirmed=None))
        case SignedElsewhere():
            if isinstance(trust, Unproven):
                return trust
            after = _interrupted(trust, now)
            return Unproven(after.nodes, after.inquiry)
        case CaughtUp(height=height):
            if isinstance(trust, Inherited | MaybeRestored):
                return Intact(trust.nodes, trust.inquiry, max(height, 1))
            return trust
        case Observed(node=node, observation=observation):
            return replace(trust, nodes=tuple(sorted({**dict(trust.nodes), node: observation}.items())))
        case Repeated(height=height):
            return trust if isinstance(trust, Verified) else _with(trust, replace(trust.inquiry, repeated=height))
        case Confirmed(height=height):
            return trust if isinstance(trust, Verified) else _with(trust, replace(trust.inquiry, confirmed=height))
        case Requested(hrs=hrs, known=known):
            return trust if isinstance(trust, Verified) else _decided(trust, Case(trust, known, hrs, now), now)
        case _:
            assert_never(event)


def _with(trust: _Unverified, inquiry: Inquiry) -> _Unverified:
    return replace(trust, inquiry=inquiry)


def _interrupted(trust: Trust, now: float) -> _Unverified:
    """Discard the evidence that a signature issued up to `now` would invalidate. This never raises the trust."""
    # A sentry's earlier responses cannot show later votes, but the validator's own node remains its own.
    nodes = tuple((name, node) for name, node in trust.nodes if node.is_own)
    if isinstance(trust, Verified):
        return Intact(nodes, Inquiry(now, now), trust.verdict.hrs.height)
    before = trust.inquiry
    inquiry = Inquiry(
        before.began,
        now,
        pending=before.pending and replace(before.pending, queried_at=None),
        lowest=None if has_lost_nothing(trust) else before.lowest,
        confirmed=before.confirmed,
        seen=before.seen,
        verdict=before.verdict if before.verdict and before.verdict.rule.outcome is Outcome.SKIP else None,
    )
    return replace(trust, nodes=nodes, inquiry=inquiry)


def _decided(trust: _Unverified, case: Case, now: float) -> Trust:
    verdict = judge(case)
    if verdict.rule.outcome is Outcome.VERIFY:
        return Verified(trust.nodes, verdict)
    inquiry = replace(case.inquiry, verdict=verdict)
    if case.waited >= PATIENCE_SECONDS and not case.committed:
        inquiry = replace(inquiry, timed_out=case.silent)
    if verdict.rule.outcome is Outcome.WAIT:
        inquiry = replace(inquiry, waited_at=now)
    if verdict.rule is LAST_RESORT:
        inquiry = replace(inquiry, skipped=case.asked.height)
    return _with(trust, inquiry)
