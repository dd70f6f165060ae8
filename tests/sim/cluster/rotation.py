"""A simulated cluster with helpers that drive a key rotation."""

from cmkms.core.errors import OperatorError
from cmkms.core.votes.hrs import end_of
from cmkms.signing.answers import Signed
from cmkms.signing.pending_votes import PendingRequest
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.keyring import Ledger
from tests.support.votes import CHAIN, prevote

NEXT = f"{CHAIN}#2"
"""The ID of the key that the first rotation creates."""


class RotationCluster:
    """Three replicas that have signed height 10, with helpers for operator actions."""

    def __init__(self, folder, seed=1):
        self.cluster = Cluster(folder, 3, seed=seed)
        self.ledger = Ledger()
        self.names = list(self.cluster.hosts)
        for host in self.cluster.hosts.values():
            host.keyring.ledger = self.ledger
        self.cluster.up()
        assert self.cluster.ask(prevote(10)).signed

    def on(self, name, job):
        """Run `job(rotation, keys)` on a replica and return its result."""
        process = self.cluster.process(name)
        results = []
        rotation = process.replica.key_rotation

        def run():
            try:
                results.append(job(rotation, rotation.keys(CHAIN)))
            except OperatorError as error:
                results.append(error)

        process.run(run)
        self.cluster.run(1, until=lambda: bool(results))
        if isinstance(results[0], OperatorError):
            raise results[0]
        return results[0]

    def rotate(self, name, seconds=10):
        """Poll as `cmkms key rotate` does, and return the key ID and the last obstacle, if any."""
        key_id = self.on(name, lambda rotation, keys: rotation.plan(keys, shares=False).key_id)
        for _ in range(int(seconds * 10)):
            obstacle = self.on(name, lambda rotation, keys: rotation.advance(keys, key_id, shares=False))
            if obstacle is None:
                break
            self.cluster.run(0.1)
        return key_id, obstacle

    def states(self, key_id):
        return {process.replica.key_rotation.keys(CHAIN).states.get(key_id) for process in self.cluster.running}

    def becomes(self, key_id, state):
        return self.cluster.run(5, until=lambda: self.states(key_id) == {state})

    def address(self, key_id):
        return self.cluster.running[0].replica.keys[key_id].address

    def sign(self, key_id, *heights):
        """Request a prevote at each height through alternating replicas, and return how many were signed."""
        answers = []
        for count, height in enumerate(heights):
            process = self.cluster.running[height % len(self.cluster.running)]
            pending = PendingRequest(prevote(height), answers.append, lambda: answers.append(None))
            process.run(lambda process=process, pending=pending: process.replica.keys[key_id].signer.submit(pending))
            assert self.cluster.run(10, until=lambda count=count: len(answers) > count), self.cluster.lines[-20:]
        return sum(isinstance(answer, Signed) for answer in answers)

    def apply_transaction(self, key_id):
        """Make the chain use this key for 30 blocks."""
        self.ledger.validators = {self.address(key_id)}
        assert self.sign(key_id, 12, 41) == 2
        self.ledger.committed[self.address(key_id)] = 41

    def send(self, sender, message):
        """Send a forged message from one replica to the others."""
        process = self.cluster.process(sender)
        for name in self.cluster.others_than(sender):
            process.run(lambda name=name: process.network.send(name, message))
        self.cluster.run(0.5)

    def raise_watermarks(self, key_id, height):
        """Block a key up to `height` on every replica, as an operator's command or an unsigned state file does."""
        for process in self.cluster.running:
            guard = process.replica.keys[key_id].guard
            process.run(lambda guard=guard: guard.raise_to(end_of(height), None))
        self.cluster.run(2)

    def poll(self, *key_ids):
        for process in self.cluster.running:
            for key_id in key_ids:
                process.run(lambda rpc=process.replica.keys[key_id].rpc: rpc.ask(0))

    def is_foreign(self, key_id):
        return {host.keyring.entries[key_id].is_foreign for host in self.cluster.hosts.values()}

    def lose_key(self, name, key_id):
        self.cluster.kill(name)
        keyring = self.cluster.hosts[name].keyring
        keyring.secrets.pop(key_id)
        keyring.entries.clear()
