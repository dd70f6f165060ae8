"""Real relays in this process, between a scripted node and scripted replicas."""

import asyncio
import base64
import os
import socket
from contextlib import ExitStack, asynccontextmanager, closing

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from cmkms.config.syntax import parse_validator_addr
from cmkms.config.value_sources import RelayFlags
from cmkms.keys.identity import Identity
from cmkms.monitoring.unhandled import begin_job, end_jobs
from cmkms.nodes.relay.config import load_relay_config
from cmkms.nodes.relay.handover import Handover
from cmkms.nodes.relay.relay import Relay
from judge.wire import PingRequest
from tests.support.node_peers import Listener, Peer
from tests.support.ports import free_port
from tests.support.timeouts import eventually, within
from tests.support.votes import KEY
from tests.unit.nodes.link_harness import LinkHarness
from tests.unit.replica.isolated_replica import Log

IDENTITY = Identity.from_seed(b"r" * 32)
REPLICA_KEYS = [Ed25519PrivateKey.from_private_bytes(bytes([number]) * 32) for number in range(3)]


class _ThreadedHandover(Handover):
    """Receives the connections in a thread, because the predecessor blocks the event loop that both relays share."""

    async def inherit(self):
        bounded = asyncio.wait_for(super().inherit(), within(5))
        thread = asyncio.get_running_loop().run_in_executor(None, asyncio.run, bounded)
        try:
            return await asyncio.shield(thread)
        except asyncio.CancelledError:
            for connection in await thread:  # The relay is about to close the socket that the thread is reading.
                os.close(connection.descriptor)
            raise


class Relays:
    """The relays for one node. `node` and `replicas` are the far ends of the first relay's connections."""

    def __init__(self, home, node_rpc="none", host="127.0.0.1"):
        self._stack = ExitStack()
        self.listener = self._stack.enter_context(Listener())
        fingerprints = (key.public_key().public_bytes_raw().hex() for key in REPLICA_KEYS)
        flags = RelayFlags(
            home=str(home),
            node=str(self.listener.address),
            listen=f"{host}:{free_port()}",
            pub_key=base64.b64encode(KEY.pub_key).decode(),
            replica=tuple(f"kms-{number}#{fingerprint}" for number, fingerprint in enumerate(fingerprints)),
            node_rpc=node_rpc,
        )
        self.config = load_relay_config(flags, {})
        self.log = Log()
        self._jobs = []
        self._bugs = []

    async def __aenter__(self):
        self.first = await self.start()
        self.node = await self.listener.meet()
        await self.node.ask(PingRequest())
        await self.node.answer()
        self.replicas = [await self.connect(number) for number in range(2)]
        return self

    async def __aexit__(self, *_):
        await end_jobs(self._jobs)
        self._stack.close()
        await asyncio.sleep(0)
        assert not self._bugs

    def queue(self):
        """Take the next place in the queue of relays. On its own, this acts like a relay that hangs."""
        return self._stack.enter_context(closing(_ThreadedHandover(self.config, IDENTITY.node_id)))

    async def start(self):
        relay = Relay(self.config, IDENTITY, self.queue(), self.log, self._bugs.append)
        self._jobs.append(begin_job(relay.run(), self._bugs.append))
        await asyncio.sleep(0)
        return relay

    async def stop_first(self):
        await end_jobs(self._jobs[:1])

    async def dial(self, number, ip="127.0.0.1"):
        sock = self._stack.enter_context(socket.socket())
        await eventually(lambda: not sock.connect_ex((ip, self.config.listen.port)), within(1))
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.settimeout(0)
        replica = Peer(sock, plain=False)
        replica.identify(REPLICA_KEYS[number])
        return replica

    async def connect(self, number, ip="127.0.0.1"):
        replica = await self.dial(number, ip)
        await replica.handshake()
        await eventually(lambda: f"kms-{number}" in self.first._dispatcher.order, within(1))
        return replica


@asynccontextmanager
async def new_replica(relays, relay_id=""):
    harness = LinkHarness()
    async with harness.dialling(parse_validator_addr(f"tcp://{relay_id}{relays.config.listen}")) as link:
        yield harness, link
    harness.close()


async def expect_closed(*peers):
    """Fail unless the connections close sooner than a relay would give up on a silent replica."""
    async with asyncio.timeout(within(0.5)):
        for peer in peers:
            await peer.gone()
