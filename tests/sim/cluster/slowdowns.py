"""Ways in which one simulated replica gets slow without failing, and the severities to try."""

from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.relayed_node import RELAY, RelayedNode

_CPU_SLICE = 0.01


def _ways(cluster, name):
    return [*cluster.links.around(name), *cluster.links.ways(RELAY, name)]


def link(cluster, name, one_way):
    cluster.links.slow_down(2 * one_way, _ways(cluster, name))


def peer_links(cluster, name, one_way):
    cluster.links.slow_down(2 * one_way, cluster.links.around(name))


def worsening_link(cluster, name, one_way):
    for step in range(1, 21):
        cluster.events.later(step / 2, lambda step=step: link(cluster, name, one_way * step / 20))


def loss(cluster, name, share):
    cluster.links.lossy.update(dict.fromkeys(_ways(cluster, name), share))


def disk(cluster, name, seconds):
    cluster.hosts[name].sync_seconds = seconds, seconds


def store(cluster, name, seconds):
    cluster.hosts[name].store_seconds = seconds


def erratic_store(cluster, name, seconds):
    """Make one request in three slow."""
    store(cluster, name, seconds if cluster.random.random() < 1 / 3 else 0.005)
    cluster.events.later(0.003, lambda: erratic_store(cluster, name, seconds))


def cpu(cluster, name, pause):
    """Let the process run only briefly, between pauses of about this many seconds."""

    def starve():
        cluster.stop(name)
        cluster.events.later(pause * cluster.random.uniform(0.5, 1.5), feed)

    def feed():
        cluster.resume(name)
        cluster.events.later(_CPU_SLICE, starve)

    starve()


_LINK_SECONDS = (0.02, 0.04, 0.07, 0.1, 0.13, 0.19, 0.25, 0.33, 0.5, 0.7, 1.0)
_DEVICE_SECONDS = (0.02, 0.05, 0.1, 0.2, 0.26, 0.33, 0.4, 0.5, 0.7, 0.95, 1.1, 2.0, 3.0)
SEVERITIES = {
    link: _LINK_SECONDS,
    peer_links: _LINK_SECONDS,
    worsening_link: (0.1, 0.3, 1.0),
    loss: (0.02, 0.05, 0.1, 0.2, 0.3, 0.5),
    disk: _DEVICE_SECONDS,
    store: _DEVICE_SECONDS,
    erratic_store: (0.1, 0.3, 0.6, 0.9),
    cpu: (0.02, 0.05, 0.1, 0.2, 0.3, 0.5, 1.0),
}


def relayed(folder, pace, size=3, *, has_stores=False, **options):
    """Return a cluster that has been signing through the relay for a while, and its node."""
    cluster = Cluster(folder, size, **options)
    for host in cluster.hosts.values():
        host.store_seconds = 0.005 if has_stores else None
    node = RelayedNode(cluster.up(), pace)
    assert not node.missed(5 * pace + cluster.random.uniform(0, pace))
    return cluster, node
