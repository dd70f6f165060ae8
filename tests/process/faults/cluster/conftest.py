"""Fixtures for a cluster of three real cmkms processes on loopback, a simulated node and a double-sign oracle."""

import asyncio

import pytest

from judge.node import SimulatedNode, witnesses
from judge.oracle import Oracle
from tests.process.faults.cluster.machines import Machines
from tests.process.faults.cluster.operator import Operator
from tests.support.relay_process import Relay
from tests.support.replica_processes import CHAIN, READY, make_cluster


@pytest.fixture
def oracle():
    """An oracle that checks every reply the node receives."""
    return Oracle([CHAIN])


@pytest.fixture
def seen():
    """A record of the node's requests and their results."""
    return []


@pytest.fixture
async def node(oracle, seen):
    async with SimulatedNode("tcp://127.0.0.1:0", CHAIN, witness=witnesses(oracle, seen.append)) as node:
        yield node


@pytest.fixture
def relay(tmp_path, node):
    """A relay for the node, which the test initializes and starts."""
    relay = Relay(tmp_path / "relay", node.address)
    yield relay
    relay.kill_9()


@pytest.fixture
async def unborn(tmp_path, node, seen):
    """Three initialized but stopped replicas. Teardown checks that a majority of guards cover every signature."""
    with await asyncio.to_thread(make_cluster, tmp_path, node.address) as cluster:
        node.knows(cluster.replica("node-0").pub_key())
        yield cluster
    assert cluster.check_guards(seen) == []


@pytest.fixture
async def cluster(unborn):
    """Three running replicas that are ready to sign."""
    unborn.start_all()
    await asyncio.to_thread(unborn.wait_ready, READY)
    return unborn


@pytest.fixture
async def operator(tmp_path, node, oracle):
    with Machines(tmp_path, CHAIN, node.address) as machines:
        operator = Operator(machines, node)
        yield operator
        await operator.stop()
    assert oracle.violations == []
