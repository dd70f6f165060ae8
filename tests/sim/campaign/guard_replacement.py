"""Replace a broken guard through a membership change while other faults continue.

The simulated operator sends the same requests as `cmkms guard replace` and `cmkms cluster change`.
"""

from functools import partial

from tests.sim.cluster.control import operate
from tests.sim.cluster.operators import give_up_guard
from tests.support.votes import CHAIN

_TRIES = 12
_TRY_SECONDS = 1.5
PAUSE_SECONDS = 6.0
"""How long a change may take when replicas fail. Every member gets a turn to lead it, even an offline one."""


def replace_a_guard(world, random):
    """Replace the guard of a broken replica, or occasionally of a healthy one."""
    broken = sorted(world.broken - world.replaced)
    name = random.choice(broken) if broken else world.some_to_break(random) if random.random() < 0.3 else ""
    if not name or not world.cluster.judge.signed:
        return
    bring_back(world, name, random)


def bring_back(world, name, random):
    """Give a replica a new guard and start adding it back to the membership."""
    world.replaced.add(name)
    renew(world, name)
    world.call_soon(random, partial(world.start_again, name), 1.0)
    world.later(_TRY_SECONDS, partial(_try, world, name, random, _TRIES))


def renew(world, name):
    """Simulate `cmkms guard replace`."""
    world.kill(name)
    host = world.cluster.hosts[name]
    host.disk.full = False
    host.disk.write_error = host.disk.sync_error = None
    give_up_guard(host)
    world.images.pop(name, None)
    world.tell(name, "is stopped, its guard is given up, and it starts with a new one")


def _try(world, name, random, left):
    """Start a membership change on one replica, and sometimes a competing change on a second.

    One change replaces the broken guard and the other removes it. Only one can win, so retry until the new guard is
    active.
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
