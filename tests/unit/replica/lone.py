"""One replica of three. The test records what it sends, and makes up what it receives."""

from __future__ import annotations

import hashlib
import random
from types import SimpleNamespace

from cmkms.cluster.peers.messages import Hello, HelloMember, Status
from cmkms.core.membership.signed_statements import signs
from cmkms.replica.ports import Environment, ReplicaInfo
from cmkms.replica.replica import PROTOCOL_VERSION, Replica
from tests.sim.cluster.hosts import Measured
from tests.unit.cluster.alone import MemoryTermStore
from tests.unit.signing.delayed_quorum import StillClock

IDS = ("node-0", "node-1", "node-2")
TTL_SECONDS = 0.4
MEMBERS = tuple(HelloMember(name, "") for name in IDS)


class Log(list):
    """The events that the replica logs."""

    def _append(self, event, **_):
        self.append(event)

    debug = info = warning = error = critical = _append


class Lone:
    """node-0."""

    def __init__(self, *opened, identity=b"i" * 32):
        self.clock = StillClock()
        self.sent = []
        self.log = Log()
        who = ReplicaInfo(IDS[0], identity, MEMBERS, TTL_SECONDS, b"b" * 16, "tested")
        ports = Environment(
            send=self._send,
            call_soon=lambda job: self.clock.later(0.0, job),
            timer=self.clock.later,
            clock=lambda: self.clock.now,
            wall=lambda: self.clock.now,
            terms=MemoryTermStore(),
            random=random.Random(1),
            log=self.log,
            observer=Measured(),
            nodes=lambda: 0,
            seen=lambda _chain_id: (),
            contacts=tuple,
        )
        self.replica = Replica(who, ports, signs(bytes(32)), SimpleNamespace(stored={}), opened)

    def _send(self, member, message):
        self.sent.append((self.clock.now, member, message))
        return True

    def meet(self, member):
        """Another replica's session begins."""
        hello = Hello(PROTOCOL_VERSION, PROTOCOL_VERSION, "tested", member, member.encode().ljust(16), 400, MEMBERS, ())
        self.replica.peer_up(member, hashlib.sha256(member.encode()).digest(), hello)

    def report_leader(self, holder, *, by, able=()):
        """Deliver a heartbeat that names the leader."""
        self.replica.received(by, Status(3, holder, IDS, 0, able, ()))

    def of_kind(self, kind):
        return [(at, to, message) for at, to, message in self.sent if isinstance(message, kind)]
