"""Three real processes of cmkms on loopback, one simulated node, and a judge of its answers."""

import asyncio

import pytest

from judge.node import SimulatedNode, witnesses
from judge.oracle import Oracle
from tests.faults.cluster.machines import Machines
from tests.faults.cluster.operator import Operator
from tests.support.replica_processes import CHAIN, READY, make_cluster


@pytest.fixture
def oracle():
    """Judges every answer that the node gets."""
    return Oracle([CHAIN])


@pytest.fixture
def seen():
    """All requests of the node, and their results."""
    return []


@pytest.fixture
async def node(oracle, seen):
    async with SimulatedNode("tcp://127.0.0.1:0", CHAIN, witness=witnesses(oracle, seen.append)) as node:
        yield node


@pytest.fixture
async def unborn(tmp_path, node, seen):
    """Three homes without processes. At the end a majority of their guards has all released signatures."""
    with await asyncio.to_thread(make_cluster, tmp_path, node.address) as cluster:
        node.knows(cluster.replica("node-0").pub_key())
        yield cluster
    assert cluster.check_guards(seen) == []


@pytest.fixture
async def cluster(unborn):
    """Three replicas that sign."""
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
