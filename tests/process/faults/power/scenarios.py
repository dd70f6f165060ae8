"""Power failure scenarios: all replicas at once, one of three, and a drive that ignores flushes.

Each scenario signs under load, cuts the power once, sends a conflicting request and then signs a new height.
"""

import asyncio
import time

from tests.support.power.harness import PATIENCE
from tests.support.power.observer import another_block

_HEARTBEATS = 0.5
"""Seconds that span several heartbeats."""
_ASKED_WITHIN = 20.0
"""Seconds allowed for two replicas to elect a leader and query both guards on a busy machine."""
_ANSWERED_WITHIN = 0.2
"""Seconds to wait for the second guard's reply after the first has accepted the request."""
_FORGOTTEN_WITHIN = 20.0
"""Replaces `_ANSWERED_WITHIN` if a guard is known to have lost votes."""


async def at_all(stage):
    """Cut the power to every replica at once."""
    await stage.cut_under_load(stage.members)
    await stage.attach()
    await stage.restore(stage.members)
    await stage.ask_first()
    await stage.sign_next()


async def at_one_of_three(stage):
    """Cut the power to one of the two replicas that signed, and pause the other.

    The conflicting request then reaches only the restored replica and the third one, which never saw the vote. Only the
    restored guard can refuse it.
    """
    absent, victim, witness = stage.rng.sample(stage.members, 3)
    # Kill it, because a paused process would later find the latest votes in its socket buffers.
    stage.cluster.kill(absent)
    await stage.attach()
    await stage.cut_under_load([victim])
    stage.cluster.pause(witness)
    await stage.attach()
    await stage.restore([victim])
    forgotten = not stage.knows_all(victim)
    stage.cluster.start(absent)
    await _ask_two(stage, absent, witness, _FORGOTTEN_WITHIN if forgotten else _ANSWERED_WITHIN)
    await stage.sign_next()


async def _ask_two(stage, absent, witness, patience):
    """Send the conflicting request, and resume the paused replica once the other two have responded."""
    released = stage.witness.released
    if released is None:
        raise RuntimeError("nothing was released yet")
    before = stage.watermark(absent)
    asking = asyncio.create_task(stage.ask(another_block(released, stage.tally.cuts)))
    deadline = time.monotonic() + _ASKED_WITHIN
    while not asking.done() and time.monotonic() < deadline:
        # The guard has either accepted the request or skipped the height.
        if stage.watermark(absent) != before:
            await asyncio.wait([asking], timeout=patience)
            break
        await asyncio.sleep(0.01)
    stage.cluster.resume(witness)
    stage.count(await asking)


async def at_a_liar(stage):
    """Cut the power to the first replica, whose drive loses data that it reported as flushed.

    The other replicas must detect the rollback and send it their signed evidence, so that it disables its guard before
    the guard is counted again. They learn about the leader's guard only from heartbeats, which lag behind its latest
    votes.
    """
    liar = stage.members[0]
    await stage.cut_under_load([liar], after=_HEARTBEATS)
    await stage.attach()
    await stage.restore([liar])
    deadline = time.monotonic() + PATIENCE
    while not stage.fuse_is_blown(liar) and time.monotonic() < deadline:  # noqa: ASYNC110 - a file has no event to await
        await asyncio.sleep(0.02)
    if stage.fuse_is_blown(liar):
        stage.tally.fuses_blown += 1
    else:
        stage.tally.violations.append(f"nobody told {liar} that it has forgotten")
    await stage.ask_first()
    await stage.sign_next()


SCENARIOS = {"all": at_all, "liar": at_a_liar, "one-of-three": at_one_of_three}
