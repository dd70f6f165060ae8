"""The events that change a guard's trust, and the one function that applies them.

An interruption discards the evidence, and may raise a doubt. Only `Vouched`, `CaughtUp` and `VoteAllowed` can leave a
guard without any doubt.
"""

from typing import assert_never

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.guard.block_watch import Watch
from cmkms.core.guard.observation import ChainObservation, Observation, with_node
from cmkms.core.guard.trust import Trust

# -------------------------------------------------------------------------------------------------------- interruptions


class Interrupted(Struct, frozen=True):
    """The guard was opened or became active, the key changed hands, the process was paused or the clock was stepped."""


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


# ------------------------------------------------------------------------------------------------------------- evidence


class CaughtUp(Struct, frozen=True):
    """A majority of guards have lost nothing, and none of them is above this guard's watermark."""


class TipSeen(Struct, frozen=True):
    """A node showed its tip to any of the chain's keys, at the Unix time `wall`. See `Observed` for `queried_at`."""

    node: str
    observation: ChainObservation
    queried_at: float
    wall: float


class Confirmed(Struct, frozen=True):
    """An operator confirmed that nothing was signed at `height` or above."""

    height: int


class Observed(Struct, frozen=True):
    """A node responded to a query about this key, which was sent at the monotonic time `queried_at`."""

    node: str
    observation: Observation
    queried_at: float


class VoteAllowed(Struct, frozen=True):
    """The proof rule allowed a vote, which takes the watermark past everything that was in doubt."""


Interruption = Interrupted | Vouched | StartingPointAdopted | WatermarkLowered | SignedElsewhere
_Evidence = CaughtUp | TipSeen | Confirmed | Observed | VoteAllowed
Event = Interruption | _Evidence


def advance(trust: Trust, event: Event, now: float, watermark_height: int) -> Trust:
    """Return the state that follows `event`, given the monotonic time and the guard's watermark when it happened."""
    if isinstance(event, Interruption):
        return _without_evidence(_with_doubts(trust, event), now, watermark_height)
    return _with_evidence(trust, event, now)


def _without_evidence(trust: Trust, now: float, watermark_height: int) -> Trust:
    """Discard everything that a signature issued up to `now` would invalidate."""
    return Trust(
        may_have_lost_votes=trust.may_have_lost_votes,
        had_other_signer=trust.had_other_signer,
        interrupted_at=now,
        watch=Watch(now, watermark_height),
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
            return replace(trust, may_have_lost_votes=trust.has_doubt, had_other_signer=False)
        case _:
            assert_never(event)


def _with_evidence(trust: Trust, event: _Evidence, now: float) -> Trust:
    match event:
        case CaughtUp():
            return replace(trust, may_have_lost_votes=False)
        case VoteAllowed():
            return replace(trust, may_have_lost_votes=False, had_other_signer=False)
        case Confirmed(height=height):
            return replace(trust, confirmed=height)
        case Observed(node=name, observation=ChainObservation() as shown):
            return replace(trust, nodes=with_node(trust.nodes, name, shown))
        case TipSeen(node=name, observation=tip, wall=wall) if not tip.is_lagging:
            return replace(trust, watch=trust.watch.with_tip(name, tip, now=now, wall=wall))
        case _:
            return trust  # Neither a sentry's votes nor a lagging tip is proof.
