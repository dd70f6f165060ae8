"""Requests from a faulty, malicious or duplicated node, designed to provoke a double-sign.

Implausibly large heights are left out, because other tests cover the guard's height limit.
"""

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.votes.hrs import Step
from cmkms.privval.messages import SignVoteRequest
from tests.support.votes import BLOCK_A, BLOCK_B, NIL, at, precommit, prevote, proposal


class Place(Struct, frozen=True):
    """A node's HRS and local time. `mark` is the vote extension that it attaches to precommits."""

    height: int
    round: int
    step: Step
    seconds: int
    mark: bytes


def confused(random, place, said):
    """Return a random faulty request. `said` holds recent requests from all of the validator's nodes."""
    kinds = [_other_block, _other_block, _nil, _nil, _next_round, _laggard, _ahead, _other_step, _proof_of_lock]
    if said and random.random() < 0.5:
        return random.choice((_replay, _replay_at_another_time, _replay_with_another_extension))(random, said)
    return random.choice(kinds)(random, place)


def _at(place, block):
    if place.step is Step.PROPOSE:
        return proposal(place.height, place.round, BLOCK_A if block is NIL else block, place.seconds)
    if place.step is Step.PREVOTE:
        return prevote(place.height, place.round, block, place.seconds)
    extension = b"" if block is NIL else place.mark
    return precommit(place.height, place.round, block, place.seconds, extension=extension)


def _other_block(_random, place):
    return _at(place, BLOCK_B)


def _nil(_random, place):
    return _at(place, NIL)


def _next_round(random, place):
    """Request a later round, as if the current one had timed out only on this node."""
    step = random.choice((Step.PROPOSE, Step.PREVOTE, Step.PRECOMMIT))
    return _at(replace(place, round=place.round + random.randint(1, 2), step=step), random.choice((BLOCK_A, NIL)))


def _laggard(random, place):
    step = random.choice((Step.PROPOSE, Step.PREVOTE, Step.PRECOMMIT))
    return _at(replace(place, height=max(place.height - random.randint(0, 2), 1), round=0, step=step), BLOCK_A)


def _ahead(random, place):
    step = random.choice((Step.PROPOSE, Step.PREVOTE, Step.PRECOMMIT))
    return _at(replace(place, height=place.height + 1, round=0, step=step), random.choice((BLOCK_A, BLOCK_B)))


def _other_step(random, place):
    return _at(replace(place, step=random.choice((Step.PROPOSE, Step.PREVOTE, Step.PRECOMMIT))), BLOCK_A)


def _proof_of_lock(random, place):
    return proposal(place.height, place.round, random.choice((BLOCK_A, BLOCK_B)), place.seconds, pol_round=0)


def _replay(random, said):
    return random.choice(said[-6:])


def _replay_at_another_time(random, said):
    request = random.choice(said[-6:])
    time = at(random.randint(0, 60))
    if isinstance(request, SignVoteRequest):
        return replace(request, vote=replace(request.vote, timestamp=time))
    return replace(request, proposal=replace(request.proposal, timestamp=time))


def _replay_with_another_extension(random, said):
    request = random.choice(said[-6:])
    if isinstance(request, SignVoteRequest) and request.vote.extension:
        return replace(request, vote=replace(request.vote, extension=random.randbytes(8)))
    return request
