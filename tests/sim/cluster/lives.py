"""One process of a replica on a simulated machine: the real code, driven as by
`cmkms/replica/daemon/replica_runner.py`.

Every event passes `Process.run`, where the process can die, be stopped, or wait for a slow disk.
"""

from __future__ import annotations

import asyncio
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

import msgspec

from cmkms.cluster.peers.messages import Goodbye, HelloMember, NodeInfo, Shares
from cmkms.cluster.peers.network import PeerNetwork
from cmkms.cluster.peers.session import Session
from cmkms.cluster.timing import Timing
from cmkms.common.reports import NodeSeen
from cmkms.config.model import ChainConfig, HostPort, OnOutage, Peer
from cmkms.core.errors import DiskError
from cmkms.core.guard.expected_guard import ExpectedGuardError, GuardRefusedError, read_expected_guard
from cmkms.core.guard.guard import GuardClocks
from cmkms.core.guard.status import GuardPhase
from cmkms.core.membership.signed_statements import signs
from cmkms.keys.guard_files import load_released, store_released
from cmkms.replica.chain_state import OpenedChain
from cmkms.replica.home import guard_opening
from cmkms.replica.home.guard_opening import open_guard, refused_guard
from cmkms.replica.ports import Environment, ReplicaInfo
from cmkms.replica.replica import HEARTBEAT_SECONDS, Replica
from tests.sim.cluster.effects import Watched
from tests.sim.cluster.hosts import Host, Log, Measured, Note
from tests.sim.cluster.judge import WatchedKey
from tests.sim.cluster.keyring import LedgerKey, SimulatedKeyHome
from tests.sim.cluster.shares import sharing_of
from tests.sim.cluster.tcp import certificate_of
from tests.sim.guard.disk import Killed
from tests.unit.signing.messages import CHAIN, KEY

TTL_SECONDS = 0.4
RELEASED_SECONDS = 1.0
NONCES = "random_bytes"
"""The function with which `cmkms/replica/membership/activation_rules.py` makes nonces of guard files."""


@dataclass(frozen=True, slots=True)
class _Loop:
    """The part of an event loop that sessions use. Futures are those of asyncio."""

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
    """The real connections, except for system calls: `Links` dials instead."""

    def __init__(self, process, links):
        host = process.host
        peers = tuple(
            Peer(host.name, HostPort("127.0.0.1", 1), host.key.public_key.hex()) for host in links.hosts.values()
        )
        observer = _Told(host, process)
        super().__init__(
            host.name, host.key, peers, HostPort("127.0.0.1", 1), process.boot, process.replica, observer, process.fatal
        )
        self._process = process
        self._simulated = links

    @property
    def credentials(self):
        return certificate_of(self._credentials._leaf.pem)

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
        """The same steps as `PeerNetwork.stop`."""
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
class _Told:
    """Replaces `PeerJournal`: the states of connections are part of the story."""

    host: Host
    process: Process

    def connection(self, member, state, detail):
        if state != "unreachable":
            self.host.tell(f"link to {member} {state}" + (f": {detail}" if detail else ""))

    def bug(self, _member, error):
        """The real process would continue. A simulation ends here."""
        self.process.fatal(error)

    def stranger(self, address, why):
        if self.process.alive:
            self.host.tell(f"stranger at {address}: {why}")


class Process:
    """One process of a replica. While it is stopped, or its disk is slow, events wait."""

    def __init__(self, host, links, died):
        self.host = host
        self.alive = True
        self.stopped = False
        self.nodes = 0
        self._busy = False
        self._died = died
        self._send = links.send
        self.loop = _Loop(self)
        self.measured = Measured()
        self.error = None
        self._backlog = []
        self._stored = None
        self.boot = host.random.randbytes(16)
        host.lag = 0.0
        self.replica = self._open()
        self.effects = Watched(self)
        self.network = PeerLinks(self, links)
        self.certificate = self.network.credentials
        self.chain.guard.on_disabled = lambda _reason, _disk_failed: self.replica.guard_disabled()
        self._every(Timing.of(TTL_SECONDS).tick, self.replica.tick)
        self._every(HEARTBEAT_SECONDS, self.replica.run_periodic)
        self._every(RELEASED_SECONDS, self._store_released)

    @property
    def chain(self):
        return self.replica.chains[CHAIN]

    @property
    def holds(self):
        return self.replica.leadership.leads

    # ----------------------------------------------------------------------------------------------- what befalls it

    def run(self, job, source=None):
        """Pass an event to this process, which may die of it. Events of one `source` stay in order."""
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
            error, self.error = self.error, None
            raise error
        lag, self.host.lag = self.host.lag, 0.0
        if lag and self.alive:
            self._busy = True
            self.host.events.later(lag, self._rested)

    def fatal(self, error):
        """A bug was found in a callback, and ends the run."""
        self.error = self.error or error

    def end(self):
        self.alive = False
        self.host.lag = 0.0
        self.host.disk.kill()

    def resume(self, shuffle=None):
        """Continue after a stop. Waiting events arrive in their order, or in any order that epoll may produce."""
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
        backlog, self._backlog = self._backlog, []
        for source, job in backlog:
            self.run(job, source)

    # ---------------------------------------------------------------------------------------------------------- peers

    def new_session(self, far, *, dialled):
        with _running(self.loop):
            return Session(self.network, far, dialled=dialled)

    # -------------------------------------------------------------------------------------------------------- inside

    def _open(self):
        host = self.host
        guard = self._open_guard()
        guard.load_liveness(partial(Note, host))
        released, record = load_released(host.files), guard.record
        if released is not None and record is not None and released.hrs < record.hrs:
            released = None
        self._stored = released
        marker = read_expected_guard(host.files.home.activation_marker(CHAIN))
        key = WatchedKey(host.name, host.judge)
        config = ChainConfig(CHAIN, (), None, host.files.state_file, OnOutage.HOLD, frozenset({"compactBlock"}))
        if host.keyring.ledger is not None:
            config = msgspec.structs.replace(config, rpc=("the ledger",))
            key = LedgerKey(KEY.expose_secret()[:32], host.keyring.ledger)  # Only a whole key has a whole successor.
        place = OpenedChain(
            config,
            key,
            host.files,
            guard=guard,
            disk=host.disk,
            released=released,
            marker=marker,
            never_signed=host.never_signed,
        )
        members = tuple(HelloMember(name, "") for name in host.names)
        who = ReplicaInfo(host.name, host.identity, members, TTL_SECONDS, self.boot, "simulated")
        ports = Environment(
            send=lambda member, message: self._send(self, member, message),
            call_soon=lambda job: self.later(0.0, job),
            timer=self.later,
            clock=host.clock,
            wall=host.wall,
            terms=host.terms,
            random=host.random,
            log=Log(host),
            observer=self.measured,
            nodes=lambda: self.nodes,
            seen=self._seen,
            contacts=lambda: self.network.contacts,
            node_info=lambda: NodeInfo(nodes=self._seen(CHAIN)),
            signing=lambda identities: self.later(0.0, lambda: self.network.set_signers(identities)),
        )
        sharings = sharing_of(host, Log(host), lambda member, data: self._send(self, member, Shares(CHAIN, data)))
        return Replica(
            who, ports, signs(host.key.seed), SimulatedKeyHome(self, partial(Note, host)), (place,), sharings
        )

    def _seen(self, chain_id):
        return (NodeSeen(chain_id, "sentry", "served", 0),) * self.nodes

    def _open_guard(self):
        """As in `cmkms/replica/daemon/opening.py`: a refused guard does not prevent the start if others can
        sign.
        """
        host = self.host
        clocks = GuardClocks(wall=host.wall, monotonic=host.clock)
        try:
            with _seeded_nonces(host.random):
                return open_guard(host.files, host.disk, clocks=clocks, tell=host.tell)
        except (GuardRefusedError, ExpectedGuardError) as error:
            host.tell(f"the guard is refused: {error}")
            return refused_guard(host.files, host.disk, str(error))

    def later(self, delay, job, /):
        """Run `job` after so many seconds of this machine's clock."""

        def ring():
            # If it was cancelled while the process was stopped, it does not run.
            self.run(lambda: None if alarm.off else job(), "timers")

        host = self.host
        alarm = host.events.later(max(delay, 0.0) / host.rate + host.lag, ring)
        return alarm

    def _every(self, seconds, job):
        def again():
            job()
            self.later(seconds, again)

        self.later(seconds * self.host.random.random(), again)

    def _store_released(self):
        released = self.chain.signatures.last
        if released is not None and released is not self._stored and self.chain.phase is not GuardPhase.UNBOUND:
            self._stored = released
            try:
                store_released(self.host.files, self.host.disk, released)
            except DiskError as error:
                self.host.tell(f"warns: {error}")


def _merged_by_chance(backlog, random):
    """Mix the events of different sources in any order, and keep the order of each source."""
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
    """Sessions request the running loop from asyncio."""
    asyncio._set_running_loop(loop)
    try:
        yield
    finally:
        asyncio._set_running_loop(None)


@contextmanager
def _seeded_nonces(random):
    """A guard's nonce comes from the seed, so that a run repeats exactly."""
    real = vars(guard_opening)[NONCES]
    setattr(guard_opening, NONCES, random.randbytes)
    try:
        yield
    finally:
        setattr(guard_opening, NONCES, real)
