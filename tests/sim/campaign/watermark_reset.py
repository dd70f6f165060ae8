"""A testnet reset under the same chain ID, in which every replica's operator approves a watermark reset.

The operators send the same requests as `cmkms cluster reset-watermark`. The old chain's nodes are stopped first, and
the new chain is checked separately for double-signs.
"""

from functools import partial

from cmkms.core.votes.hrs import HRS, Step
from tests.sim.cluster.control import operate
from tests.support.votes import CHAIN

TRY_SECONDS = 0.7
"""The interval at which operators repeat the command, in case a replica has failed."""
LEFT_ALONE_SECONDS = 2.0
"""How long other faults are suppressed, because the reset needs every guard to be connected."""


def lower(world, random):
    """Reset the watermark if all replicas are healthy. Half of the time, one of them crashes during the change."""
    height = random.random()
    dies = random.random() < 0.5
    at = random.uniform(0.0, 0.1)
    name = world.some(random)
    if not world.all_are_well:
        return
    cluster = world.cluster
    lowest = round(height * (max(hrs.height for hrs in cluster.judge.signed) - 1))
    for sentry in cluster.sentries:
        sentry.busy = False
        sentry.give_up()
    world.tell("all", f"the nodes are stopped, their chain is to begin anew above height {lowest}")
    if dies:
        world.later(at, partial(_die, world, name))
    _try(world, lowest, 0)


def _die(world, name):
    if world.process_of(name) is not None:
        world.tell(name, "is killed amid the lowering")
        world.kill(name)
        world.later(0.3, partial(world.start_again, name))


def _try(world, height, begun):
    """Have every operator repeat the command until all guards are reset.

    `begun` is the number of the roster that contains the reset, or 0 if none has been requested yet.
    """
    cluster = world.cluster
    stored = [host.stored for host in cluster.hosts.values()]
    if begun and all(mark is not None and mark.active and mark.roster_number >= begun for mark in stored):
        world.tell("all", "the chain begins anew")
        cluster.sentries[0].chain.restart_pending(HRS(height + 1, 0, Step.PROPOSE))
        for sentry in cluster.sentries:
            sentry.begin()
        return
    world.quiet_until = world.excused_until = world.now + LEFT_ALONE_SECONDS
    wanted = {"chain": CHAIN, "lower_to": height}
    for process in cluster.running:
        plan = operate(process.replica, {"do": "plan", **wanted})
        if plan["ok"]:
            begun = plan["from"] + 1
            cluster.judge.expect_anew(height)
            process.run(partial(_ask, world, process, {"do": "change", "from": plan["from"], **wanted}))
    world.later(TRY_SECONDS, partial(_try, world, height, begun))


def _ask(world, process, wanted):
    reported = operate(process.replica, wanted)
    world.tell(
        process.host.name, f"its operator lets its guard be lowered{'' if reported['ok'] else ': ' + reported['why']}"
    )
