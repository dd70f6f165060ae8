"""An in-memory cluster for DKG and resharing tests, with lossy links, persistent disks and virtual time."""

import itertools
import random
from collections import defaultdict, deque
from functools import partial

from cmkms.config.home import Home
from cmkms.monitoring.logs import Log, configure_logging
from cmkms.signing.shares.group import ED25519
from cmkms.signing.shares.saved_peers import SavedPeers
from cmkms.signing.shares.shamir import interpolate
from cmkms.signing.shares.sharing import Sharing, SharingPorts
from cmkms.signing.shares.store import KeyMarker, ShareStore, read_key_marker, write_key_marker

CHAIN = "testnet-1"
BEAT = 0.1
START = 1_800_000_000


class SharingCluster:
    """Replicas that run only `Sharing`. All randomness comes from `seed`."""

    chain = CHAIN

    def __init__(self, folder, ids, *, renew=0.0, seed=0):
        configure_logging("none", "json")
        self.random = random.Random(seed)
        self.homes = {name: Home(folder / name) for name in ids}
        """Each replica's home, by replica ID."""
        self.members = tuple(ids)
        self.renew = renew
        self.now = 0.0
        self.guards = ()
        self.lists = {}
        """Per-replica peer lists, which default to all members."""
        self.identities = {}
        """Overrides for the identity key that a replica connects with."""
        self.typed = {}
        """Overrides for the identity key that starting replicas have for a peer in their lists."""
        self.live = {}
        self.keys_learnt = defaultdict(list)
        self.self_activated = set()
        """The replicas that would have activated the key without an operator."""
        self.dealings = defaultdict(list)
        """Each replica's reports of the sessions in which it was a dealer."""
        self.wires = {}
        self.cut = set()
        for home in self.homes.values():
            for path in (home.path, home.data_dir, home.priv_dir):
                path.mkdir()
            write_key_marker(home, self.chain, KeyMarker())

    def start(self, *ids):
        for name in ids or self.members:
            home = self.homes[name]
            store = ShareStore(home, self.chain, read_key_marker(home, self.chain) or KeyMarker())
            ports = SharingPorts(
                send=lambda to, data, name=name: self._send(name, to, data),
                clock=lambda: self.now,
                wall=lambda: START + self.now,
                random=self.random.randbytes,
                log=Log(),
                save_peers=lambda _members: None,
                on_key=partial(self._on_key, name),
                on_dealt=self.dealings[name].append,
            )
            self.live[name] = self._open(name, store, ports)
            for other in self.live:
                self._link(name, other)

    def up(self):
        """Start all members and wait until they have generated a key."""
        self.start()
        self.until(self.settled)
        return self

    def kill(self, one):
        if self.live.pop(one, None) is not None:
            for other in self.members:
                self._unlink(one, other)

    def write_list(self, replicas, members):
        """Restart these replicas with `members` as their peer list."""
        for name in replicas:
            self.kill(name)
            self.lists[name] = tuple(members)
            self.start(name)
        self.run(0.2)

    def type_key(self, key, *replicas):
        """Configure the public key on hosts that join later, before their first start."""
        for name in replicas:
            write_key_marker(self.homes[name], self.chain, KeyMarker(key))

    def have_sign_together(self, threshold, seconds=60.0):
        """Run `cmkms shares threshold` on every replica, followed by `delete-old` if needed."""
        for sharing in self.live.values():
            sharing.set_threshold(threshold, "a test says so")
        self.until(lambda: all(sharing.current.threshold == threshold for sharing in self.live.values()), seconds)
        self.run(10)
        for sharing in self.live.values():
            if sharing.status().keeps_old:
                sharing.delete_old()
        self.until(self.settled, seconds)

    def deal_to_list(self, staying, seconds):
        """Reshare for a membership change. As in a real one, every member that stays may start the session."""
        self.until(lambda: not [name for name in staying if self.live[name].deal_to_list()], seconds)

    def part(self, one, other):
        self.cut.add(frozenset((one, other)))
        self._unlink(one, other)

    def heal(self):
        cut = self.cut
        self.cut = set()
        for one, other in sorted(map(sorted, cut)):
            self._link(one, other)
        self.start(*(name for name in self.members if name not in self.live))

    def run(self, seconds, each=lambda: None):
        """Advance time, delivering messages in a random order across links."""
        for _ in range(round(seconds / BEAT)):
            self.now += BEAT
            for sharing in list(self.live.values()):
                sharing.run_periodic(self.guards)
            while ready := [link for link, wire in self.wires.items() if wire]:
                sender, to = self.random.choice(ready)
                self.live[to].received(sender, self.wires[sender, to].popleft())
                each()

    def until(self, done, seconds=60.0):
        while not done():
            assert self.now < 10_000, {name: sharing.waiting_for for name, sharing in self.live.items()}
            self.run(BEAT)
            seconds -= BEAT
            assert seconds > 0, {name: sharing.waiting_for for name, sharing in self.live.items()}

    # ------------------------------------------------------------------------------------------------------- inspection

    def settled(self, *members):
        """Return True if exactly these replicas hold shares, all from the same single epoch."""
        epochs = {name: sharing._store.epochs for name, sharing in self.live.items()}
        ids = {name: [epoch.id for epoch in held] for name, held in epochs.items()}
        having = [name for name, held in ids.items() if held]
        currents = [self.live[name].current for name in having]
        return (
            sorted(having) == sorted(members or self.members)
            and all(len(held) == 1 for held in ids.values() if held)
            and None not in currents
            and len({current.id for current in currents}) == 1
        )

    def stored(self, name):
        return ShareStore(self.homes[name], self.chain, KeyMarker()).epochs

    def on_disks(self):
        """Return the shares stored on all hosts, by epoch and replica."""
        found = {}
        for name in self.homes:
            for epoch in self.stored(name):
                found.setdefault(epoch.id, {})[name] = epoch
        return found

    def recoverable(self):
        """Return the public keys whose private key can still be reconstructed from the stored shares."""
        keys = set()
        for epochs in self.on_disks().values():
            some = next(iter(epochs.values()))
            for chosen in itertools.islice(itertools.combinations(epochs.values(), some.threshold), 3):
                secret = interpolate(ED25519, {epoch.index: epoch.secret_share for epoch in chosen})
                assert ED25519.base(secret) == some.group_key
                keys.add(some.group_key)
        return keys

    # -------------------------------------------------------------------------------------------------------- internals

    def _open(self, name, store, ports):
        listed = {other: self.typed.get(other, other.encode()) for other in self.lists.get(name, self.members)}
        return Sharing(self.chain, SavedPeers(name, listed, store), store, ports, self.renew)

    def _on_key(self, name, is_new):
        self.keys_learnt[name].append(self.live[name].key)
        if is_new:
            self.self_activated.add(name)

    def _send(self, name, to, data):
        if (name, to) in self.wires:
            self.wires[name, to].append(data)

    def _link(self, one, other):
        if one != other and {one, other} <= {*self.live} and frozenset((one, other)) not in self.cut:
            self.wires |= {(one, other): deque(), (other, one): deque()}
            self.live[one].peer_up(other, self.identities.get(other, other.encode()))
            self.live[other].peer_up(one, self.identities.get(one, one.encode()))

    def _unlink(self, one, other):
        if self.wires.pop((one, other), None) is not None:
            del self.wires[other, one]
            for here, there in ((one, other), (other, one)):
                if here in self.live:
                    self.live[here].peer_down(there)
