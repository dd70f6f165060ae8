"""Run real cmkms replicas against simulated nodes, with an oracle that checks every response."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count

from judge.chain import block_id
from judge.errors import RemoteSignerError
from judge.node import SimulatedNode
from judge.oracle import Oracle
from judge.signer_cluster import CmkmsCluster
from judge.values import MessageType, Proposal, Time, Vote
from tests.support.timeouts import within

CHAIN = "acceptance-1"

# A node's listen address for each transport. {} stands for the test's directory.
TRANSPORTS = frozendict({"tcp": "tcp://127.0.0.1:0", "unix": "unix://{}/node.sock"})

# The deployments that must behave identically, as (transport, number of replicas).
SIGNERS = frozendict({"alone, tcp": ("tcp", 1), "three replicas, unix": ("unix", 3)})

# Timeout for a signer's first response after startup. It should take one second; the rest allows for a busy host.
UP_SECONDS = 15.0

# Timeout for a new cluster's first response, and for full recovery after a replica restarts.
CLUSTER_UP_SECONDS = 60.0

# A timestamp far from the current time, which proves that the requested timestamp is the one signed.
SOME_TIME = Time(1_600_000_000, 123_456_789)

_POLL_SECONDS = 0.02
_STATUS_SECONDS = within(1.0)
"""Time allowed for a replica's status to show whether it serves a node."""


@dataclass
class Attachment:
    """A cmkms cluster and the nodes that it dials. `nodes[0]` has already been served."""

    cluster: CmkmsCluster
    nodes: list[SimulatedNode]
    oracle: Oracle
    pub_key: bytes
    heights: Iterator[int] = field(default_factory=lambda: count(1000, 10))

    @property
    def node(self):
        return self.nodes[0]

    async def next_height(self):
        """Reserve ten heights above all those requested so far, and return the first.

        The jump looks as if the chain had advanced, so the preceding height is requested first to absorb the guard's
        skip.
        """
        height = next(self.heights)
        with suppress(RemoteSignerError):
            await self.node.sign_vote(prevote(height - 1))
        return height

    def reached(self, height):
        """Record that a test went beyond its ten heights, up to `height`."""
        self.heights = count(height + 10, 10)

    async def leader(self):
        """Wait for a leader and return its ID."""
        return await asyncio.to_thread(self.cluster.wait_leader, UP_SECONDS)

    async def served_by(self):
        """Wait until a replica serves the first node, and return its ID."""
        return await self.eventually(lambda: self.cluster.connected_to(self.node.address), "the node is served")

    async def serve_by(self, wanted):
        """Reconnect the first node until a replica that satisfies `wanted` serves it, and return that replica's ID.

        The replica that was just dropped may be the first to reconnect, since each redials after its own delay.
        """
        for _ in range(8 * len(self.cluster.members)):
            serving = await self.served_by()
            if wanted(serving):
                return serving
            before = self.node.endpoint.accepted
            await self.node.endpoint.hang_up()
            await self.node.pub_key()
            assert self.node.endpoint.accepted > before
            with suppress(TimeoutError):
                await self._until(partial(self._served_by_another_than, serving), _STATUS_SECONDS)
        raise AssertionError(f"no wanted replica came to serve the node\n{self.cluster.logs()}")

    def _served_by_another_than(self, member):
        return self.cluster.connected_to(self.node.address) not in {member, None}

    async def at_full_strength(self):
        """Start any stopped replicas, and wait until all are connected and can sign."""
        await asyncio.to_thread(self.cluster.start_all)
        await asyncio.to_thread(self.cluster.wait_ready, CLUSTER_UP_SECONDS)

    async def eventually(self, holds, what):
        """Poll `holds` until it returns a truthy value, and return that value as a string."""
        try:
            return await self._until(holds, UP_SECONDS)
        except TimeoutError:
            raise AssertionError(f"not within {UP_SECONDS:g} s: {what}\n{self.cluster.logs()}") from None

    async def _until(self, holds, seconds):
        deadline = time.monotonic() + seconds
        while not (found := await asyncio.to_thread(holds)):
            if time.monotonic() > deadline:
                raise TimeoutError
            await asyncio.sleep(_POLL_SECONDS)
        return str(found)


@asynccontextmanager
async def attached(directory, *addresses, replicas=1):
    """Start the nodes and cmkms, and yield once every node is served. On exit, stop both and check the oracle."""
    oracle = Oracle([CHAIN])
    async with AsyncExitStack() as stack:
        nodes = [
            await stack.enter_async_context(SimulatedNode(address, CHAIN, name=f"sentry-{number}", witness=oracle))
            for number, address in enumerate(addresses)
        ]
        cluster = CmkmsCluster(directory, CHAIN, [node.address for node in nodes], replicas=replicas)
        stack.callback(cluster.close)
        pub_key = await asyncio.to_thread(cluster.initialize)
        cluster.start_all()
        for node in nodes:
            await node.endpoint.wait_served(UP_SECONDS)
            assert await node.boot() == pub_key
        await asyncio.to_thread(cluster.wait_ready, CLUSTER_UP_SECONDS)
        yield Attachment(cluster, nodes, oracle, pub_key)
    assert oracle.violations == []
    assert oracle.unreadable == 0


def prevote(height, round_=0, block=None, time=SOME_TIME):
    return Vote(MessageType.PREVOTE, height, round_, block_id(height, round_) if block is None else block, time)


def precommit(height, round_=0, block=None, extension=b""):
    block = block_id(height, round_) if block is None else block
    return Vote(MessageType.PRECOMMIT, height, round_, block, SOME_TIME, extension=extension)


def proposal(height, round_=0, block=None, time=SOME_TIME):
    return Proposal(height, round_, block_id=block_id(height, round_) if block is None else block, time=time)
