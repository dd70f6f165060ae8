"""A replica process on a simulated host: the production `build_replica` wired to simulated ports.

Every event goes through `Process.run`, where the process can crash, be paused or wait for a slow disk.
"""

import asyncio
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from types import SimpleNamespace

import msgspec
from msgspec.structs import asdict

from cmkms.cluster.peers.messages import Goodbye, NodeInfo
from cmkms.cluster.peers.network import PeerNetwork
from cmkms.cluster.peers.session import Session
from cmkms.common.access import ChainAccess, NodeAccess, Reception
from cmkms.common.reports import NodeSeen
from cmkms.config.key_reference import FILE, KeyReference
from cmkms.config.model import ChainConfig, HostPort, OnOutage, Peer
from cmkms.diagnosis.status.chain import ChainStatuses
from cmkms.diagnosis.status.obstacles import ChainView
from cmkms.keys.stores.deferred_key import PROBE_SECONDS, DeferredKey
from cmkms.keys.stores.store import PROBE
from cmkms.monitoring.recent_activity import RecentActivity
from cmkms.monitoring.status import NodeStatus
from cmkms.replica.assembly import Keys, build_replica
from cmkms.replica.home.key_loading import LoadedKey
from cmkms.replica.key.queries import is_left_out, situation
from cmkms.replica.ports import Environment, Ports
from tests.sim.cluster.effects import EffectChecker
from tests.sim.cluster.hosts import FakeLivenessMarker, FakeMetrics, Host, Log
from tests.sim.cluster.judge import WatchedKey
from tests.sim.cluster.keyring import LedgerKey, SimulatedKeyHome
from tests.sim.cluster.shares import shares_of
from tests.sim.cluster.tcp import certificate_of
from tests.sim.guard.disk import Killed
from tests.support.reports import conclude
from tests.support.statuses import evaluate_chain
from tests.support.votes import CHAIN, KEY

RELEASED_SECONDS = 1.0


@dataclass(frozen=True, slots=True)
class _Loop:
    """The subset of an event loop that sessions use, with real asyncio futures."""

    process: Process

    def time(self):
        return self.process.host.clock()

    def call_later(self, delay, job, *args):
        return self.process.later(delay, lambda: job(*args))

    def call_soon(self, job, *args, **_):
        return self.process.later(0.0, lambda: job(*args))

    def create_future(self):
        return asyncio.Future(loop=self)

    def get_debug(self):
        return False


class PeerLinks(PeerNetwork):
    """The production `PeerNetwork`, with its system calls and dialing replaced by `Links`."""

    def __init__(self, process, links, setup):
        host = process.host
        peers = tuple(
            Peer(host.name, HostPort("127.0.0.1", 1), host.key.public_key.hex()) for host in links.hosts.values()
        )
        observer = _TraceJournal(host, process)
        address = HostPort("127.0.0.1", 1)
        super().__init__(
            host.name, host.key, peers, address, setup.boot, setup.handlers, observer, process.fatal, lambda: False
        )
        self._process = process
        self._simulated = links
        self.handlers = setup.handlers

    @property
    def credentials(self):
        return certificate_of(self._credentials._leaf.pem)

    def send(self, member, message):
        return self._simulated.send(self._process, member, message)

    def transmit(self, member, message):
        """Send a message that the simulated network has let through."""
        return super().send(member, message)

    def clock(self):
        return self._process.host.clock()

    def talks_to(self, member):
        return member in self._links

    def is_connected(self, member):
        return self.talks_to(member) and self._links[member].session is not None

    def _dial_forever(self, link):
        if link.dials and link.id in self._simulated.hosts:
            self._simulated.dial_later(self._process, link.id)

    def unreachable(self, member, error):
        self._unreachable(self._links[member], error)

    def say_goodbye(self):
        """Shut down with the same steps as `PeerNetwork.stop`."""
        self._stopping = True
        for link in self._links.values():
            if link.session is not None:
                link.session.end_with(Goodbye(), "this replica stops")

    def received(self, session, message):
        strays = self._simulated.strays
        if strays.renewed or strays.late:
            way = session.member, self._process.host.name
            strays.deliver(way, self._process, message, partial(super().received, session, message))
        else:
            super().received(session, message)

    def ended(self, session):
        link = self._links.get(session.member)
        counts = link is not None and link.session is session
        super().ended(session)
        if counts and not self._stopping:
            self._simulated.probe(self._process, session.member)

    def _spawn(self, job):
        job.close()


@dataclass(frozen=True, slots=True)
class _TraceJournal:
    """A stand-in for `PeerJournal` that writes connection state changes to the trace."""

    host: Host
    process: Process

    def connection(self, member, state, detail):
        if state != "unreachable":
            self.host.tell(f"link to {member} {state}" + (f": {detail}" if detail else ""))

    def bug(self, _member, error):
        """Fail the simulation, although a real process would continue."""
        self.process.fatal(error)

    def stranger(self, address, why):
        if self.process.alive:
            self.host.tell(f"stranger at {address}: {why}")


@dataclass(frozen=True, slots=True)
class _Nodes:
    """A `NodeView` that reports `process.nodes` connected nodes."""

    process: Process

    def count_served(self):
        return self.process.nodes

    def relay_round_trips(self):
        return [round_trip() for round_trip in self.process.relays]

    def seen(self, chain_id):
        return (NodeSeen(chain_id, "sentry", "served", 0),) * self.process.nodes

    def access(self, chain_id, _voted_height, *, may_probe):
        node = NodeAccess("sentry", Reception.WAITING if may_probe else Reception.SERVED)
        return ChainAccess(chain_id, (node,) * self.process.nodes)

    def node_info(self):
        return NodeInfo(nodes=self.seen(CHAIN))

    def membership_changed(self, _chain_ids):
        """Disconnect the nodes from a replica that is not a member, as `ChainNodes` does."""
        if self.process.hang_ups and all(is_left_out(key) for key in self.process.replica.keys.values()):
            for hang_up in self.process.hang_ups.values():
                self.process.later(0.0, hang_up)


class _StoredKey(DeferredKey):
    """The production `DeferredKey`, with its worker thread replaced by timers."""

    def __init__(self, process, key):
        super().__init__(key.pub_key, lambda data: (KEY if data == PROBE else key).sign(data), Log(process.host))
        self._process = process
        self._free_at = 0.0
        self._jobs = SimpleNamespace(put=self._enqueue)
        process.later(process.host.random.uniform(15, 45), self._keep_probing)

    def sign_soon(self, sign_bytes, done):
        with _running(self._process.loop):
            super().sign_soon(sign_bytes, done)

    def _keep_probing(self):
        if not self._has_signed_since_probe:
            self.sign_soon(PROBE, lambda _signature: None)
        self._has_signed_since_probe = False
        self._process.later(PROBE_SECONDS, self._keep_probing)

    def _enqueue(self, message):
        now = self._process.host.clock()
        seconds = self._process.host.store_seconds
        self._free_at = max(self._free_at, now) + seconds
        self._process.later(self._free_at - now, partial(self._deliver, message, self.sign(message), seconds))


@dataclass
class Supervisor:
    """Records a replica's requests to its host process."""

    renewed: list = field(default_factory=list)
    notes: list = field(default_factory=list)

    def save_peers(self, members):
        """Do nothing, because a simulated peer list is `Host.names`, which the test controls."""

    def key_generated(self, key_id, *, is_new):
        raise AssertionError(f"{key_id} was split before the start, and is not generated (new: {is_new})")

    def renew_guard(self, key_id, _roster):
        self.renewed.append(key_id)

    def note(self, text):
        self.notes.append(text)


class Process:
    """A replica process. Events are queued while it is paused or waiting for its disk."""

    def __init__(self, host, links, died):
        self.host = host
        self.alive = True
        self.stopped = False
        self.nodes = 0
        self.relays = []
        """For each of those nodes that is a relay, a function that returns the round-trip time to it."""
        self.hang_ups = {}
        """For each node that has connected, a function that closes its connection to this process."""
        self._busy = False
        self._died = died
        self._links = links
        self.loop = _Loop(self)
        self.measured = FakeMetrics()
        self.supervisor = Supervisor()
        self.error = None
        self._backlog = []
        host.lag = 0.0
        self.ports = self._ports()
        self.replica, self.network = self._build()
        self.effects = EffectChecker(self)
        self.certificate = self.network.credentials
        self._every(RELEASED_SECONDS, self._save_signatures)

    def health(self, **observed):
        """Evaluate the cluster, given what the nodes and the chain are supposed to show."""
        return evaluate_chain(ChainView(**asdict(situation(self.open_key)), **observed))

    def chain_status(self):
        """Return the chain's status with its verdict, from what this replica has observed itself."""
        found = ChainStatuses(self.ports.recent, self.ports.environment).find(self.open_key, None)
        replica = NodeStatus(self.host.name, "", 0.0, self.holds)
        return conclude(replica, (), [found]).chains[0]

    @property
    def open_key(self):
        return self.replica.keys[CHAIN]

    @property
    def boot(self):
        return self.network._boot

    @property
    def holds(self):
        return self.replica.leadership.leads

    # -------------------------------------------------------------------------------------------------------- lifecycle

    def run(self, job, source=None):
        """Deliver an event to the process, which may crash while handling it.

        Events from one `source` stay in order.
        """
        if not self.alive:
            return
        if self.stopped or self._busy:
            self._backlog.append((source, job))
            return
        try:
            job()
        except Killed:
            self._died(self)
            return
        if self.error is not None:
            error = self.error
            self.error = None
            raise error
        lag = self.host.lag
        self.host.lag = 0.0
        if lag and self.alive:
            self._busy = True
            self.host.events.later(lag, self._rested)

    def fatal(self, error):
        """Record an exception from a callback, which then fails the run."""
        self.error = self.error or error

    def end(self):
        self.alive = False
        self.host.lag = 0.0
        self.host.disk.kill()

    def resume(self, shuffle=None):
        """Resume after a pause, delivering queued events in order or, with `shuffle`, in any order that epoll could."""
        self.stopped = False
        if shuffle is not None:
            self._backlog = _merged_by_chance(self._backlog, shuffle)
        self._catch_up()

    def _rested(self):
        self._busy = False
        self._catch_up()

    def _catch_up(self):
        if self.stopped or self._busy:
            return
        backlog = self._backlog
        self._backlog = []
        for source, job in backlog:
            self.run(job, source)

    # ------------------------------------------------------------------------------------------------------------ peers

    def new_session(self, far, *, dialed):
        with _running(self.loop):
            return Session(self.network, far, dialed=dialed)

    def peer_links(self):
        with _running(self.loop):
            return self.network.statuses()

    # -------------------------------------------------------------------------------------------------------- internals

    def _build(self):
        host = self.host
        key = WatchedKey(host.name, host.judge)
        if host.store_seconds is not None:
            key = _StoredKey(self, key)
        key_file = KeyReference(FILE, "/simulated/priv_validator_key.json")
        chain = ChainConfig(CHAIN, (), key_file, host.files.state_file, OnOutage.HOLD, frozenset({"compactBlock"}))
        chain = msgspec.structs.replace(chain, **host.settings)
        if host.keyring.ledger is not None:
            chain = msgspec.structs.replace(chain, rpc=("the ledger",))
            key = LedgerKey(KEY.expose_secret()[:32], host.keyring.ledger)  # only a whole key can rotate to a whole key
        loaded = [LoadedKey(chain, key, host.files)]
        for chain_id in host.other_chains:
            files = msgspec.structs.replace(host.files, key_id=chain_id)
            loaded.append(LoadedKey(msgspec.structs.replace(chain, id=chain_id), KEY, files))
        never_signed = {CHAIN, *host.other_chains} if host.never_signed else set()
        keys = Keys(host.key, loaded, shares_of(host), never_signed)
        return build_replica(host.config(chain), keys, self.ports, nullcontext)

    def _ports(self):
        host = self.host
        recent = RecentActivity(host.name, [CHAIN], lambda _request: None, host.clock, host.wall)
        return Ports(
            environment=Environment(host.clock, host.wall, self.later, partial(self.later, 0.0), Log(host)),
            every=self._every,
            random=host.random,
            disk=host.disk,
            terms=host.terms,
            liveness=partial(FakeLivenessMarker, host),
            keys=SimulatedKeyHome(self),
            network=partial(PeerLinks, self, self._links),
            rpc=partial(host.rpc, self),
            nodes=(host.nodes or _Nodes)(self),
            supervisor=self.supervisor,
            metrics=self.measured,
            recent=recent,
            synced=lambda _chain_id, seconds: recent.writes.local.record(seconds),
        )

    def _save_signatures(self):
        for key in self.replica.keys.values():
            if key.saved_signature.is_outdated:
                key.saved_signature.save()

    def later(self, delay, job, /):
        """Run `job` after `delay` seconds on this host's clock."""

        def ring():
            # The timer may have been canceled while the process was paused.
            self.run(lambda: None if alarm.off else job(), "timers")

        host = self.host
        alarm = host.events.later(max(delay, 0.0) / host.rate + host.lag, ring)
        return alarm

    def _every(self, seconds, job):
        def again():
            job()
            self.later(seconds, again)

        self.later(seconds * self.host.random.random(), again)


def _merged_by_chance(backlog, random):
    """Interleave the events of different sources at random, preserving the order within each source."""
    queues = {}
    for source, job in backlog:
        queues.setdefault(id(source), []).append((source, job))
    waiting = [queue[::-1] for queue in queues.values()]
    merged = []
    while waiting:
        queue = random.choice(waiting)
        merged.append(queue.pop())
        if not queue:
            waiting.remove(queue)
    return merged


@contextmanager
def _running(loop):
    """Install `loop` as asyncio's running loop, which is where sessions look it up."""
    asyncio._set_running_loop(loop)
    try:
        yield
    finally:
        asyncio._set_running_loop(None)
