"""The cases in which SAFETY allows a double-sign, as predicates. The names are those in its table.

Each one describes only what happened around the cluster, never the state of a guard. `signature` is the vote that was
contradicted, and `world` is the state in which that happened.
"""

from cmkms.core.guard.vote_case import BRIEF_SECONDS
from tests.sim.verification.chain import SENTRY
from tests.sim.verification.events import (
    ALONGSIDE,
    MEMORY,
    NODE_BEHIND,
    OLD_SENTRY,
    STALE_CLOCK,
    TWO_ROSTERS,
    UNANNOUNCED,
    UNSEEN,
)


def concurrent_signer(_world, signature):
    return signature.signer == ALONGSIDE


def no_sentry(world, signature):
    is_lost = bool(world.restores) or isinstance(signature.signer, str)
    return is_lost and (SENTRY not in world.endpoints or OLD_SENTRY in signature.exposure)


def unnoticed_gap(world, signature):
    return UNSEEN in signature.exposure and (signature.signer == UNANNOUNCED or MEMORY in world.restores)


def lagging_node(world, signature):
    return NODE_BEHIND in signature.exposure and (bool(world.restores) or isinstance(signature.signer, str))


def vote_outside_block(world, signature):
    chain, height = world.chain, signature.hrs.height
    is_outside = height < chain.head and not any(
        one.is_in_commit for one in chain.signatures if one.hrs.height == height
    )
    is_recent = any(one.hrs < signature.hrs and world.now - one.at <= BRIEF_SECONDS for one in chain.signatures)
    return is_outside and is_recent and (bool(world.restores) or signature.signer == UNANNOUNCED)


def removed_members(world, signature):
    return bool(world.restores) and TWO_ROSTERS in signature.exposure


def clock_behind(world, _signature):
    return STALE_CLOCK in world.restores


EXCEPTIONS = {
    predicate.__name__.replace("_", "-"): predicate
    for predicate in (
        concurrent_signer,
        no_sentry,
        unnoticed_gap,
        lagging_node,
        vote_outside_block,
        removed_members,
        clock_behind,
    )
}
