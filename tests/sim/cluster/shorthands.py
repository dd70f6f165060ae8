"""Steps that tests of guard verification and custody have in common."""

from tests.sim.cluster.cluster import Cluster
from tests.support.votes import BLOCK_B, precommit, prevote


def signed_up_to(folder, height, *, size=3, threshold=0):
    cluster = Cluster(folder, size, threshold=threshold).up()
    assert cluster.ask(precommit(height)).signed
    cluster.run(0.5)
    cluster.chain.jumps = True
    return cluster


def are_signed(cluster, *heights, block=BLOCK_B):
    """Request a prevote at each height in turn, and return whether each was signed."""
    signed = []
    for height in heights:
        signed.append(cluster.ask(prevote(height, block=block)).signed)
        cluster.run(0.5)
    return signed


def stop_node(cluster):
    """Disconnect the node until its next request, and let the replicas notice."""
    cluster.sentries[0]._leave()
    cluster.run(2)


def restart(cluster, *, power=True):
    """Restart all replicas at once. A power failure also clears their liveness markers."""
    names = [process.host.name for process in cluster.running]
    cluster.cut_power(*names) if power else cluster.kill(*names)
    cluster.start()
    cluster.run(3)
