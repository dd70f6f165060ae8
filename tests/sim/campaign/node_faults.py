"""Faults between a node and its signers: broken or stalled connections, and short node timeouts."""

from tests.sim.cluster.nodes import READ_SECONDS


def cut_a_node_off(world, random):
    """Cut a node off from one replica, either visibly or silently until the node times out."""
    sentry = random.choice(world.cluster.sentries)
    name = random.choice(world.names)
    silent = random.random() < 0.5
    sentry.unreachable.add(name)
    world.tell(sentry.name, f"is cut off from {name}" + (", and does not know" if silent else ""))
    if sentry.connected == name and not silent:
        sentry.reconnect()

    def restore():
        world.tell(sentry.name, f"reaches {name} again")
        sentry.unreachable.discard(name)

    world.call_soon(random, restore)


def make_a_node_hasty(world, random):
    """Make a node time out well before the usual 5 s and resend its request to the next replica."""
    sentry = random.choice(world.cluster.sentries)
    sentry.patience = random.choice((0.02, 0.1, 0.5))
    world.tell(sentry.name, f"hangs up after {sentry.patience} s")

    def restore():
        sentry.patience = READ_SECONDS

    world.call_soon(random, restore)


def reconnect_a_node(world, random):
    """Break a node's connection, so that it moves to the next replica."""
    sentry = random.choice(world.cluster.sentries)
    world.tell(sentry.name, "its connection breaks")
    sentry.reconnect()


def hang_up_again_and_again(world, random):
    """Make all nodes reconnect repeatedly while guard replies are delayed and duplicated."""
    links = world.cluster.links
    ways = [way for pair in links.all_pairs() for way in links.ways(*pair)]
    links.strays.late.update(dict.fromkeys(ways, 0.2))
    links.strays.renewed.update(dict.fromkeys(ways, 0.2))
    world.tell("nodes", "hang up again and again, and what guards answer is late")
    for node in world.cluster.sentries:
        for _ in range(random.randint(2, 12)):
            world.call_soon(random, node.reconnect, 2.0)

    def restore():
        links.strays.late.clear()
        links.strays.renewed.clear()

    world.later(2.0, restore)
