"""Three replicas and their node on separate simulated hosts, connected by a network that the test controls.

Each host is a network namespace with real addresses, TLS between replicas and a home from `cmkms cluster init`. A
replica's status is requested from within its own host, so a partition does not hide it from the test.
"""

import asyncio
import random
import shutil
import subprocess
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

from judge.node import SimulatedNode, witnesses
from judge.oracle import Oracle
from judge.signer_cluster import CmkmsCluster, HomeSetup
from judge.signer_process import CmkmsProcess
from tests.support.network.namespaces import Host, own_host
from tests.support.network.wire import Network

CHAIN = "partition-1"
NODE = "tcp://10.77.0.101:26659"
READY_SECONDS = 60.0
PEER_PORT = 9430
HTTP_PORT = 8080
"""The default ports of cmkms."""


class DistantReplica(CmkmsProcess):
    """A replica in its own network namespace."""

    def __init__(self, directory, chain_id, validator_addrs, *, replica_id, host):
        super().__init__(directory, chain_id, validator_addrs, replica_id=replica_id)
        self.host = host
        self.raft_addr = f"{host.addresses[0]}:{PEER_PORT}"
        self.http_addr = f"{host.addresses[0]}:{HTTP_PORT}"

    def start(self, *, never_signed=None):
        """Start the replica inside its host's namespace. See `CmkmsProcess.start`."""
        with self.host.inside():
            super().start(never_signed=never_signed)

    def _get(self, path):
        with self.host.inside():
            return super()._get(path)


class DistantCluster(CmkmsCluster):
    """A cluster with one replica (`node-0`, `node-1`, ...) on each of the given hosts."""

    def __init__(self, directory, chain_id, validator_addrs, hosts):
        super().__init__(directory, chain_id, validator_addrs, replicas=len(hosts), home_setup=HomeSetup.CLUSTER_INIT)
        self._replicas = {
            member: DistantReplica(directory / member, chain_id, validator_addrs, replica_id=member, host=hosts[member])
            for member in self.members
        }


@dataclass(slots=True)
class Stage:
    """A cluster, its node and the network between their hosts."""

    cluster: DistantCluster
    network: Network
    node: SimulatedNode
    hosts: dict[str, Host]
    rng: random.Random

    def address(self, member):
        """Return the address of a replica's host."""
        return self.hosts[member].addresses[0]

    def peers(self, member):
        """Return the addresses of the other replicas."""
        return tuple(map(self.address, self.cluster.others(member)))

    @property
    def node_host(self):
        """The address of the node's host."""
        return NODE.removeprefix("tcp://").partition(":")[0]


@asynccontextmanager
async def open_stage(directory, seed, programs, disk_bytes):
    """Set up the hosts, the network, a node and a cluster that is ready to sign.

    The current thread's namespace becomes the node's host. On exit, the oracle must have found no violations, and a
    majority of guard files must cover the highest signature.

    Args:
        programs: A command to run instead of cmkms, by replica ID.
        disk_bytes: The size of a dedicated disk for each home, or 0 for none.
    """
    oracle = Oracle([CHAIN])
    seen = []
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
        node.knows(await asyncio.to_thread(cluster.initialize))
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
    """Move a home to a small tmpfs and return its mount point."""
    disk = replica.home.with_name(f"{replica.home.name}-disk")
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size},mode=0700", "none", str(disk)], check=True)
    replica.home = Path(shutil.copytree(replica.home, disk / "home"))
    return disk


def _unmount(disk):
    subprocess.run(["umount", "--lazy", str(disk)], check=False)
