"""Fixtures for a standalone replica process, which is killed at teardown, and its simulated nodes."""

from base64 import b64encode
from binascii import hexlify

import pytest

from judge.node import SimulatedNode
from judge.oracle import Oracle
from tests.support.node_peers import Listener
from tests.support.relay_process import Relay
from tests.support.standalone_replica import CHAIN, KEY, OTHER, SECRET, SEED, Replica

ENCODINGS = (
    hexlify,
    lambda seed: hexlify(seed).upper(),
    lambda seed: b64encode(seed)[:42],
    lambda seed: repr(seed).encode(),
)


@pytest.fixture
def oracle():
    """An oracle that checks every reply the node receives."""
    return Oracle([CHAIN])


@pytest.fixture
async def node(oracle):
    node = SimulatedNode("tcp://127.0.0.1:0", CHAIN, witness=oracle)
    node.knows(KEY.pub_key)
    async with node:
        yield node


@pytest.fixture
def replica(tmp_path, node):
    replica = Replica(tmp_path, {CHAIN: [node.address]})
    replica.make()
    yield replica
    replica.close()
    reported = replica.log_file.read_bytes() if replica.log_file.exists() else b""
    # No test may leak a secret into the log, even at debug level.
    assert not [form for form in (SECRET.encode(), SEED, *(encode(SEED) for encode in ENCODINGS)) if form in reported]


@pytest.fixture
def listener(replica):
    """A listener that the replica dials instead of the node."""
    with Listener() as listener:
        replica.chains = {CHAIN: [str(listener.where)]}
        replica.configure()
        yield listener


@pytest.fixture
async def other(oracle):
    """A node of a second chain that uses the same key."""
    async with SimulatedNode("tcp://127.0.0.1:0", OTHER, witness=oracle) as other:
        other.knows(KEY.pub_key)
        yield other


@pytest.fixture
def relay(replica, node):
    """A running relay for the node, which the replica is configured to dial."""
    relay = Relay(replica.folder / "relay", node.address)
    relay.initialize({"node-0": replica.home}, replica.key_file(CHAIN))
    relay.start()
    replica.chains = {CHAIN: [relay.address]}
    replica.configure()
    yield relay
    relay.kill_9()
