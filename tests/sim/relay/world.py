"""A simulation of a relay between a node and its replicas, in one process with virtual time.

The relay and the replicas' connections run the production code. The node (with CometBFT's timers), the replicas'
responses and the network are simulated. An oracle checks every signing response that reaches the node.
"""

import asyncio
import base64
import random
from collections import Counter, deque
from contextlib import contextmanager
from functools import lru_cache, partial, wraps
from inspect import Signature, signature
from types import SimpleNamespace
from unittest.mock import patch

from msgspec.structs import replace

from cmkms.config.model import Scheme, ValidatorAddress
from cmkms.config.value_sources import RelayFlags
from cmkms.core.votes.signbytes import extension_sign_bytes
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.identity import Identity
from cmkms.nodes import link as dialling
from cmkms.nodes.connection import Connector, NodeConnection
from cmkms.nodes.link import NodeLink
from cmkms.nodes.relay import relay as product
from cmkms.nodes.relay.answers import ReplicaRefusal, encode_refusal
from cmkms.nodes.relay.config import load_relay_config
from cmkms.nodes.relay.relay import Relay
from cmkms.nodes.reply import encode_answer
from cmkms.privval.messages import (
    PubKeyRequest,
    SignRawBytesRequest,
    encode_ping_response,
    encode_pub_key_response,
    encode_signed_raw_bytes_response,
    raw_sign_bytes,
)
from cmkms.signing.answers import Signed
from cmkms.signing.pending_votes import hrs_and_sign_bytes
from cmkms.signing.vote_extensions import wants_extension
from judge.chain import block_id
from judge.observation import Observation
from judge.oracle import Oracle
from judge.protobuf import delimited, read_uvarint
from judge.values import MessageType, Proposal, Time, Vote
from judge.wire import PingRequest, SignProposalRequest, encode_request
from judge.wire import PubKeyRequest as AskForKey
from judge.wire import SignVoteRequest as AskForVote
from tests.sim.relay.loop import VirtualLoop, on

CHAIN = "testnet-1"
KEY = Ed25519Key(bytes(range(32)))
OTHER_KEY = Ed25519Key(bytes(32))
SOCKET = "/run/cometbft/privval.sock"
LISTEN = "10.0.0.20:26659"
ADDRESS = bytes.fromhex(KEY.address)

# CometBFT's timers (privval/signer_listener_endpoint.go and retry_signer_client.go).
ACCEPT_SECONDS = 3.0
ANSWER_SECONDS = 5.0
PING_SECONDS = 10 / 3
RETRY_SECONDS = 0.1


# ---------------------------------------------------------------------------------------------------- replica behaviors


@lru_cache(maxsize=64)
def _signature(key, sign_bytes):
    return key.sign(sign_bytes)


def sign(request, key=KEY):
    """Respond as a healthy replica would."""
    if isinstance(request, PubKeyRequest):
        return encode_pub_key_response(key.type_name, key.pub_key)
    if isinstance(request, SignRawBytesRequest):
        return encode_signed_raw_bytes_response(_signature(key, raw_sign_bytes(request)))
    _, asked = hrs_and_sign_bytes(request)
    extension = b""
    if wants_extension(request):
        vote = request.vote
        extension = _signature(key, extension_sign_bytes(CHAIN, vote.height, vote.round, vote.extension))
    return encode_answer(request, asked, Signed(asked, _signature(key, asked), extension, replayed=False))


def refuse(request):
    return encode_refusal(request, ReplicaRefusal("no"))


def hold(_request):
    """Never respond, like a replica without a quorum."""


def sign_by_another_key(request):
    return sign(request, OTHER_KEY)


def talk_nonsense(_request):
    return b"\x0f" * 40


def answer_another_request(request):
    return refuse(request) if isinstance(request, PubKeyRequest) else sign(PubKeyRequest(CHAIN))


LIES = (refuse, sign_by_another_key, talk_nonsense, answer_another_request)


class _NoPredecessor:
    """A relay's `Handover`. Simulated connections have no descriptors to inherit."""

    is_waiting = False

    async def inherit(self):
        return []

    def close(self):
        pass


class _Dialler(Connector, frozen=True):
    replica: object

    def connect(self, address):
        return _Connection(address, self)


class _Connection(NodeConnection):
    """A replica's connection, with responses supplied by the test."""

    def _serve(self, request):
        self._pending = request
        if (message := self._caller.replica.answer(request)) is not None:
            self._loop.call_later(self._caller.replica.seconds, self._send, request, message)

    def _answer_ping(self, ping):
        self._caller.replica.newer = ping.newer
        return encode_ping_response(self._caller.replica.memberships)

    def _send(self, request, message):
        if self._pending is request:
            self._answer_pending(message)
            self._handle_queued()

    def _drop_pending(self):
        self._pending = None


class Replica:
    """A simulated replica. `answer` produces its responses, which are delayed by `seconds`."""

    def __init__(self, world, name, seed):
        self.world = world
        self.name = name
        self.identity = Identity.from_seed(bytes([seed]) * 32)
        self.answer = sign
        self.seconds = 0.001
        self.memberships = ()
        self.newer = ()
        """The memberships that the relay's latest ping required of this replica."""
        self.state = "dialling"
        self._task = None

    def connection(self, event):
        self.state = event.state

    @property
    def asked(self):
        """The replica that the relay asks first, according to this one."""
        return self._link.status().relay

    def start(self):
        caller = _Dialler("", self, self.identity.seed, None, self.world.bugs.append, self)
        host, _, port = LISTEN.partition(":")
        self._link = NodeLink(ValidatorAddress(Scheme.TCP, host, int(port)), caller, set())
        self._task = on(self.name, self._link.run())

    def kill(self):
        """Kill the process, which resets its connection."""
        self._task.cancel()

    def unplug(self):
        """Stall all of its traffic until `plug_in` is called."""
        self.world.network.hold(self.name)

    def plug_in(self):
        self.world.network.release(self.name)


# ------------------------------------------------------------------------------------------------------------- the node


class _Signer(asyncio.Protocol):
    """The node's side of a connection from a signer."""

    def __init__(self, node):
        self.node = node
        self.buffer = bytearray()
        self.answers = deque()
        self.waiting = None
        self.is_exported = False

    def connection_made(self, transport):
        self.transport = transport
        self.node.calls.append(self)

    def connection_lost(self, _error):
        self.is_exported = True
        if self.waiting and not self.waiting.done():
            self.waiting.set_exception(ConnectionResetError())

    def data_received(self, data):
        self.buffer += data
        while (head := read_uvarint(self.buffer)) is not None and len(self.buffer) >= sum(head):
            length, start = head
            message = bytes(self.buffer[start : start + length])
            del self.buffer[: start + length]
            # This raises an error for an unsolicited or duplicate response.
            self.waiting.set_result(message)

    async def ask(self, request):
        self.waiting = asyncio.get_running_loop().create_future()
        self.transport.write(delimited(request))
        async with asyncio.timeout(ANSWER_SECONDS):
            return await self.waiting


class Node:
    """A validator node that uses one signer at a time and passes the responses to an oracle."""

    def __init__(self, world):
        self.world = world
        self.calls = deque()
        self.signer = None
        self.oracle = Oracle([CHAIN])
        self._free = asyncio.Lock()
        self._asked_at = 0.0
        self._pinging = None
        self.hangs = False

    def start(self):
        self.world.network.listeners[SOCKET] = "node", lambda: _Signer(self)
        if self._pinging is None:
            self._pinging = on("node", self._keep_pinging())

    def stop(self):
        del self.world.network.listeners[SOCKET]
        for signer in (*self.calls, *([self.signer] if self.signer else ())):
            signer.transport.abort()
        self.calls.clear()
        self.signer = None

    @property
    def is_waiting(self):
        """Whether a request is pending."""
        return self._free.locked()

    async def ask(self, request, *, tries=50):
        """Retry a request until there is a response, and return the response and the elapsed seconds.

        An encoded request is sent as it is, and bypasses the oracle.
        """
        loop = asyncio.get_running_loop()
        begun = loop.time()
        message = request if isinstance(request, bytes) else encode_request(request)
        async with self._free:
            for _ in range(tries):
                asked = loop.time()
                answer = None
                try:
                    if await self._has_signer():
                        answer = await self.signer.ask(message)
                except TimeoutError, ConnectionError:
                    if self.signer is not None:
                        self.signer.transport.abort()
                        self.signer = None
                self._asked_at = loop.time()
                if not isinstance(request, AskForKey | PingRequest | bytes):
                    self.oracle(Observation("node", 0, asked, loop.time(), KEY.pub_key, message, answer))
                if answer is not None:
                    return answer, loop.time() - begun
                await asyncio.sleep(RETRY_SECONDS)
        return None, loop.time() - begun

    async def ask_vote(self, height):
        """Request a prevote with `ask`."""
        vote = Vote(MessageType.PREVOTE, height, 0, block_id(height, 0), Time(1_700_000_000 + height), ADDRESS)
        return await self.ask(AskForVote(CHAIN, vote))

    async def _keep_pinging(self):
        while True:
            await asyncio.sleep(PING_SECONDS / 4)
            idle = asyncio.get_running_loop().time() - self._asked_at
            if idle > PING_SECONDS and not self._free.locked() and not self.hangs:
                await self.ask(PingRequest(), tries=1)

    async def play(self, height):
        """Sign one block, and return the latency of the public key request and of each signature."""
        block = block_id(height, 0)
        now = Time(1_700_000_000 + height)
        votes = [
            AskForVote(CHAIN, Vote(kind, height, 0, block, now, ADDRESS))
            for kind in (MessageType.PREVOTE, MessageType.PRECOMMIT)
        ]
        proposal = SignProposalRequest(CHAIN, Proposal(height, 0, block_id=block, time=now))
        return [(await self.ask(request))[1] for request in (AskForKey(CHAIN), proposal, *votes)]

    async def _has_signer(self):
        """Wait for a signer until the node's accept timeout."""
        for _ in range(int(ACCEPT_SECONDS / 0.01)):
            if self.signer is not None and not self.signer.is_exported:
                return True
            self.signer = self.calls.popleft() if self.calls else None
            if self.signer is None:
                await asyncio.sleep(0.01)
        return False


# ------------------------------------------------------------------------------------------------------------ the world


class Lines:
    """A logger that counts each event and keeps the most recent lines."""

    def __init__(self):
        self.events = Counter()
        self.last = deque(maxlen=100)

    def __getattr__(self, level):
        def log(event, **fields):
            self.events[event] += 1
            self.last.append((asyncio.get_running_loop().time(), level, event, fields))

        return log


class World:
    """The complete simulation, which `run` creates."""

    def __init__(self, loop):
        self.loop = loop
        self.network = loop.network
        self.bugs = []
        self.log = Lines()
        self.node = Node(self)
        self.replicas = [Replica(self, f"node-{number}", number + 1) for number in range(3)]
        pins = tuple(f"{replica.name}#{replica.identity.public_key.hex()}" for replica in self.replicas)
        pub_key = base64.b64encode(KEY.pub_key).decode()
        flags = RelayFlags(home="/nowhere", node=f"unix://{SOCKET}", listen=LISTEN, pub_key=pub_key, replica=pins)
        self._config = load_relay_config(replace(flags, node_rpc="none"), {})
        self._task = None

    def start_relay(self):
        relay = Relay(self._config, Identity.from_seed(b"r" * 32), _NoPredecessor(), self.log, self.bugs.append)
        self.relay = relay
        self.monitor = relay.monitor
        self.chain_state_wanted = relay._chain_state_wanted
        self._task = on("relay", relay.run())

    def hand_over(self):
        """Start a second relay and stop the first, without passing on its connections."""
        self._predecessor = self._task
        self.start_relay()
        self._predecessor.cancel()

    def keep_replicas(self, count):
        """Shrink the cluster before it starts."""
        del self.replicas[count:]
        names = {replica.identity.public_key: replica.name for replica in self.replicas}
        self._config = replace(self._config, replicas=names)

    def kill_relay(self):
        self._task.cancel()

    def start(self):
        self.node.start()
        self.start_relay()
        for replica in self.replicas:
            replica.start()

    def let_all_answer(self, answer, seconds=0.001):
        for replica in self.replicas:
            replica.answer = answer
            replica.seconds = seconds

    @property
    def order(self):
        """The names of the connected replicas, in the order in which the relay asks them."""
        return self.monitor._connected_replicas()

    @property
    def first(self):
        """The replica that the relay asks first."""
        return next(replica for replica in self.replicas if replica.name == self.order[0])


async def _listen(address):
    return str(address)


@contextmanager
def _simulated(loop, seed):
    """Patch in virtual time, in-memory sockets and seeded randomness."""
    chance = random.Random(seed)
    time = SimpleNamespace(monotonic=loop.time)
    seeded = SimpleNamespace(Random=lambda: random.Random(chance.random()))
    with (
        patch.object(product, "listen", _listen),
        patch.object(product, "loopback_problem", lambda _address, _listening: None),
        patch.object(product, "time", time),
        patch.object(dialling, "dial", loop.dial),
        patch.object(dialling, "connect_unix", loop.dial_unix),
        patch.object(dialling, "random", seeded),
    ):
        yield


def run(scenario, seed=0):
    """Run `scenario(world)`, and check that it caused no internal errors or oracle violations."""
    loop = VirtualLoop()
    with _simulated(loop, seed), asyncio.Runner(loop_factory=lambda: loop) as runner:

        async def play():
            world = World(loop)
            result = await scenario(world)
            assert not world.bugs, world.bugs
            assert not world.node.oracle.violations, world.node.oracle.violations
            return result

        return runner.run(play())


def simulated(scenario):
    """Turn an async function into a test. It receives the `World` first, and pytest supplies any other arguments."""

    @wraps(scenario)
    def test(**parameters):
        run(partial(scenario, **parameters))

    test.__signature__ = Signature([*signature(scenario).parameters.values()][1:])
    return test
