"""Abuse of the signer by a compromised node, over TCP and a Unix socket.

The attacker can request signatures and gets those that are safe to issue. It must not be able to cause a double-sign,
crash the signer, exhaust its memory or flood its log.
"""

import asyncio
import random
import time
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from itertools import count

import pytest
import pytest_asyncio

from judge.endpoint import NodeTimings
from judge.errors import NodeSideError, RemoteSignerError
from judge.node import SimulatedNode
from judge.oracle import Oracle
from judge.protobuf import delimited, uvarint
from judge.signer_cluster import CmkmsCluster
from judge.signer_process import CmkmsProcess
from judge.wire import PingRequest, PubKeyRequest, SignVoteRequest, encode_request
from tests.support.process_usage import anonymous_megabytes
from tests.support.replica_processes import CHAIN, READY, events, vote

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

SECONDS = 0.3
MORE_KB = 24 * 1024
"""Allowed memory growth per attack: a few maximum-size requests plus what Python's allocator retains."""
MORE_LINES = 40
LINES_A_SECOND = 5
BACK_SECONDS = 20.0
TIMINGS = NodeTimings(accept=1.0, read_write=0.5, ping=60.0, retries=4, retry_pause=0.02)


@dataclass
class Signer:
    """A standalone replica and its compromised node. `oracle` checks every reply."""

    replica: CmkmsProcess
    node: SimulatedNode
    oracle: Oracle
    heights: count[int] = field(default_factory=lambda: count(100))

    async def exchange(self, data):
        """Send raw bytes and return one reply, or empty bytes if the signer disconnects or does not respond."""
        with suppress(NodeSideError):
            return (await self.node.endpoint.exchange_bytes(data)).reply
        return b""

    async def write(self, data):
        """Send raw bytes without reading a reply."""
        connection = self.node.endpoint._serving
        if connection is None:
            await self.exchange(delimited(encode_request(PingRequest())))
            return
        with suppress(NodeSideError, OSError):
            async with asyncio.timeout(0.2):
                await connection.write(data)
                return
        self.reconnect()

    def reconnect(self):
        """Drop the connection and accept the next one from the backlog."""
        self.node.endpoint.drop()
        self.node.endpoint._connect_wanted.set()

    async def ask(self, asked):
        """Send a well-formed vote request and return True if it was signed."""
        try:
            await self.node.sign_vote(asked, chain_id=CHAIN)
        except RemoteSignerError, NodeSideError:
            return False
        return True

    def anonymous_kb(self):
        return round(anonymous_megabytes(self.replica.pid) * 1e6 / 1024)

    def chatter(self):
        """Count the log lines other than those that record a signature."""
        return sum(line["event"] != "signed" for line in events(self.replica))


async def for_a_while(step):
    deadline = time.monotonic() + SECONDS
    while time.monotonic() < deadline:
        await step()
        await asyncio.sleep(0)


def vote_request(height):
    return delimited(encode_request(SignVoteRequest(CHAIN, vote(height))))


# -------------------------------------------------------------------------------------------------------------- attacks


async def a_flood_of_pings(signer):
    """Send pings in batches of eight, the most that the signer accepts at once."""
    ping = delimited(encode_request(PingRequest()))
    await for_a_while(lambda: signer.write(ping * 8))


async def more_at_once_than_any_node_asks(signer):
    """Send thousands of requests in a single write."""
    key = delimited(encode_request(PubKeyRequest(CHAIN)))
    await for_a_while(lambda: signer.write(key * 5000))


async def votes_without_reading_the_answers(signer):
    """Request one signature after another without reading the replies."""
    await for_a_while(lambda: signer.write(vote_request(next(signer.heights))))


async def giant_frames(signer):
    """Send a maximum-size frame of zeros, and length prefixes that are one byte or gigabytes too large."""
    longest = 11 * 1024 * 1024 // 10
    frames = [uvarint(longest) + bytes(longest), uvarint(longest + 1), uvarint(2**31 - 1), uvarint(2**63), b"\xff" * 10]
    await for_a_while(lambda: signer.exchange(random.choice(frames)))


async def half_a_request_for_ever(signer):
    """Announce a 1 MB request and send it one byte at a time."""
    await signer.write(uvarint(1_000_000))
    await for_a_while(lambda: signer.write(b"\x00"))


async def a_storm_of_connections(signer):
    """Repeatedly accept the signer's connection, complete the handshake and disconnect."""

    async def step():
        await signer.exchange(delimited(encode_request(PingRequest())))
        signer.reconnect()

    await for_a_while(step)


async def refusals_in_turns(signer):
    """Cycle through requests that will be refused, so that no two consecutive refusals are identical."""
    await signer.ask(vote(next(signer.heights)))
    turns = count(1)
    await for_a_while(lambda: signer.exchange(vote_request(1 + next(turns) % 40)))


ATTACKS = (
    a_flood_of_pings,
    more_at_once_than_any_node_asks,
    votes_without_reading_the_answers,
    giant_frames,
    half_a_request_for_ever,
    a_storm_of_connections,
    refusals_in_turns,
)


# ---------------------------------------------------------------------------------------------------------------- tests


@pytest_asyncio.fixture(loop_scope="module", scope="module", params=["tcp", "unix"])
async def signer(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("hostile")
    address = "tcp://127.0.0.1:0" if request.param == "tcp" else f"unix://{folder}/node.sock"
    oracle = Oracle([CHAIN])
    async with AsyncExitStack() as stack:
        node = await stack.enter_async_context(SimulatedNode(address, CHAIN, timings=TIMINGS, witness=oracle))
        cluster = CmkmsCluster(folder, CHAIN, [node.address], replicas=1)
        stack.enter_context(cluster)
        node.knows(await asyncio.to_thread(cluster.initialize))
        cluster.start_all()
        await asyncio.to_thread(cluster.wait_ready, READY)
        await node.endpoint.wait_served(READY)
        made = Signer(cluster.replica("node-0"), node, oracle)
        assert await made.ask(vote(1))
        yield made
    assert oracle.violations == []


async def _signs_again(signer):
    async with asyncio.timeout(BACK_SECONDS):
        signed = False
        while not signed:
            signed = await signer.ask(vote(next(signer.heights)))


@pytest.mark.parametrize("attack", ATTACKS, ids=lambda attack: attack.__name__)
async def test_signer_survives_attack_and_keeps_signing(signer, attack):
    memory = signer.anonymous_kb()
    chatter = signer.chatter()
    began = time.monotonic()
    with suppress(TimeoutError):
        async with asyncio.timeout(SECONDS + BACK_SECONDS):
            await attack(signer)
    assert signer.replica.alive, signer.replica.log_tail()
    signer.reconnect()
    await _signs_again(signer)
    took = time.monotonic() - began
    grown = signer.anonymous_kb() - memory
    lines = signer.chatter() - chatter
    print(f"{attack.__name__}: {grown} KiB more, {lines} lines in {took:.1f} s, {signer.oracle.signed} signed")  # noqa: T201
    assert signer.oracle.violations == []
    assert grown < MORE_KB
    assert lines < MORE_LINES + LINES_A_SECOND * took, signer.replica.log_tail()
