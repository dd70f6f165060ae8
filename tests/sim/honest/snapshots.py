"""A cluster with a sentry, whose hosts can be restored from snapshots of their whole disks."""

from functools import partial
from shutil import copytree, rmtree
from tempfile import mkdtemp

from tests.sim.cluster.cluster import Cluster
from tests.sim.honest.chain import Chain, ChainRpc
from tests.sim.honest.scenario import ANSWER_SECONDS, BLOCK_SECONDS
from tests.support.votes import BLOCK_A, prevote


class Validator:
    """The replicas, their node and the chain. The cluster's judge fails the test on a double-sign."""

    def __init__(self, folder, size=3, *, threshold=0):
        self._folder = folder
        self.cluster = Cluster(folder, size, threshold=threshold)
        self.cluster.chain.jumps = True
        self.chain = Chain(self.cluster, "sentry")
        for host in self.cluster.hosts.values():
            host.rpc = partial(ChainRpc, self.chain)

    def ask(self, request):
        """Return True if the request is signed before the node gives up."""
        node = self.cluster.sentries[0]
        asked = node.ask(request)
        if not self.cluster.run(ANSWER_SECONDS, until=lambda: asked.answer is not None):
            node.give_up()
        return asked.signed

    def vote(self, block=BLOCK_A):
        """Request a prevote at the chain's height. A precommit would be shown to the replicas in a block."""
        signed = self.ask(prevote(self.chain.height, block=block))
        self.cluster.run(BLOCK_SECONDS)
        return signed

    def votes_after_new_blocks(self):
        """Advance by two blocks and vote. One is not enough after a sentry has shown a lost vote."""
        self.chain.go_on(2)
        self.cluster.run(1.5)
        return self.vote()

    def sign_blocks(self, count):
        for _ in range(count):
            assert self.vote(), f"height {self.chain.height} was not signed"
            self.chain.go_on()

    def snapshot(self, name):
        home = self.cluster.hosts[name].home.path
        return self.cluster.image(name), copytree(home, mkdtemp(dir=self._folder), dirs_exist_ok=True)

    def lose_all_and_restore(self, snapshots):
        """Cut the power to every host, and restore those in `snapshots` without starting them."""
        self.cluster.cut_power(*self.cluster.hosts)
        self.cluster.judge.allow_low_starting_points()
        for name, (image, files) in snapshots.items():
            home = self.cluster.hosts[name].home.path
            rmtree(home)
            copytree(files, home)
            self.cluster.roll_back(name, image)
