"""The events that change a guard's trust, and the one function that applies them.

An interruption discards the evidence, and may raise a doubt. Only `Vouched`, `CaughtUp` and `VoteAllowed` can leave a
guard without any doubt.
"""

from __future__ import annotations

from typing import assert_never

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.guard.block_watch import NOT_BEGUN, Watch
from cmkms.core.guard.observation import ChainObservation, Observation, with_node
from cmkms.core.guard.trust import Trust

# -------------------------------------------------------------------------------------------------------- interruptions


class Interrupted(Struct, frozen=True):
    """The guard became active, the key changed hands, the process was paused or the clock was stepped."""


class Vouched(Struct, frozen=True):
    """The guard has lost no votes, either because its liveness marker matches or because there are none to lose yet.

    The latter holds when it binds to its key's activation, or installs a reset that was approved since this process
    started. It holds at no later step, because a guard that is restored from a snapshot repeats those steps.
    """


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
    """A replica is connected to a node, or a request suggests that one is."""


# ------------------------------------------------------------------------------------------------------------- evidence


class NodeReported(Struct, frozen=True):
    """A replica reports that it is connected to a node, which therefore cannot be using another signer.

    A request does not show this, because the leader goes on retrying it for seconds after the node has left.
    """


class CaughtUp(Struct, frozen=True):
    """A majority of guards have lost nothing, and none of them is above this guard's watermark."""


class TipSeen(Struct, frozen=True):
    """A node showed its tip to any of the chain's keys, at the Unix time `wall`."""

    node: str
    observation: ChainObservation
    wall: float


class Confirmed(Struct, frozen=True):
    """An operator confirmed that nothing was signed at `height` or above."""

    height: int


class Observed(Struct, frozen=True):
    """A node responded to a query about this key."""

    node: str
    observation: Observation


class VoteAllowed(Struct, frozen=True):
    """The proof rule allowed a vote, which takes the watermark past everything that was in doubt."""


Interruption = Interrupted | Vouched | StartingPointAdopted | WatermarkLowered | SignedElsewhere
"""Every interruption other than a reconnection of the node."""
_Evidence = NodeReported | CaughtUp | TipSeen | Confirmed | Observed | VoteAllowed
Event = Interruption | NodeLost | NodeFound | _Evidence


def advance(trust: Trust, event: Event, now: float) -> Trust:
    """Return the state that follows `event`, which happened at the monotonic time `now`."""
    if isinstance(event, NodeLost):
        return _after_node_lost(trust, now)
    if isinstance(event, NodeFound):
        return _after_node_found(trust, now)
    if isinstance(event, Interruption):
        return _without_evidence(_with_doubts(trust, event), now)
    return _with_evidence(trust, event, now)


def _without_evidence(trust: Trust, now: float) -> Trust:
    """Discard everything that a signature issued up to `now` would invalidate."""
    # The proof rule uses only `is_own` from these responses, and no signature changes that.
    own_nodes = tuple((name, node) for name, node in trust.nodes if node.is_own)
    return Trust(
        may_have_lost_votes=trust.may_have_lost_votes,
        had_other_signer=trust.had_other_signer,
        has_node=trust.has_node,
        interrupted_at=now,
        watch=NOT_BEGUN if trust.had_other_signer else Watch(since=now),
        nodes=own_nodes,
    )


def _with_doubts(trust: Trust, event: Interruption) -> Trust:
    match event:
        case Interrupted():
            return trust
        case Vouched():
            return replace(trust, may_have_lost_votes=False, had_other_signer=False)
        case StartingPointAdopted():
            return replace(trust, may_have_lost_votes=True)
        case SignedElsewhere():
            return replace(trust, had_other_signer=True)
        case WatermarkLowered():
            # The other signer's votes were on the old chain, but the guard has still not ruled out a restore.
            return replace(trust, may_have_lost_votes=trust.has_doubt, had_other_signer=False, nodes=())
        case _:
            assert_never(event)


def _after_node_lost(trust: Trust, now: float) -> Trust:
    if not trust.has_node:
        return trust
    # Keep the oldest watch, so that a node that reconnects between any two blocks cannot prevent all proof.
    oldest = _older(trust.earlier_watch, trust.watch)
    return replace(_without_evidence(trust, now), has_node=False, earlier_watch=oldest)


def _after_node_found(trust: Trust, now: float) -> Trust:
    if trust.has_node:
        return trust
    # Keep the confirmation, because an operator gives it while the node is stopped, and then starts the node.
    return replace(
        _without_evidence(trust, now), has_node=True, earlier_watch=trust.earlier_watch, confirmed=trust.confirmed
    )


def _with_evidence(trust: Trust, event: _Evidence, now: float) -> Trust:
    match event:
        case NodeReported():
            return replace(trust, watch=_older(trust.watch, Watch(since=now)))
        case CaughtUp():
            return replace(trust, may_have_lost_votes=False)
        case VoteAllowed():
            return replace(trust, may_have_lost_votes=False, had_other_signer=False)
        case Confirmed(height=height):
            return replace(trust, confirmed=height)
        case Observed(node=name, observation=ChainObservation() as shown):
            return replace(trust, nodes=with_node(trust.nodes, name, shown))
        case TipSeen(node=name, observation=tip, wall=wall) if trust.has_node and not tip.is_lagging:
            watch = trust.watch.with_tip(name, tip, now=now, wall=wall)
            earlier_watch = trust.earlier_watch.with_tip(name, tip, now=now, wall=wall)
            return replace(trust, watch=watch, earlier_watch=earlier_watch)
        case _:
            # None of these is proof: a sentry's votes, a lagging tip, or a tip seen while the validator's node is away.
            return trust


def _older(first: Watch, second: Watch) -> Watch:
    """Return the watch that began earlier, or `first` if both began at once."""
    return min(first, second, key=lambda watch: watch.since)
