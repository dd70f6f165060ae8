"""One seeded run with honest operators and hosts, including restarts, restores and migrations. See README.md."""

from functools import partial
from random import Random

from msgspec import to_builtins

from cmkms.replica.control.requests import OpenHeight
from cmkms.signing.pending_votes import hrs_and_sign_bytes
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.control import operate
from tests.sim.honest.chain import TROUBLES, Chain, ChainRpc
from tests.support.votes import BLOCK_A, BLOCK_B, CHAIN, NIL, precommit, prevote

STEPS = 12
LIVES = [("sentry", True), ("sentry", False), ("own", True), ("own", False), ("none", False)]
"""Scenarios as (RPC endpoint, whether guards lose votes). Without an endpoint, the replicas sign without proof."""
ANSWER_SECONDS = 12.0
"""Time allowed for a response, including retries on other connections after the node's 5 s timeout."""
BLOCK_SECONDS = 0.5
COMMIT_SECONDS = 4.0
MOST_OLD_HEIGHTS = 3
"""The maximum number of old heights that a restarted node replays."""
AWAY_SECONDS = 35.0
MISSED = {"none": 1, "own": 2, "sentry": 1}
"""The maximum number of blocks that may be missed once all faults have cleared, by RPC endpoint."""


class Life:
    """A randomized run. With `forgets`, disks are restored and another signer temporarily uses the key."""

    def __init__(self, folder, seed, size, rpc, *, forgets, threshold=0):
        self.random = Random(seed)
        self.cluster = Cluster(folder, size, seed=seed, threshold=threshold)
        self.chain = Chain(self.cluster, rpc, needs_key=not forgets and self.random.random() < 0.3)
        for host in self.cluster.hosts.values():
            host.rpc = partial(ChainRpc, self.chain)
            host.settings = {"sign_without_proof": True} if rpc == "none" else {"rpc": (rpc,)}
        self._start()
        assert self.cluster.run(10, until=lambda: self.cluster.activated and bool(self.cluster.leader))
        self.cluster.chain.jumps = True
        self.node = self.cluster.sentries[0]
        self.round = 0
        self.images = {}
        self.steps = [self.sign, self.sign, self.restart, self.switch_off, self.fail]
        self.steps += [self.be_late, self.repeat_old_heights, self.leave_heights_out, self.be_away]
        if forgets:
            self.steps += [self.keep_a_snapshot, self.restore, self.restore_one, self.move]

    def run(self, steps):
        """Take `steps` random steps, then check that the key still signs."""
        self.sign()
        for _ in range(steps):
            self.random.choice(self.steps)()
        self.chain.trouble = ""
        self._start()
        self.cluster.run(3)
        if self.chain.needs_key and self.chain.rpc == "own":
            # After a reboot, no new block can come and no sentry can vouch for the guards, so an operator has to.
            self.ask(prevote(self.chain.height, self.round, BLOCK_A))
            operate(self.cluster.running[0].replica, to_builtins(OpenHeight(chain=CHAIN, height=self.chain.height)))
        missed = 0
        while not self.block():
            missed += 1
            assert missed <= MISSED[self.chain.rpc], f"all is well, and {missed} heights are not signed"

    # ---------------------------------------------------------------------------------------------------- node behavior

    def sign(self):
        for _ in range(self.random.randint(1, 4)):
            self.block()

    def be_late(self):
        """Vote nil, as a node does when it sees the other precommits before the block."""
        for _ in range(self.random.randint(1, 4)):
            self.ask(precommit(self.chain.height, block=NIL))
            self.chain.go_on()
            self.cluster.run(BLOCK_SECONDS)

    def repeat_old_heights(self):
        """Request votes at old heights, as a node does after replaying its WAL or being restored."""
        present = self.chain.height
        for height in range(max(1, present - self.random.randint(1, MOST_OLD_HEIGHTS)), present):
            self.chain.node = height
            self.ask(
                self.random.choice([prevote, precommit])(height, block=self.random.choice([BLOCK_A, BLOCK_B, NIL]))
            )
        self.chain.node = present

    def leave_heights_out(self):
        """Skip heights, as a node does when it receives blocks outside of consensus."""
        for _ in range(self.random.randint(1, 3)):
            self.block()
            if not self.chain.needs_key:
                self.chain.go_on()

    def be_away(self):
        """Disconnect the node from the signer for a while."""
        self.node._leave()
        self.cluster.run(self.random.choice([1.0, AWAY_SECONDS]))
        if not self.chain.needs_key:
            self.chain.go_on(self.random.randint(0, 30))

    # ------------------------------------------------------------------------------------------------------ host faults

    def restart(self):
        """Restart the replicas, either one by one or all at once."""
        self._trouble_sentry()
        names = [process.host.name for process in self.cluster.running]
        for group in self.random.choice([[names], [[name] for name in names]]):
            self.cluster.kill(*group)
            self._start(*group)
            self.cluster.run(3)

    def switch_off(self):
        """Shut one replica down for maintenance while the others sign."""
        if len(self.cluster.running) == len(self.cluster.hosts) > 1:
            self.cluster.leave(self.random.choice([*self.cluster.hosts]))
            self.sign()

    def fail(self):
        """Cut all power in the middle of a block. One host may come back late."""
        self.ask(prevote(self.chain.height, block=BLOCK_A))
        self._trouble_sentry()
        self.cluster.cut_power(*[process.host.name for process in self.cluster.running])
        self._come_back()

    def keep_a_snapshot(self):
        name = self.random.choice([*self.cluster.hosts])
        released = self.cluster.hosts[name].home.last_issued_file(CHAIN)
        self.images[name] = self.cluster.image(name), released.read_bytes() if released.exists() else None

    def restore(self):
        """Cut all power and restore each host that has a snapshot."""
        self._trouble_sentry()
        self.cluster.cut_power(*[process.host.name for process in self.cluster.running])
        for name, (image, released) in self.images.items():
            self.cluster.roll_back(name, image)
            path = self.cluster.hosts[name].home.last_issued_file(CHAIN)
            path.unlink(missing_ok=True)
            if released is not None:
                path.write_bytes(released)
        self.images.clear()
        self._come_back()

    def restore_one(self):
        """Restore one host and restart another that was offline, while the only host with every vote stays down."""
        if len(self.cluster.running) < len(self.cluster.hosts) or len(self.cluster.hosts) == 1:
            return
        self._trouble_sentry()
        restored, off, _ = self.random.sample([*self.cluster.hosts], 3)
        image = self.cluster.image(restored)
        self.cluster.leave(off)
        if self.random.random() < 0.5:
            self.sign()
        self.ask(prevote(self.chain.height, block=BLOCK_A))
        self.cluster.cut_power(*[process.host.name for process in self.cluster.running])
        self.cluster.roll_back(restored, image)
        self.cluster.hosts[restored].home.last_issued_file(CHAIN).unlink(missing_ok=True)
        self._start(off, restored)
        self.cluster.run(3)
        self.ask(prevote(self.chain.height, block=BLOCK_B))
        self.chain.go_on()

    def move(self):
        """Have another signer use the key for a few blocks and stop partway through one."""
        self.cluster.kill(*[process.host.name for process in self.cluster.running])
        for _ in range(self.random.randint(1, 3)):
            for vote in (prevote, precommit)[: self.random.randint(1, 2)]:
                sign_bytes = hrs_and_sign_bytes(vote(self.chain.height, 1))[1]
                self.cluster.judge.signed_elsewhere(sign_bytes, is_known=False)
            self.chain.go_on(self.random.randint(0, 1))
        self._come_back()

    def _trouble_sentry(self):
        if self.chain.rpc == "sentry":
            self.chain.trouble = self.random.choice(["", *TROUBLES])
            self.cluster.events.later(self.random.choice([1.0, 20.0]), lambda: setattr(self.chain, "trouble", ""))

    def _come_back(self):
        """Restart the replicas, then request a possibly different block at the current height."""
        if not self.chain.needs_key:
            self.chain.go_on(self.random.choice([0, 0, 1, 5]))
        away = self.random.choice([None, *self.cluster.hosts]) if len(self.cluster.hosts) > 1 else None
        self._start(*[name for name in self.cluster.hosts if name != away])
        self.cluster.run(self.random.choice([0.3, 3.0]))
        for vote in (prevote, precommit):
            self.ask(vote(self.chain.height, block=self.random.choice([BLOCK_A, BLOCK_B, NIL])))

    # ---------------------------------------------------------------------------------------------------------- helpers

    def _start(self, *names):
        for name in names or self.cluster.hosts:
            if self.cluster.hosts[name].process is None:
                self.cluster.start(name)

    def block(self):
        """Vote on the next block and return True if both votes were signed.

        If the chain needs this key, a failure moves it to the next round instead of the next height. Otherwise the
        other validators commit the block after `COMMIT_SECONDS`, even if a vote is still being held.
        """
        height = self.chain.height

        def commit():
            if self.chain.height == height:
                self.chain.go_on()

        if not self.chain.needs_key:
            self.cluster.events.later(COMMIT_SECONDS, commit)
        votes = [self.ask(vote(height, self.round, BLOCK_A)) for vote in (prevote, precommit)]
        self.round += 1
        if all(votes) or not self.chain.needs_key:
            commit()
            self.round = 0
        self.cluster.run(BLOCK_SECONDS)
        return all(votes)

    def ask(self, request):
        asked = self.node.ask(request)
        if not self.cluster.run(ANSWER_SECONDS, until=lambda: asked.answer is not None):
            self.node.give_up()
        return asked.signed
