"""Three replicas and their node on separate hosts, with a network that a test controls.

Each host is a network namespace with real addresses, TLS between the replicas, and a home from `cmkms cluster init`.
The status of a replica is requested on its own host, so a cut does not hide it from the test.
"""

from __future__ import annotations

import asyncio
import random
import shutil
import subprocess
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

from judge.node import SimulatedNode, witnesses
from judge.oracle import Oracle
from judge.signer_cluster import CmkmsCluster, HomesBy
from judge.signer_process import CmkmsProcess
from tests.support.network.namespaces import Host, own_host
from tests.support.network.wire import Network

CHAIN = "partition-1"
NODE = "tcp://10.77.0.101:26659"
READY_SECONDS = 60.0
PEER_PORT = 9430
HTTP_PORT = 8080
"""The defaults of the product."""


class DistantReplica(CmkmsProcess):
    """One replica on its own host."""

    def __init__(self, directory, chain_id, validator_addrs, *, replica_id, host):
        super().__init__(directory, chain_id, validator_addrs, replica_id=replica_id)
        self.host = host
        self.raft_addr = f"{host.addresses[0]}:{PEER_PORT}"
        self.http_addr = f"{host.addresses[0]}:{HTTP_PORT}"

    def start(self, *, never_signed=None):
        """See `CmkmsProcess.start`."""
        with self.host.inside():
            super().start(never_signed=never_signed)

    def _get(self, path):
        with self.host.inside():
            return super()._get(path)


class DistantCluster(CmkmsCluster):
    """Replicas `node-0`, `node-1`, ... , one for each of these hosts."""

    def __init__(self, directory, chain_id, validator_addrs, hosts):
        super().__init__(directory, chain_id, validator_addrs, replicas=len(hosts), homes_by=HomesBy.CLUSTER_INIT)
        self._replicas = {
            member: DistantReplica(directory / member, chain_id, validator_addrs, replica_id=member, host=hosts[member])
            for member in self.members
        }


@dataclass(slots=True)
class Stage:
    """Replicas, the network between their hosts, and their node."""

    cluster: DistantCluster
    network: Network
    node: SimulatedNode
    hosts: dict[str, Host]
    rng: random.Random

    def address(self, member):
        """The address of a replica's host."""
        return self.hosts[member].addresses[0]

    def peers(self, member):
        """The addresses of the other replicas."""
        return tuple(map(self.address, self.cluster.others(member)))

    @property
    def node_host(self):
        """The address of the node's host."""
        return NODE.removeprefix("tcp://").partition(":")[0]


@asynccontextmanager
async def open_stage(directory, seed, programs, disk_bytes):
    """Hosts, wires, a node, and a cluster that signs. This thread's namespace becomes that of the node.

    `programs`: what is started for each replica instead of cmkms. `disk_bytes`: each home has a disk of this size, if
    it is not 0. At the end every answer is judged, and a majority of guard files must have all signatures.
    """
    oracle, seen = Oracle([CHAIN]), []
    async with AsyncExitStack() as stack:
        hosts = {f"node-{number}": Host.make(f"node-{number}", f"10.77.0.{11 + number}") for number in range(3)}
        everybody = [own_host("nodes", NODE.removeprefix("tcp://").partition(":")[0]), *hosts.values()]
        for host in everybody:
            stack.callback(host.close)
        network = Network(everybody, seed)
        network.start()
        stack.callback(network.close)
        node = await stack.enter_async_context(SimulatedNode(NODE, CHAIN, witness=witnesses(oracle, seen.append)))
        cluster = stack.enter_context(DistantCluster(directory, CHAIN, [NODE], hosts))
        node.knows(await asyncio.to_thread(cluster.initialise))
        for member, program in programs.items():
            replica = cluster.replica(member)
            replica.program = program
            if disk_bytes:
                stack.callback(_unmount, await asyncio.to_thread(_move, replica, disk_bytes))
        await asyncio.to_thread(cluster.start_all)
        await asyncio.to_thread(cluster.wait_ready, READY_SECONDS)
        yield Stage(cluster, network, node, hosts, random.Random(seed))
        await asyncio.to_thread(cluster.close)
        if broken := [*map(str, oracle.violations), *cluster.check_guards(seen)]:
            raise SystemExit("\n".join(broken))


def _move(replica, size):
    """Move a home to a small disk in memory. Returns its mount point."""
    disk = replica.home.with_name(f"{replica.home.name}-disk")
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size},mode=0700", "none", str(disk)], check=True)
    replica.home = Path(shutil.copytree(replica.home, disk / "home"))
    return disk


def _unmount(disk):
    subprocess.run(["umount", "--lazy", str(disk)], check=False)
