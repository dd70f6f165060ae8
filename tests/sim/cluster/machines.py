"""Up to five hosts with individual peer lists and identities, for testing membership changes."""

from random import Random

from cmkms.core.guard.status import GuardPhase
from cmkms.keys.identity import Identity
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.operators import empty_home, try_to_change
from tests.sim.cluster.peer_lists import each_by_its_own_list
from tests.support.votes import CHAIN, prevote

ANSWER_SECONDS = 30.0


class Machines:
    def __init__(self, folder, seed, monkeypatch):
        self.random = Random(seed)
        self.cluster = Cluster(folder, 5, seed=seed)
        self.hosts = self.cluster.hosts
        self.names = list(self.hosts)
        each_by_its_own_list(self.cluster, monkeypatch)

    def found(self, present):
        """Start and activate a cluster whose initial members are `present`."""
        cluster = self.cluster
        judge = self.cluster.judge
        self.list_at(present, present)
        cluster.start(*present)
        assert cluster.run(
            20, until=lambda: all(process.open_key.guard.phase is GuardPhase.ARMED for process in cluster.running)
        )
        judge._all = judge._names = present
        judge._size = len(present)
        judge.expect(cluster.running[0].open_key.guards.report.roster_id.hash, present)
        for host in self.hosts.values():
            host.never_signed = False
        assert cluster.ask(prevote(100), within=ANSWER_SECONDS).signed

    def list_at(self, names, peers):
        """Set the peer list of the hosts in `names`, effective at their next start."""
        for name in names:
            host = self.hosts[name]
            host.names = tuple(sorted({*peers, name}))
            host.__dict__.pop("files", None)

    def replace(self, name):
        """Replace a host with one that has the same replica ID, a new identity and an empty home."""
        host = self.hosts[name]
        self.cluster.kill(name)
        empty_home(host)
        for path in list(host.home.activation_marker(CHAIN).parent.iterdir()):
            path.unlink()
        host.never_signed = False
        host.key = Identity.from_seed(self.random.randbytes(32))
        host.__dict__.pop("files", None)

    def change(self, driver, members):
        """Run `cmkms cluster change` on `driver` with these members."""
        return try_to_change(self.cluster, driver, *members)
