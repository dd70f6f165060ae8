"""The events that change a guard's trust, and the one function that applies them.

A guard becomes `Intact` only on proof that it has lost nothing (`Vouched` or `CaughtUp`), and `Verified` only through
the decision table.
"""

from __future__ import annotations

from typing import Final, TypeVar, assert_never

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.guard.observation import ChainObservation, VoteObservation
from cmkms.core.guard.trust import Inquiry, Intact, MaybeRestored, Tip, Trust, Unproven, Verified, Watch
from cmkms.core.guard.verdict import Outcome
from cmkms.core.guard.verification_rules import AWAITING_SENTRY, LAST_RESORT, PATIENCE_SECONDS, judge
from cmkms.core.guard.vote_case import Case, LocalKnowledge
from cmkms.core.votes.hrs import HRS, MAX_HEIGHT

_MAX_REQUESTED: Final = 64
"""How many heights keep their own waiting time. Each node waits at only one."""
_Value = TypeVar("_Value")


class Vouched(Struct, frozen=True):
    """The guard has lost no votes, either because its liveness marker matches or because there are none to lose yet.

    The latter holds when it binds to its key's activation, or installs a reset that was approved since this process
    started. It holds at no later step, because a guard that is restored from a snapshot repeats those steps.
    """


class Interrupted(Struct, frozen=True):
    """The guard became active, the key changed hands, the process was paused or the clock was stepped."""


class StartingPointAdopted(Struct, frozen=True):
    """The guard now depends on a roster's starting point, which is too low if it came from restored guards.

    Either it has no votes of its own, or guards that all missed a vote, as a minority may, could form the new majority.
    """


class WatermarkLowered(Struct, frozen=True):
    """A watermark reset made the chain's heights reusable, so nothing that is known about them holds any more."""


class SignedElsewhere(Struct, frozen=True):
    """The guard's record says that another signer has had the key."""


class NodeLost(Struct, frozen=True):
    """No replica is connected to a node, which may therefore be using another signer."""


class NodeFound(Struct, frozen=True):
    """A replica is connected to a node."""


class CaughtUp(Struct, frozen=True):
    """A majority of guards have lost nothing, and none of them is above this guard's watermark or above `height`."""

    height: int


class Observed(Struct, frozen=True):
    """A node responded to a query about this key."""

    node: str
    observation: ChainObservation | VoteObservation


class TipSeen(Struct, frozen=True):
    """A node showed its tip to any of the chain's keys, at the Unix time `wall`."""

    node: str
    observation: ChainObservation
    wall: float


class Repeated(Struct, frozen=True):
    """The node requested the key's last vote again, so the chain has not advanced beyond `height`."""

    height: int


class Confirmed(Struct, frozen=True):
    """An operator confirmed that nothing was signed at `height` or above."""

    height: int


class Requested(Struct, frozen=True):
    """A vote above the watermark was requested. The next state has the verdict."""

    hrs: HRS
    known: LocalKnowledge


_Evidence = Observed | TipSeen | Repeated | Confirmed
_Change = Vouched | Interrupted | StartingPointAdopted | WatermarkLowered | SignedElsewhere
Event = _Change | NodeLost | NodeFound | CaughtUp | _Evidence | Requested
_Unverified = Intact | MaybeRestored | Unproven


def advance(trust: Trust, event: Event, now: float) -> Trust:
    """Return the state that follows `event`, which happened at the monotonic time `now`."""
    if isinstance(event, _Change):
        return _changed(_interrupted(trust, now), event)
    if isinstance(event, NodeLost | NodeFound):
        return _connected(trust, now, has_node=isinstance(event, NodeFound))
    if isinstance(event, Observed) and isinstance(event.observation, ChainObservation):
        return replace(trust, nodes=_put(trust.nodes, event.node, event.observation))
    if isinstance(trust, Verified):
        return trust
    if isinstance(event, CaughtUp):
        intact = Intact(trust.nodes, replace(trust.inquiry, withheld=None), max(event.height, 1))
        return intact if isinstance(trust, MaybeRestored) else trust
    if isinstance(event, Requested):
        return _decided(trust, Case(trust, event.known, event.hrs, now), now)
    return replace(trust, inquiry=_informed(trust.inquiry, event, now))


def _interrupted(trust: Trust, now: float) -> _Unverified:
    """Discard the evidence that a signature issued up to `now` would invalidate. This never raises the trust."""
    nodes = tuple(
        (name, ChainObservation(node.chain_id, 0, is_own=node.is_own, needs_key=node.needs_key))
        for name, node in trust.nodes
    )
    if isinstance(trust, Verified):
        return Intact(nodes, Inquiry(Watch(now)), trust.verdict.hrs.height)
    before = trust.inquiry
    refusal = before.verdict if before.verdict and before.verdict.rule.outcome is Outcome.SKIP else None
    inquiry = Inquiry(Watch(now), before.has_node, seen=before.seen, withheld=before.withheld, verdict=refusal)
    return replace(trust, nodes=nodes, inquiry=inquiry)


def _changed(trust: _Unverified, event: _Change) -> Trust:
    """Apply an event to the state that it has interrupted."""
    fresh = Inquiry(trust.inquiry.watch, trust.inquiry.has_node)
    match event:
        case Vouched():
            return Intact(trust.nodes, fresh)
        case Interrupted():
            return trust
        case StartingPointAdopted():
            return MaybeRestored(trust.nodes, trust.inquiry) if isinstance(trust, Intact) else trust
        case WatermarkLowered():
            return (Intact if isinstance(trust, Intact) else MaybeRestored)((), fresh)
        case SignedElsewhere():
            return Unproven(trust.nodes, trust.inquiry)
        case _:
            assert_never(event)


def _connected(trust: Trust, now: float, *, has_node: bool) -> Trust:
    """Begin or end the node's absence. A confirmation that is given during an absence lasts until the next one."""
    before = Inquiry(Watch(now)) if isinstance(trust, Verified) else trust.inquiry
    if before.has_node == has_node:
        return trust
    after = _interrupted(trust, now)
    first_watch = before.first_watch or (None if has_node or isinstance(after, Intact) else before.watch)
    inquiry = replace(after.inquiry, has_node=has_node, opened=before.opened, first_watch=first_watch)
    if has_node:  # A repeated request can arrive before the report that its node has connected.
        inquiry = replace(inquiry, confirmed=before.confirmed, repeated=before.repeated)
    return replace(after, inquiry=inquiry)


def _informed(inquiry: Inquiry, event: _Evidence, now: float) -> Inquiry:
    match event:
        case Observed(node=node, observation=VoteObservation(position=position, voted=voted)):
            if voted is not None and (inquiry.seen is None or voted > inquiry.seen):
                # A sentry that shows a new vote has evidently recovered, and may show more.
                inquiry = replace(inquiry, seen=voted, timed_out=frozenset())
            return replace(inquiry, positions=_put(inquiry.positions, node, position))
        case TipSeen() if inquiry.has_node and not event.observation.is_lagging:
            first_watch = inquiry.first_watch and _with_tip(inquiry.first_watch, event, now)
            inquiry = replace(inquiry, watch=_with_tip(inquiry.watch, event, now), first_watch=first_watch)
            return replace(inquiry, withheld=None) if inquiry.is_settled(event.observation.dated + 1) else inquiry
        case Repeated(height=height):
            return replace(inquiry, repeated=height)
        case Confirmed(height=height):
            return replace(inquiry, confirmed=height, opened=height, skipped=None, withheld=None, verdict=None)
    return inquiry


def _with_tip(watch: Watch, seen: TipSeen, now: float) -> Watch:
    """Recognize a new block: it was not there when the node first responded, and is dated after the watch began.

    The first condition holds for an old block if the node lags, and the second if our clock is behind. Even then,
    another node gives the block away if it had that block from the start.
    """
    node, before = seen.observation, dict(watch.tips).get(seen.node)
    is_recent = node.made is not None and seen.wall - node.made < now - watch.since
    if before is not None and node.newest < before.first and is_recent and not before.is_recent:
        before = None  # A lower block with a later date means that the node has followed a testnet reset.
    tips = _put(watch.tips, seen.node, Tip(node.newest if before is None else before.first, is_recent))
    is_new = is_recent and all(tip.first < node.dated for _, tip in tips if tip.is_recent)
    # Our node may have committed the same block in an earlier round, and voted at the next height long ago. Nobody can
    # have committed that height, though, while the authors of this commit were still voting at the one before.
    block = node.dated + (node.commit_round != 0)
    return Watch(watch.since, tips, min(block, watch.new_block or block) if is_new else watch.new_block)


def _decided(trust: _Unverified, case: Case, now: float) -> Trust:
    verdict, before, height = judge(case), trust.inquiry, case.asked.height
    if verdict.rule.outcome is Outcome.VERIFY:
        return Verified(trust.nodes, verdict)
    requested = before.requested if height in dict(before.requested) else (*before.requested, (height, now))
    has_expired = case.waited >= PATIENCE_SECONDS and not case.is_committed
    timed_out = case.silent if has_expired else before.timed_out & case.silent
    inquiry = replace(before, requested=requested[-_MAX_REQUESTED:], timed_out=timed_out, verdict=verdict)
    if verdict.rule is LAST_RESORT:
        inquiry = replace(inquiry, skipped=height, withheld=None)
    is_brief = verdict.rule is AWAITING_SENTRY and len(requested) == 1
    is_past = case.is_committed and before.is_settled(MAX_HEIGHT)
    if case.needs_proof and not is_brief and (case.has_unknown_vote or not is_past):
        # Never invite an operator to confirm a height at which the key is known to have cast a lost vote.
        lost = before.seen.height if before.seen is not None and case.has_unknown_vote else 0
        inquiry = replace(inquiry, withheld=min(max(height, lost + 1), MAX_HEIGHT))
    return replace(trust, inquiry=inquiry)


def _put(pairs: tuple[tuple[str, _Value], ...], name: str, value: _Value) -> tuple[tuple[str, _Value], ...]:
    return tuple(sorted({**dict(pairs), name: value}.items()))
