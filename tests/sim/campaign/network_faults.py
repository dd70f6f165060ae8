"""Network faults between replicas: partitions, flapping, latency, duplicate messages and lost connections."""

from functools import partial

from tests.sim.campaign.world import shown


def cut_one_way(world, random):
    """Cut one link in one direction."""
    one, other = random.sample(world.names, 2)
    world.cut(random, [(one, other)])


def cut_a_link(world, random):
    """Cut one link in both directions."""
    one, other = random.sample(world.names, 2)
    world.cut(random, [(one, other), (other, one)])


def isolate(world, random):
    """Partition one replica from all the others."""
    if name := world.some(random):
        world.cut(random, world.cluster.links.around(name))


def deafen(world, random):
    """Drop all of one replica's inbound traffic, or all of its outbound traffic."""
    hears = random.random() < 0.5
    if name := world.some(random):
        world.cut(random, [way for way in world.cluster.links.around(name) if way[hears] == name])


def cut_in_halves(world, random):
    """Partition the cluster into two groups."""
    names = random.sample(world.names, len(world.names))
    size = random.randint(1, len(names) - 1)
    one = names[:size]
    other = names[size:]
    world.cut(random, [way for a in one for b in other for way in ((a, b), (b, a))], longest=6.0)


def swizzle(world, random):
    """Cut the links one by one and restore them in a different order."""
    pairs = [[(one, other), (other, one)] for one, other in world.cluster.links.all_pairs()]
    cut = random.sample(pairs, len(pairs))
    restored = random.sample(pairs, len(pairs))
    at = 0.0
    for ways in cut:
        at += random.uniform(0.05, 0.4)
        until = at + sum(random.uniform(0.05, 0.4) for _ in range(len(pairs) + restored.index(ways)))
        world.later(at, partial(_cut_for, world, ways, until - at))


def flap(world, random):
    """Repeatedly cut and restore one link, or all links of one replica."""
    one, other = random.sample(world.names, 2)
    around = random.random() < 0.3
    ways = world.cluster.links.around(one) if around else [(one, other), (other, one)]
    at = 0.0
    for _ in range(random.randint(3, 8)):
        pause = random.uniform(0.1, 0.8)
        lasts = random.uniform(0.1, 0.9)
        world.later(at + pause, partial(_cut_for, world, ways, lasts))
        at += pause + lasts


def slow_links(world, random):
    """Add latency to some links, ranging from an intercity delay to more than the session timeout."""
    most = random.choice((0.03, 0.15, 0.6, 2.0))
    name = random.choice(world.names)
    ways = [way for way in world.cluster.links.around(name) if random.random() < 0.7]
    for way in ways:
        world.cluster.links.slow[way] = (random.uniform(0.0, most), most)
    if ways:
        world.tell("network", f"slows down by up to {most} s: {shown(ways)}")

    def restore():
        world.tell("network", "speeds up again: " + shown(ways))
        for way in ways:
            world.cluster.links.slow.pop(way, None)

    # Sometimes outlast every timeout, so that waiting does not help.
    world.call_soon(random, restore, random.choice((4.0, 15.0)))


def fade(world, random):
    """Delay replies to the leader within its lease, then cut its outbound links so that the others elect a new one."""
    if not (name := world.cluster.leader):
        return
    links = world.cluster.links
    late = random.uniform(0.2, 0.35)
    to_it = [way for way in links.around(name) if way[1] == name]
    links.slow.update(dict.fromkeys(to_it, (late, late)))
    world.tell("network", f"what {name} hears comes {late:.2f} s late")

    def restore():
        for way in to_it:
            links.slow.pop(way, None)

    world.later(random.uniform(0.5, 0.7), partial(_cut_for, world, [way[::-1] for way in to_it], 1.5))
    world.later(2.2, restore)


def repeat_messages(world, random):
    """Duplicate guard requests and replies, immediately or much later."""
    _let_stray(world, random, world.cluster.links.strays.renewed, random.choice((0.001, 0.05, 3.0)), "come twice")


def reorder_messages(world, random):
    """Delay individual guard requests and replies so that others overtake them."""
    _let_stray(world, random, world.cluster.links.strays.late, random.choice((0.003, 0.03, 0.3)), "pass each other")


def _let_stray(world, random, strays, most, what):
    name = random.choice(world.names)
    ways = [way for way in world.cluster.links.around(name) if random.random() < 0.7]
    strays.update(dict.fromkeys(ways, most))
    if ways:
        world.tell("network", f"guards' questions and answers {what} within {most} s: {shown(ways)}")

    def restore():
        for way in ways:
            strays.pop(way, None)

    world.call_soon(random, restore, 4.0)


def lose_connections(world, random):
    """Break a few connections at random times, losing the messages in flight."""
    for _ in range(random.randint(1, 4)):
        pair = frozenset(random.sample(world.names, 2))
        world.call_soon(random, partial(_lose, world, pair), 1.0)


def _lose(world, pair):
    world.tell("network", "loses the connection " + " -- ".join(sorted(pair)))
    world.disturbed[pair] = world.now
    world.cluster.links.end(pair)


def _cut_for(world, ways, seconds):
    world.tell("network", f"cuts {shown(ways)} for {seconds:.2f} s")
    world.later(seconds, world.cluster.links.block_for_now(ways))
