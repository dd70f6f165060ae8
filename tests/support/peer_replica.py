"""A stub replica that runs the real peer network over loopback and records all connection events."""

import atexit
import contextlib
import os
import shutil
import tempfile
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from msgspec.structs import replace

from cmkms.cluster.peers.messages import PROTOCOL_VERSIONS, Hello, HelloMember, Message, WatermarkUpdate
from cmkms.cluster.peers.network import PeerNetwork
from cmkms.cluster.peers.trust_on_first_use import TrustOnFirstUse
from cmkms.config.home import Home
from cmkms.config.model import HostPort, Peer
from cmkms.core.files import make_private_dir
from cmkms.core.guard.status import GuardStatus
from cmkms.keys.derived_identities import authority_of
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.identity import Identity
from tests.support.ports import free_port
from tests.support.timeouts import eventually, within

PATIENCE = within(5.0)
"""A generous timeout for expected events, in seconds."""
IDS = ("node-0", "node-1", "node-2")
HEARTBEAT = WatermarkUpdate()
HOMES = Path(tempfile.mkdtemp(prefix="cmkms-peers-"))
atexit.register(shutil.rmtree, HOMES, ignore_errors=True)


def new_home():
    home = Home(Path(tempfile.mkdtemp(dir=HOMES)))
    make_private_dir(home.priv_dir)
    make_private_dir(home.data_dir)
    return home


@dataclass
class Replica:
    """A cluster member that records the callbacks from its `PeerNetwork`."""

    me: str
    identity: Identity
    peers: tuple[Peer, ...]
    boot: bytes = field(default_factory=lambda: os.urandom(16))
    keys: tuple[Ed25519Key, ...] = ()
    """The consensus keys, which authenticate members that have no pinned fingerprint."""
    home: Home = field(default_factory=new_home)
    ttl_ms: int = 400
    versions: tuple[int, int] = PROTOCOL_VERSIONS
    guards: tuple[GuardStatus, ...] = ()
    events: list[tuple[str, str]] = field(default_factory=list)
    hellos: list[tuple[str, bytes, Hello]] = field(default_factory=list)
    messages: list[tuple[str, Message]] = field(default_factory=list)
    connections: list[tuple[str, str, str]] = field(default_factory=list)
    strangers: list[tuple[str, str]] = field(default_factory=list)
    twins: list[bytes] = field(default_factory=list)
    bugs: list[BaseException] = field(default_factory=list)
    """Fatal errors."""
    dropped: list[tuple[str, Exception]] = field(default_factory=list)
    """Errors that caused a message to be dropped."""
    answers: Callable[[str, Message], Message | None] = lambda _member, _message: None
    net: PeerNetwork | None = None

    # ----------------------------------------------------------------------------------------------------- PeerHandlers

    def hello(self):
        members = tuple(HelloMember(peer.id, peer.pin or "") for peer in self.peers)
        return Hello(*self.versions, "0.0.0", self.me, self.boot, self.ttl_ms, members, self.guards)

    def peer_up(self, member, identity, hello):
        self.events.append(("up", member))
        self.hellos.append((member, identity, hello))

    def peer_down(self, member, why):
        self.events.append(("down", member))
        self.connections.append((member, "down", why))

    def peer_refused(self, member):
        self.events.append(("refused", member))

    def received(self, member, message):
        if message == HEARTBEAT:
            return
        self.messages.append((member, message))
        answer = self.answers(member, message)
        if answer is not None:
            self.net.send(member, answer)

    def twin(self, member, boot):
        self.events.append(("twin", member))
        self.twins.append(boot)
        return ()

    # ------------------------------------------------------------------------------------------------------ PeerJournal

    def connection(self, member, state, detail):
        self.connections.append((member, state, detail))

    def stranger(self, address, why):
        self.strangers.append((address, why))

    def bug(self, member, error):
        self.dropped.append((member, error))

    # ----------------------------------------------------------------------------------------------------- test helpers

    @property
    def address(self):
        return next(peer.addr for peer in self.peers if peer.id == self.me)

    @property
    def pin(self):
        return self.identity.public_key.hex()

    async def start(self):
        identity_store = TrustOnFirstUse(
            self.home, tuple(authority for key in self.keys if (authority := authority_of(key)))
        )
        self.net = PeerNetwork(
            self.me,
            self.identity,
            self.peers,
            self.address,
            self.boot,
            self,
            self,
            self.bugs.append,
            lambda: False,
            identity_store,
        )
        await self.net.start()

    async def stop(self):
        if self.net is not None:
            await self.net.stop()
            self.net = None

    def restarted(self):
        """Return the same member as it would be after a restart."""
        return Replica(self.me, self.identity, self.peers, keys=self.keys, home=self.home, ttl_ms=self.ttl_ms)

    def connected(self):
        return {status.id for status in self.net.statuses() if status.connected}

    def count(self, event, member):
        return self.events.count((event, member))

    def has_reported(self, text):
        """Return True if any connection event mentioned `text`."""
        return any(text in detail for _, _, detail in self.connections)


def identity():
    return Identity.from_seed(os.urandom(32))


def cluster(size=2, *, pinned=True, host="127.0.0.1"):
    """Return the replicas of a cluster, without starting them."""
    identities = {member: identity() for member in IDS[:size]}
    peers = tuple(
        Peer(member, HostPort(host, free_port()), identity.public_key.hex() if pinned else None)
        for member, identity in identities.items()
    )
    keys = () if pinned else (Ed25519Key(os.urandom(32)),)
    return [Replica(member, identity, peers, keys=keys) for member, identity in identities.items()]


def with_pin(peers, member, pin):
    """Return the peer list with this member's fingerprint replaced."""
    return tuple(replace(peer, pin=pin) if peer.id == member else peer for peer in peers)


@contextlib.asynccontextmanager
async def running(*replicas):
    """Run replicas for the duration of the context, and check that none had a fatal error."""
    try:
        for replica in replicas:
            await replica.start()
        yield
    finally:
        for replica in replicas:
            await replica.stop()
    assert [replica.bugs for replica in replicas] == [[] for _ in replicas]


@contextlib.asynccontextmanager
async def meshed(*replicas):
    """Like `running`, but wait until all replicas are connected to each other."""
    async with running(*replicas):
        await eventually(lambda: all(len(replica.connected()) == len(replicas) - 1 for replica in replicas))
        yield
