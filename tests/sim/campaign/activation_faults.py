"""Faults during activation: a lost home, or a new activation on top of the remains of an earlier one.

The simulated operator follows the replicas' advice and restarts any activation that cannot finish.
"""

from functools import partial

from cmkms.core.votes.hrs import HRS, Step
from cmkms.replica.key.queries import waiting_for
from tests.sim.cluster.operators import begin_as_told, copy_state
from tests.support.votes import CHAIN, prevote

ATTEND_SECONDS = 3.0
_WHAT_TO_DO = "cmkms cluster retry-activation --restart"


def make_a_home_anew(world, random):
    """Wipe one replica's home before any guard is active, so that it forgets its guard was bound.

    Messages in flight may still activate another guard, in which case this one is permanently lost.
    """
    name = random.choice(world.names)
    stored = world.cluster.hosts[name].stored
    bound = stored is not None and stored.roster_number > 0
    if not _nothing_is_armed(world) or (bound and len(world.broken) >= world.most_broken):
        return
    if bound:
        world.broken.add(name)
    world.tell(name, "is killed amid the activation, and its home is made anew")
    _forget(world, name)
    world.call_soon(random, partial(world.start_again, name), 1.0)


def begin_an_activation_anew(world, random):
    """Stop all replicas and set aside some or all of their guards."""
    _begin_anew(world, [name for name in world.names if random.random() < 0.7], random)


def bring_the_key_from_elsewhere(world, random):
    """Give one replica another signer's state file, and then a newer one after that signer has continued."""
    if _nothing_is_bound(world):
        name = _copy_once(world, random)
        world.call_soon(random, partial(_copy_again, world, random, name), 2.0)


def sign_elsewhere_for_too_long(world, random):
    """Keep the other signer running until the operator has chosen the starting height, with a node lagging."""
    if not _nothing_is_bound(world):
        return
    name = _copy_once(world, random)
    node = world.cluster.sentries[0]

    def ask(height):
        node.give_up()
        node.ask(prevote(height))

    def begin():
        node.busy = False
        height = world.cluster.chain.place.height
        ask(height)
        begin_as_told(world.cluster)
        world.call_soon(random, partial(_copy_again, world, random, name), longest=0.002, least=0.0)
        world.later(0.5, partial(ask, height + 1))
        world.later(1.0, node.begin)

    world.call_soon(random, begin, longest=3.0, least=1.2)


def _copy_once(world, random):
    """Restart all replicas, give one of them a state file and return its name."""
    for name in world.names:
        world.kill(name)
        world.cluster.hosts[name].never_signed = False
        world.call_soon(random, partial(world.start_again, name), 1.0)
    name = random.choice(world.names)
    copy_the_state(world.cluster, random.randint(1, 1000), name)
    return name


def _copy_again(world, random, name):
    """Copy a newer state file. Once a guard is bound, this requires a majority that is still inactive."""
    unarmed = [name for name in world.names if not _is_armed(world, name)]
    if _nothing_is_bound(world):
        copy_the_state(world.cluster, random.randint(1, 100), name)
    elif 2 * len(unarmed) > len(world.names):
        copy_the_state(world.cluster, random.randint(1, 100), *unarmed)


def copy_the_state(cluster, blocks, *names):
    """Have another signer sign `blocks` more blocks, then copy its state file to the named replicas."""
    height = cluster.chain.place.height + blocks
    for name in names:
        cluster.story.tell(name, f"* is given the state of another signer, at height {height}")
        cluster.judge.signed_elsewhere(copy_state(cluster.hosts[name], height))
    cluster.chain.restart_pending(HRS(height + 1, 0, Step.PROPOSE))


def attend(world, random):
    """Act as the operator, following the replicas' advice until they are all active."""
    running = world.cluster.running
    if world.cluster.activated:
        return
    begin_as_told(world.cluster)
    if len(running) == len(world.cluster.hosts) and any(
        _WHAT_TO_DO in str(waiting_for(process.open_key)) for process in running
    ):
        _begin_anew(world, world.names, random)
    world.cluster.events.later(ATTEND_SECONDS, partial(attend, world, random))


def _begin_anew(world, names, random):
    for name in world.names:
        world.kill(name)
    if not _nothing_is_armed(world):
        names = []
    for name in world.names:
        if name in names:
            world.tell(name, "is stopped, and its activation is begun anew")
            _forget(world, name)
        world.call_soon(random, partial(world.start_again, name), 1.0)
    if names == world.names:
        world.broken.clear()


def _nothing_is_armed(world):
    return not any(_is_armed(world, name) for name in world.names)


def _is_armed(world, name):
    """Return True if the guard is active or will be at its next start."""
    host = world.cluster.hosts[name]
    return (host.stored is not None and host.stored.active) or host.home.activation_marker(CHAIN).exists()


def _nothing_is_bound(world):
    stored = [host.stored for host in world.cluster.hosts.values()]
    return _nothing_is_armed(world) and all(mark is None or mark.roster_number == 0 for mark in stored)


def _forget(world, name):
    host = world.cluster.hosts[name]
    world.kill(name)
    if host.disk.exists(host.files.path):
        host.disk.mark_lost(host.files.path)
    host.files.founders_file.unlink(missing_ok=True)
