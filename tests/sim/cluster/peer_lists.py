"""A simulated network in which each replica has its own peer list, as happens while operators edit them."""

from tests.sim.cluster.process import PeerLinks


class _Listed:
    """A view of the network that is limited to one replica's peer list."""

    def __init__(self, links, names):
        self._links = links
        self.hosts = {name: links.hosts[name] for name in names}

    def __getattr__(self, name):
        return getattr(self._links, name)


class _ListedLinks(PeerLinks):
    def __init__(self, process, links, setup):
        super().__init__(process, _Listed(links, process.host.names), setup)


def each_by_its_own_list(cluster, monkeypatch):
    """Make replicas dial only the peers in `Host.names`, and connect only if both sides know the other's identity."""
    links = cluster.links
    shake = links._shake_hands

    def started(process):
        for far in process.host.names:
            if process.host.name < far:
                links.dial_later(process, far)

    def knows(one, other):
        known = one.network._links.get(other.host.name)
        return known is not None and known.is_known_by(other.host.key.public_key)

    def shake_hands(near, far):
        if near.alive and far.alive and not (knows(near, far) and knows(far, near)):
            links.dial_later(near, far.host.name)
        else:
            shake(near, far)

    monkeypatch.setattr("tests.sim.cluster.process.PeerLinks", _ListedLinks)
    for host in cluster.hosts.values():
        host.pinned = cluster.hosts
    monkeypatch.setattr(links, "started", started)
    monkeypatch.setattr(links, "_shake_hands", shake_hands)
