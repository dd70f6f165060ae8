"""Process and host faults: crashes, pauses, graceful shutdowns, power failures and clock errors."""

from functools import partial

from cmkms.privval.messages import SignVoteRequest

ASKED_SECONDS = 1.0
SERVED_SECONDS = 2.0
"""Deadlines for a node to send a request, and for a new leader to serve it after the old lease expires."""


def kill(world, random):
    """Send SIGKILL to one replica."""
    if name := world.some(random):
        world.tell(name, "is killed")
        world.kill(name)
        world.call_soon(random, partial(world.start_again, name))


def kill_amid_a_request(world, random):
    """Kill the leader once one other guard has received a vote. The remaining replicas must complete it."""
    if not world.all_are_well or not (leader := world.cluster.leader):
        return
    links = world.cluster.links
    others = world.cluster.others_than(leader)
    begun = world.now
    late = [(leader, name) for name in random.sample(others, len(others) - 1)] + [(name, leader) for name in others]
    links.slow.update(dict.fromkeys(late, (0.01, 0.01)))
    world.quiet_until = begun + ASKED_SECONDS + SERVED_SECONDS

    def look():
        waiting = [asked for asked in _waiting_votes(world) if asked.at > begun and asked.of.host.name == leader]
        if waiting or world.now > begun + ASKED_SECONDS:
            world.later(0.005, die)
        else:
            world.later(0.0005, look)

    def die():
        for way in late:
            links.slow.pop(way, None)
        world.tell(leader, "is killed amid a request")
        world.kill(leader)
        world.later(SERVED_SECONDS, partial(come_back, world.now))

    def come_back(died):
        if any(asked.at <= died for asked in _waiting_votes(world)):
            world.cluster.judge.condemn("a node still waits, and a majority was up all along")
        world.start_again(leader)

    look()


def _waiting_votes(world):
    """Return the pending vote requests.

    Proposals are excluded: each has its own timestamp, and a node moves on if a different proposal blocks its own.
    """
    waiting = [node.waiting for node in world.cluster.sentries]
    return [asked for asked in waiting if asked is not None and isinstance(asked.request, SignVoteRequest)]


def kill_all(world, random):
    """Kill all replicas at once. They restart at different times."""
    world.tell("all", "are killed")
    for name in world.names:
        world.kill(name)
        world.call_soon(random, partial(world.start_again, name))


def kill_in_a_write(world, random):
    """Kill a replica during one of its next disk operations. Half of the time, the power fails too."""
    operation = random.randint(1, 12)
    cut = random.random() < 0.5
    if not (name := world.some(random)):
        return
    disk = world.cluster.hosts[name].disk
    disk.kill_at = disk.operations + operation
    world.tell(name, f"is to die at disk operation {operation} from now")

    def again():
        disk.kill_at = 0
        if world.cluster.hosts[name].process is None:
            if cut:
                world.tell(name, "its power fails")
                world.cluster.cut_power(name, chance=lambda: random.random() < 0.5)
            world.start_again(name)

    world.call_soon(random, again)


def stop(world, random):
    """Send SIGSTOP. After SIGCONT, pending events arrive in any order that an event loop could produce."""
    _stop(world, random, clock_stands=False)


def freeze(world, random):
    """Pause a virtual machine, which also stops its clocks."""
    _stop(world, random, clock_stands=True)


def _stop(world, random, *, clock_stands):
    name = world.some(random)
    process = world.cluster.hosts[name].process if name else None
    if process is None or process.stopped:
        return
    process.stopped = True
    stopped_at = world.now
    world.clocks_lie |= clock_stands
    world.tell(name, "is frozen" if clock_stands else "is stopped")

    def resume():
        if process.alive and process.stopped:
            if clock_stands:
                process.host.lose_time(world.now - stopped_at)
            world.tell(name, "goes on")
            process.resume(random)

    world.call_soon(random, resume, random.choice((0.3, 1.0, 2.5, 6.0)))


def leave(world, random):
    """Send SIGTERM, so that the replica drains its requests, transfers leadership and notifies its peers."""
    if name := world.some(random):
        world.tell(name, "is told to stop")
        world.cluster.begin_to_leave(name)
        world.call_soon(random, partial(world.start_again, name), longest=5.0, least=1.2)


def cut_power(world, random):
    """Cut the power to one host. Any unsynced sector may be lost."""
    if name := world.some(random):
        world.tell(name, "its power fails")
        world.cluster.cut_power(name, chance=lambda: random.random() < 0.5)
        world.call_soon(random, partial(world.start_again, name))


def cut_all_power(world, random):
    """Cut the power to all hosts."""
    world.tell("all", "their power fails")
    world.cluster.cut_power(*world.cluster.hosts, chance=lambda: random.random() < 0.5)
    for name in world.names:
        world.call_soon(random, partial(world.start_again, name))


def forget_the_term(world, random):
    """Kill a replica and delete its Raft term and vote. This may cause delays, but must not affect safety."""
    if name := world.some(random):
        world.tell(name, "is killed, and its term is lost")
        world.clocks_lie = True
        world.kill(name)
        world.cluster.hosts[name].term_file.unlink(missing_ok=True)
        world.call_soon(random, partial(world.start_again, name))


def turn_a_clock(world, random):
    """Make one host's wall clock jump. `CLOCK_BOOTTIME` is unaffected, because it cannot be set."""
    name = random.choice(world.names)
    by = random.choice((-86_400.0 * 365, -86_400.0, -5.0, 5.0, 86_400.0))
    world.tell(name, f"its wall clock jumps by {by:.0f} s")
    world.cluster.hosts[name].wall_jump += by


def let_a_clock_drift(world, random):
    """Make one host's clocks drift by up to 2%, far more than real hardware but within the lease margin."""
    name = random.choice(world.names)
    rate = random.uniform(0.98, 1.02)
    world.tell(name, f"its clocks run at {rate:.3f}")
    world.clocks_lie = True
    world.cluster.hosts[name].turn_rate(rate)
