"""A seeded simulation of a full cluster with one malicious member, while the others crash, pause and are partitioned.

`tests/sim/cluster/judge.py` checks every signature and response. With key shares, the attacker is assumed to contribute
its share to any message. If the threshold is meant to tolerate one compromised host, a double-sign is therefore
reported as soon as anyone could assemble it.
"""

from random import Random

from cmkms.replica.key.queries import waiting_for
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.operators import try_to_change
from tests.sim.siege.attacker import FAR, Attacker
from tests.support.votes import prevote

SIZES = ((3, 0), (5, 0), (3, 2), (3, 2), (3, 3), (5, 4), (5, 4))
"""(replicas, threshold). A threshold of 0 means that each replica has the whole key."""
SIEGE_SECONDS = 8.0
OUTSIDE_SECONDS = 2.0
"""How long it attacks after its removal, during which the old shares have not been deleted yet."""
HEALING_SECONDS = 20.0
TRIES = 12
"""How many times the operators request its removal, since its own changes may interfere."""


def live(random, folder, sizes=SIZES):
    """Run the simulation and return its counts, raising an exception if an invariant is violated."""
    size, threshold = random.choice(sizes)
    cluster = Cluster(folder, size, seed=random.getrandbits(30), sentries=2, threshold=threshold).up()
    liar = random.choice([*cluster.hosts])
    honest = [name for name in cluster.hosts if name != liar]
    cluster.judge.liar = liar
    for host in cluster.hosts.values():
        host.besieged = True
    key = cluster.process(liar).open_key.consensus_key.pub_key
    for sentry in cluster.sentries:
        sentry.pace = 0.05
        sentry.begin()
    mouth = Attacker(cluster, liar, Random(random.random()))
    mouth.begin()
    until = cluster.events.now + SIEGE_SECONDS
    while cluster.events.now < until:
        _disturb(cluster, honest, random)
    if threshold < size:
        # With n of n, any host can withhold its share, so it cannot simply be removed.
        _remove(cluster, honest, unplugged=random.random() < 0.5)
        if threshold:
            _besiege_from_outside(cluster, honest)
    mouth.open = False
    assert not threshold or not mouth.seen.has(key), "it has the key"
    for sentry in cluster.sentries:
        sentry.busy = False
    cluster.kill(liar)
    if threshold < size:
        _sign_on(cluster, honest)
        cluster.kill(*honest)
        cluster.start(*honest)
        _sign_on(cluster, honest)
    return {
        "simulated": cluster.events.now,
        "places signed": cluster.judge.places,
        "things said": mouth.said,
        "shares that it was given": mouth.seen.made,
        "changes of the guards": cluster.process(honest[0]).open_key.roster.id.number - 1,
    }


def _disturb(cluster, honest, random):
    """Briefly kill, pause or partition one of the honest replicas."""
    cluster.run(random.uniform(0.1, 1.5))
    one, other = random.sample(honest, 2)
    match random.randrange(4):
        case 0:
            cluster.kill(one)
            cluster.run(random.uniform(0.1, 1.0))
            cluster.start(one)
        case 1:
            undo = cluster.links.block_for_now(cluster.links.ways(one, other))
            cluster.run(random.uniform(0.1, 2.0))
            undo()
        case 2:
            cluster.stop(one)
            cluster.run(random.uniform(0.1, 1.0))
            cluster.resume(one)
        case _:
            pass


def _remove(cluster, honest, *, unplugged):
    """Have the operators remove the attacker, either while it is connected or after isolating it."""
    if unplugged:
        cluster.isolate(next(name for name in cluster.hosts if name not in honest))
    for _ in range(TRIES):
        for name in honest:
            try_to_change(cluster, name, *honest)
        cluster.run(1.5)
        if [member.id for member in cluster.process(honest[0]).open_key.roster.members] == honest:
            return
    raise AssertionError("nobody could remove it")


def _besiege_from_outside(cluster, honest):
    """Reconnect the removed attacker. Any signature shares that it obtains must be useless with its old key share."""
    cluster.links.unblock(cluster.links.around(cluster.judge.liar))
    cluster.run(1.0, until=lambda: len({cluster.process(name).open_key.roster.id for name in honest}) == 1)
    cluster.judge.liar_is_out = True
    cluster.run(OUTSIDE_SECONDS)


def _sign_on(cluster, honest):
    if not cluster.run(HEALING_SECONDS, until=lambda: not any(sentry.waits for sentry in cluster.sentries)):
        for sentry in cluster.sentries:
            sentry.give_up()
    height = 10 + max(host.watermark[0].height for host in cluster.hosts.values())
    assert height < FAR.height, "a guard was sealed where no chain comes"
    for number in range(2):
        asked = cluster.sentries[number].ask(prevote(height + number))
        cluster.run(HEALING_SECONDS, until=lambda asked=asked: asked.answer is not None)
        assert asked.signed, (
            f"the others do not sign without it: {waiting_for(cluster.process(cluster.leader or honest[0]).open_key)}"
        )
