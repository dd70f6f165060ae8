"""Harness for one of three replicas in isolation. The test records what it sends and fakes what it receives."""

import hashlib
import random
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from types import SimpleNamespace

from cmkms.cluster.peers.messages import PROTOCOL_VERSIONS, Hello, HelloMember, Status
from cmkms.config.home import Home
from cmkms.config.model import HostPort, LogFormat, LogLevel, NodeConfig, Peer
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.liveness_marker import LivenessMarker
from cmkms.daemon.key_loader import KeyLoader
from cmkms.daemon.node_connections import NodeConnections
from cmkms.daemon.rpc_polling import PolledNodes
from cmkms.daemon.startup import load_keys
from cmkms.keys.identity import Identity
from cmkms.monitoring.history import History
from cmkms.monitoring.recent_activity import RecentActivity
from cmkms.replica.assembly import Keys, build_replica
from cmkms.replica.periodic import PeriodicWork
from cmkms.replica.ports import Environment, Ports
from tests.sim.cluster.hosts import FakeMetrics
from tests.unit.cluster.isolated_member import MemoryTermStore
from tests.unit.signing.fakes import ManualClock

IDS = ("node-0", "node-1", "node-2")
TTL_SECONDS = 0.4
MEMBERS = tuple(HelloMember(name, "") for name in IDS)


class Log(list):
    """The events that the replica logs."""

    def _append(self, event, **_):
        self.append(event)

    debug = info = warning = error = critical = _append


def config_of(home, *chains):
    return NodeConfig(
        home=home,
        id=IDS[0],
        raft_addr=HostPort("127.0.0.1", 0),
        http_addr=HostPort("127.0.0.1", 0),
        default_ttl_seconds=TTL_SECONDS,
        peers=tuple(Peer(name, HostPort("127.0.0.1", 9_000 + at)) for at, name in enumerate(IDS)),
        chains=chains,
        log_level=LogLevel.INFO,
        log_format=LogFormat.PLAIN,
        allow_unsafe_disk=True,
    )


class IsolatedReplica:
    """node-0, with the keys from `config` or with none."""

    def __init__(self, config=None, liveness=LivenessMarker):
        self.clock = clock = ManualClock()
        self.sent = []
        self.log = Log()
        if config is None:
            config = config_of(Home(Path("/nowhere")))
            keys = Keys(Identity.from_seed(bytes(32)), loaded=(), shares={}, never_signed=())
        else:
            keys, _ = load_keys(config, KeyLoader(self.log), {})
        self.ports = ports = Ports(
            environment=Environment(
                lambda: clock.now, lambda: clock.now, clock.later, partial(clock.later, 0.0), self.log
            ),
            every=lambda _seconds, _job: None,
            random=random.Random(1),
            disk=Disk(),
            terms=MemoryTermStore(),
            liveness=liveness,
            keys=SimpleNamespace(stored={}),
            network=self._network,
            rpc=lambda key: PolledNodes(key, (), lambda: clock.now),
            nodes=NodeConnections(config, History(config.home.history_file), checks=None),
            supervisor=SimpleNamespace(save_peers=None, note=None),
            metrics=FakeMetrics(),
            recent=RecentActivity(config.id, config.chain_ids, lambda _request: None),
            synced=lambda _chain_id, _seconds: None,
        )
        self.replica, _ = build_replica(config, keys, ports, nullcontext)
        self.periodic = PeriodicWork(self.replica, ports)

    def _network(self, setup):
        self.handlers = setup.handlers
        return SimpleNamespace(send=self._send, set_signers=lambda _identities: None)

    def _send(self, member, message):
        self.sent.append((self.clock.now, member, message))
        return True

    def meet(self, member):
        """Simulate the start of a session with another replica."""
        hello = Hello(*PROTOCOL_VERSIONS, "tested", member, member.encode().ljust(16), 400, MEMBERS, ())
        self.handlers.peer_up(member, hashlib.sha256(member.encode()).digest(), hello)

    def report_leader(self, leader, *, by, able=()):
        """Deliver a heartbeat that names the leader."""
        self.handlers.received(by, Status(term=3, leader=leader, hears=IDS, nodes=0, able=able, guards=()))

    def of_kind(self, kind):
        return [(at, to, message) for at, to, message in self.sent if isinstance(message, kind)]
