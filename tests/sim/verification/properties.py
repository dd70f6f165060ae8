"""Vote requests, judged by what has really happened on the chain. `hosts.py` judges each guard by its ledger."""

from typing import NamedTuple

from msgspec.structs import replace

from cmkms.core.votes.hrs import HRS, Step
from tests.sim.verification.chain import healthy_view
from tests.sim.verification.cluster import Signature, World, names
from tests.sim.verification.exceptions import EXCEPTIONS, Trial
from tests.sim.verification.hosts import DOUBLE_SIGN, STALL, Process, ViolationError, memoized
from tests.sim.verification.ledger import ACCEPTS, HOLDS, WAIT_SECONDS
from tests.support.guard_records import precommit, prevote

WAITS = "and waits"
LEAVES = "without waiting"
LATE = "and the responses are late"
TWO_NODES = "while a second node is a block behind"
AFTER_STEP = "right after a clock step"
_LAST_MOMENT = 0.25
_RECOVERY_BLOCKS = 3


class Tried(NamedTuple):
    """The result of a trial. `excuses` names the exceptions that would cover a double-sign."""

    world: World
    excuses: tuple
    is_signed: bool


@memoized
def sign_bytes(hrs, block=1):
    return (prevote if hrs.step is Step.PREVOTE else precommit)(hrs.height, hrs.round, block)


def request(world, group, hrs, responses, manner=WAITS):
    """Request a vote and return the world. If the key has signed at `hrs`, request another vote and return `Tried`."""
    if hrs not in world.chain.votes:
        after, is_signed = _ask(world, group, hrs, responses, manner)
        signer = world.hosts[group[0]].roster.id
        return after.with_signature(Signature(hrs, signer, world.is_split(group))) if is_signed else after
    signature = next(one for one in world.noting_lag(group, responses).signatures if one.hrs == hrs)
    trial = Trial(world, group, signature, responses, delay=WAIT_SECONDS - _LAST_MOMENT if manner is LATE else 0)
    after, is_signed = _ask(world, group, hrs, responses, manner)
    if not is_signed and not is_exposed(world, group, hrs):
        return after  # The quorum rule alone prevents this one, so counting it would flatter the excused share.
    excuses = tuple(name for name, covers in EXCEPTIONS.items() if covers(trial))
    if is_signed and not excuses:
        raise ViolationError(DOUBLE_SIGN, f"{names(group)} sign a different vote at {hrs}")
    return Tried(after, excuses, is_signed)


def is_exposed(world, group, hrs):
    """Whether a quorum of the group is below `hrs`, so that only verification stands in the way of signing there."""
    return sum(world.hosts[index].record.hrs < hrs for index in group) >= world.hosts[group[0]].roster.needed


def _ask(world, group, hrs, responses, manner):
    vote = sign_bytes(hrs, 2 if hrs in world.chain.votes else 1)
    needed = world.hosts[group[0]].roster.needed
    early, late = ((), responses) if manner is LATE else (responses, ())
    step = -1.5 if manner is AFTER_STEP else 0
    world, answers = world.call(group, Process.request, vote, early, step, among=group)
    world = replace(world.noting_lag(group, responses), has_node=True)
    for seconds, due in () if manner is LEAVES else ((WAIT_SECONDS - _LAST_MOMENT, late), (_LAST_MOMENT, ())):
        if HOLDS not in answers or answers.count(ACCEPTS) >= needed:
            break
        world = world.later(seconds)
        if manner is TWO_NODES:
            world = request(world, group, HRS(hrs.height - 1, 2, Step.PREVOTE), (), LEAVES)
            world = world.world if isinstance(world, Tried) else world
        world, answers = world.call(group, Process.request, vote, due, among=group)
    return world, answers.count(ACCEPTS) >= needed


def shown(world, responses):
    return world.noting_lag(world.everyone, responses).run(Process.observe, responses)


def committed(world):
    return replace(world.later(2), chain=replace(world.chain, commits=(*world.chain.commits, world.now + 1)))


def watched(world):
    head = world.chain.head
    return shown(world, tuple(world.chain.blocks(name, head - 1, head) for name in world.endpoints))


def recovered(world, group):
    """Whatever has happened, a quorum must sign within a few blocks once its endpoints are healthy.

    If there are none, an operator has to confirm a height.
    """
    world = world.serving(has_node=True)
    if not world.endpoints:
        world = world.run(Process.confirm, world.chain.head + 1, on=group)
    for _ in range(_RECOVERY_BLOCKS):
        world = watched(committed(world))
        hrs = HRS(world.chain.head, 0, Step.PREVOTE)
        world = request(world, group, hrs, healthy_view(world.chain, world.endpoints, hrs), LEAVES)
        if hrs in world.chain.votes:
            return world
    raise ViolationError(STALL, f"{names(group)} have not signed after {_RECOVERY_BLOCKS} blocks")
