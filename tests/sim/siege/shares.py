"""A seeded simulation of key shares that are stolen and renewed while one replica attacks.

It checks that everything the attacker has seen is not enough to reconstruct the key, and that the other replicas can
still sign. No message may crash an honest replica.
"""

from tests.sim.sharing.hostile import AttackerKnowledge, CompromisedCluster, siege

SIZES = ((3, 2), (3, 2), (3, 3), (5, 3), (5, 4), (5, 4))
"""(replicas, threshold)."""
RENEW_SECONDS = 30
SIEGE_SECONDS = 60
TURNS = 3
BIRTHS = 0.3
"""The fraction of runs in which the attacker is already present during DKG."""
HEALED_SECONDS = 700
"""Twice a replica's maximum backoff after failed sessions."""


class _Robbed(CompromisedCluster):
    """A cluster whose disks the attacker can copy."""

    def __init__(self, folder, ids, **options):
        super().__init__(folder, ids, **options)
        self.robbed = 0

    def rob(self, name):
        """Copy a host's disk, unless that would give the attacker a threshold of shares."""
        epochs = self.stored(name)
        if all(len({*self.seen.shares.get(epoch.id, ()), epoch.index}) < epoch.threshold for epoch in epochs):
            self.robbed += 1
            for epoch in epochs:
                self.seen.shares.setdefault(epoch.id, {})[epoch.index] = epoch.secret_share


def live(random, folder):
    """Run the simulation and return its counts, raising an exception if an invariant is violated."""
    if random.random() < BIRTHS:
        return be_born(folder, random)
    size, threshold = random.choice(SIZES)
    chains = [
        _begun(folder / name, name, size, threshold, random) for name in ("one-1", "two-1")[: random.choice((1, 1, 2))]
    ]
    liar = random.choice(chains[0][0].members)
    for cluster, _ in chains:
        cluster.turn(liar)
        # Let it replay one key's messages against the other key.
        cluster.seen.told = chains[0][0].seen.told
    for _ in range(TURNS):
        for cluster, key in chains:
            siege(cluster, key, SIEGE_SECONDS)
            cluster.rob(random.choice([name for name in cluster.members if name != liar]))
            assert not cluster.seen.has(key), "it has the key with what it stole"
    for cluster, key in chains if threshold < size else ():
        # With n of n, it could withhold its share from the resharing that replaces it.
        assert cluster.is_recoverable(key), "the recovery key gives nothing back"
        _replace(cluster, key, liar, threshold)
    clusters = [cluster for cluster, _ in chains]
    return {
        "simulated": sum(cluster.now for cluster in clusters),
        "shares that it was given": sum(cluster.seen.made for cluster in clusters),
        "disks that it copied": sum(cluster.robbed for cluster in clusters),
        "keys": len(clusters),
    }


def be_born(folder, random):
    """Run DKG among three hosts, one of which is malicious and has a second identity."""
    cluster = _Robbed(folder, "abcz", renew=RENEW_SECONDS, seed=random.random())
    cluster.lists = dict.fromkeys("abc", "abc")
    cluster.liar = "c"
    cluster.other_name = "z"
    cluster.seen = AttackerKnowledge()
    cluster.seen.invent("cz")
    cluster.start(*random.sample("abcz", 4))
    keys = set()
    for _ in range(SIEGE_SECONDS):
        cluster.run(1)
        keys |= {cluster.live[name].key for name in "ab"} - {b""}
        assert not any(map(cluster.seen.has, keys)), "it has the key that it was there for"
        if random.random() < 0.05:
            name = random.choice("ab")
            cluster.kill(name)
            cluster.run(random.choice((0.1, 5)))
            cluster.start(name)
    assert len(keys) < 2, "each has another key"
    cluster.kill("c")
    cluster.kill("z")
    cluster.liar = ""
    cluster.members = tuple("abc")
    cluster.type_key(next(iter(keys), b""), "c")
    cluster.start("c")
    cluster.until(cluster.settled, HEALED_SECONDS)
    assert cluster.recoverable() == keys or not keys
    return {"simulated": cluster.now, "shares that it was given": cluster.seen.made, "births": 1}


def _begun(folder, name, size, threshold, random):
    """Return a cluster and its key."""
    folder.mkdir()
    members = "abcde"[:size]
    cluster = _Robbed(folder, f"{members}x", renew=RENEW_SECONDS, seed=random.random())
    cluster.chain = name
    cluster.members = tuple(members)
    cluster.guards = tuple(members)
    cluster.start()
    cluster.until(cluster.settled)
    (key,) = cluster.recoverable()
    cluster.type_key(key, "x")
    if threshold != cluster.live["a"].peer_list.threshold_for(size):
        cluster.have_sign_together(threshold, HEALED_SECONDS)
    cluster.until(lambda: cluster.settled() and cluster.live["a"].current.threshold == threshold, HEALED_SECONDS)
    return cluster, key


def _replace(cluster, key, liar, threshold):
    """Have the operators replace the attacker with a new host."""
    wanted = tuple(sorted({*cluster.members, "x"} - {liar}))
    cluster.members = tuple(sorted({*cluster.members, "x"}))
    cluster.write_list(wanted, wanted)
    if threshold != cluster.live["x"].peer_list.threshold_for(len(wanted)):
        # The threshold must be set on every replica, including the new one.
        cluster.live["x"].run_periodic(wanted)
        cluster.live["x"].set_threshold(threshold, "a test says so")
    cluster.deal_to_list([name for name in wanted if name != "x"], HEALED_SECONDS)
    cluster.run(3)
    cluster.guards = wanted
    cluster.until(lambda: cluster.settled(*wanted), HEALED_SECONDS)
    assert cluster.recoverable() == {key}, "another key than before"
    assert not cluster.seen.has(key), "it has the key after it was replaced"
    number = cluster.live[wanted[0]].current.number
    cluster.until(lambda: cluster.live[wanted[0]].current.number > number, 3 * RENEW_SECONDS)
