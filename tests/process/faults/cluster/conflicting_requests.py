"""Seeded generator of conflicting requests, sent by two nodes of one validator at every HRS.

The simulated nodes retry like real ones. This module only records outcomes; the oracle checks them.
"""

import asyncio
from dataclasses import dataclass, replace
from enum import Enum

from judge.chain import block_id
from judge.errors import NodeSideError, RemoteSignerError
from judge.values import NIL_BLOCK, MessageType, Proposal, Time, Vote

_GIVE_UP = 3.0
"""Seconds after which a node moves on, as it would once the other validators had decided the height."""

_LAGGING = 0.1
"""Probability that a node repeats a request from the previous step."""

_WEIGHTS = {"same": 2, "time": 5, "block": 3, "nil": 2}


class Outcome(Enum):
    """The result of one node's request."""

    SIGNED = "signed"
    REFUSED = "refused"
    NOTHING = "nothing"


@dataclass(frozen=True, slots=True)
class StepOutcomes:
    """The outcomes of one step, in node order."""

    height: int
    outcomes: tuple[Outcome, ...]

    @property
    def signed(self):
        return Outcome.SIGNED in self.outcomes


async def play(nodes, rng, first_height):
    """Send conflicting requests from all nodes at successive heights, yielding each step, forever."""
    height = first_height
    before = ()
    while True:
        for round_ in range(rng.choice([1, 1, 1, 2])):
            for kind in (MessageType.PROPOSAL, MessageType.PREVOTE, MessageType.PRECOMMIT):
                messages = contradict(rng, kind, height, round_, len(nodes))
                if before and rng.random() < _LAGGING:
                    await ask(rng.choice(nodes), rng.choice(before))
                yield StepOutcomes(height, tuple(await asyncio.gather(*map(ask, nodes, messages, strict=True))))
                before = messages
        height += 1


async def ask(node, message):
    """Send a request with a node's retries, giving up after one round."""
    try:
        async with asyncio.timeout(_GIVE_UP):
            if isinstance(message, Vote):
                await node.sign_vote(message)
            else:
                await node.sign_proposal(message)
    except RemoteSignerError:
        return Outcome.REFUSED
    except NodeSideError, TimeoutError:
        return Outcome.NOTHING
    return Outcome.SIGNED


def contradict(rng, kind, height, round_, count):
    """Return `count` requests for one HRS, shuffled so that it is not always the same node that deviates."""
    first = _message(kind, height, round_, Time.now())
    others = [_other(rng, first) for _ in range(count - 1)]
    messages = [first, *others]
    rng.shuffle(messages)
    return tuple(messages)


def _other(rng, message):
    (how,) = rng.choices(list(_WEIGHTS), list(_WEIGHTS.values()))
    match how:
        case "same":
            return message
        case "time":
            return replace(message, time=message.time.later(rng.randrange(1, 10**9)))
        case "nil" if isinstance(message, Vote):
            return replace(message, block_id=NIL_BLOCK, extension=b"")
        case _:
            return replace(message, block_id=block_id(message.height, message.round, seed=rng.randrange(1, 4)))


def _message(kind, height, round_, time):
    block = block_id(height, round_)
    if kind is MessageType.PROPOSAL:
        return Proposal(height, round_, block_id=block, time=time)
    extension = b"extension" if kind is MessageType.PRECOMMIT else b""
    return Vote(kind, height, round_, block, time, bytes(20), extension=extension)
