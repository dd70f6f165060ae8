"""A fault scenario in which a replica stays offline after a membership change is interrupted.

The power fails during the change, and the replica that got furthest stays down while the chain continues. The power
then fails again right after a signature. Once all replicas are back, the nodes request two different blocks at that
height. The scenario uses only operator commands and does not depend on how guards change membership.
"""

from functools import partial

from cmkms.core.votes.hrs import HRS, Step
from tests.sim.campaign.guard_replacement import bring_back, change, renew
from tests.sim.cluster.operators import CHANGE_SECONDS
from tests.support.votes import BLOCK_A, BLOCK_B, wanted_at

WELL_SECONDS = 8
"""How long to wait for all replicas to be healthy before skipping the scenario."""
LOOK_SECONDS = 0.0001
"""Polling interval. It is shorter than any message delay, so no other replica can have learned of a write yet."""
BACK_SECONDS = 5.0
"""Time for all replicas to return and for an interrupted change to resume."""
ANSWER_SECONDS = 1.0
LONGEST_SECONDS = 40.0
"""Upper bound on the scenario, including several attempts to restore full membership at the end."""


def stay_away(world, random):
    """Run the whole scenario, with other faults suppressed."""
    _go_on(world, _story(world, random))


def _go_on(world, story):
    """Advance the scenario by one step. Each step yields its duration in seconds."""
    world.quiet_until = world.excused_until = world.now + BACK_SECONDS + 1.0
    seconds = next(story, None)
    if seconds is None:
        world.quiet_until = world.now
    else:
        world.later(seconds, partial(_go_on, world, story))


def _story(world, random):
    for _ in range(WELL_SECONDS):
        if world.all_are_well:
            break
        yield 1.0
    else:
        return
    few = random.sample(world.names, len(world.names) // 2 + 1)
    if random.random() < 0.75:
        yield from _go_on_with(world, few)
        ahead = yield from _fail_amid_a_change(world, few[0], world.names, random)
    else:
        ahead = yield from _fail_amid_a_change(world, few[0], few, random)
    yield from _sign_without(world, ahead, random)
    _cut_all_power(world, back=world.names)
    yield BACK_SECONDS
    yield from _ask_for_two_blocks(world, random)
    _let_all_sign(world, random)


def _go_on_with(world, few):
    """Shrink the membership to `few`, and give the removed replicas new guards so that they can rejoin."""
    change(world, world.process_of(few[0]), few)
    yield CHANGE_SECONDS
    for name in world.names:
        if name not in few:
            renew(world, name)
            world.start_again(name)
    yield 1.0


def _fail_amid_a_change(world, driver, members, random):
    """Cut the power after a guard write that no peer has seen yet, then restart every replica but the writer."""
    _quieten(world)
    steps = random.choice((1, 1, 1, 1, 2, 3))
    before = _written(world)
    change(world, world.process_of(driver), members)
    for _ in range(round(CHANGE_SECONDS / LOOK_SECONDS)):
        yield LOOK_SECONDS
        written = _written(world)
        if sum(written.values()) >= sum(before.values()) + steps:
            break
    ahead = next((name for name in world.names if written[name] > before[name]), driver)
    _cut_all_power(world, back=[name for name in world.names if name != ahead])
    yield 1.0
    return ahead


def _sign_without(world, ahead, random):
    """Advance by up to 300 heights without `ahead`, and stop right after a signature."""
    chain = world.cluster.chain
    signed = world.cluster.judge.signed
    chain.place = HRS(chain.place.height + random.choice((1, 50, 300)), 0, Step.PROPOSE)
    world.tell("nodes", f"go on at height {chain.place.height}, while {ahead} stays away")
    _let_them_ask(world)
    yield random.uniform(1.0, 3.0)
    before = len(signed)
    for _ in range(round(ANSWER_SECONDS / LOOK_SECONDS)):
        yield LOOK_SECONDS
        if len(signed) > before:
            break
    yield random.choice((0.0, 0.001, 0.1))
    _quieten(world)


def _ask_for_two_blocks(world, random):
    last = max(world.cluster.judge.signed)
    world.tell("nodes", f"ask for two blocks at {last}")
    for block in (BLOCK_A, BLOCK_B):
        for node in world.cluster.sentries:
            node.connect(random.choice(world.names))
            node.ask(wanted_at(last, block))
        yield ANSWER_SECONDS
        _quieten(world)
    _let_them_ask(world)


def _let_all_sign(world, random):
    """Bring any inactive replicas back into the membership."""
    late = [name for name in world.names if not world.armed(name)]
    for name in late if len(late) <= world.most_broken else ():
        world.broken.add(name)
        bring_back(world, name, random)


def _cut_all_power(world, *, back):
    """Cut the power everywhere and restart the replicas in `back`. The rest stay down until repaired."""
    world.tell("all", "their power fails")
    world.cluster.cut_power(*world.names)
    world.away = {*world.names} - {*back}
    for name in back:
        world.start_again(name)


def _written(world):
    """Return each guard's sequence number."""
    return {name: host.stored.sequence for name, host in world.cluster.hosts.items()}


def _quieten(world):
    for node in world.cluster.sentries:
        node.busy = False
        node.give_up()


def _let_them_ask(world):
    for node in world.cluster.sentries:
        node.begin()
