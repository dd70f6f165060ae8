"""An operator replaces a broken guard by a change of members, during other faults.

Uses the same requests as `cmkms guard replace` and `cmkms cluster change`.
"""

from functools import partial

from tests.sim.cluster.control import operate
from tests.sim.cluster.operators import give_up_guard
from tests.support.votes import CHAIN

_TRIES = 12
_TRY_SECONDS = 1.5
PAUSE_SECONDS = 6.0
"""The time that a change may take if replicas fail: each member leads for a turn, even if it is offline."""


def replace_a_guard(world, random):
    """Choose a broken replica, or sometimes a working one."""
    broken = sorted(world.broken - world.replaced)
    name = random.choice(broken) if broken else world.some_to_break(random) if random.random() < 0.3 else ""
    if not name or not world.cluster.judge.signed:
        return
    bring_back(world, name, random)


def bring_back(world, name, random):
    """Let a replica sign again, with a new guard."""
    world.replaced.add(name)
    renew(world, name)
    world.call_soon(random, partial(world.start_again, name), 1.0)
    world.later(_TRY_SECONDS, partial(_try, world, name, random, _TRIES))


def renew(world, name):
    """`cmkms guard replace`."""
    world.kill(name)
    host = world.cluster.hosts[name]
    host.disk.full = False
    host.disk.write_error = host.disk.sync_error = None
    give_up_guard(host)
    world.images.pop(name, None)
    world.tell(name, "is stopped, its guard is given up, and it starts with a new one")


def _try(world, name, random, left):
    """An operator plans and starts a change at one replica, and sometimes another one at a second replica.

    The first replaces the broken guard, the second removes it. One of them succeeds, and at the end there is a new
    guard.
    """
    if world.armed(name):
        world.tell(name, "its new guard answers")
        world.broken.discard(name)
        world.replaced.discard(name)
        return
    if left:
        asked = [process for process in world.cluster.running if world.armed(process.host.name) and not process.stopped]
        random.shuffle(asked)
        without = [other for other in world.names if other != name]
        for process, members in zip(asked, random.choice(([world.names], [without, world.names])), strict=False):
            world.later(random.choice((0.0, 0.0, 0.002, 0.1)), partial(change, world, process, members))
        world.later(_TRY_SECONDS, partial(_try, world, name, random, left - 1))


def change(world, process, members):
    """Run `cmkms cluster change` on one replica."""
    process.run(partial(_change, world, process, members))


def _change(world, process, members):
    wanted = {"chain": CHAIN, "members": members}
    plan = operate(process.replica, {"do": "plan", **wanted})
    if plan["ok"]:
        world.cluster.judge.allow_members(members)
        begun = operate(process.replica, {"do": "change", **wanted, "from": plan["from"]})
        world.excused_until = world.now + PAUSE_SECONDS
        reported = f"what follows roster {plan['from']}" if begun["ok"] else f"one, in vain: {begun['why']}"
    else:
        reported = f"one, in vain: {plan['why']}"
    world.tell(process.host.name, f"its operator asks for {reported} ({', '.join(members)})")
