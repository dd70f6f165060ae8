"""What the daemon does around simulated replicas while a validator gets a new key."""

from functools import partial

from msgspec.structs import replace

from cmkms.core.guard.doubts import GuardClocks
from cmkms.core.guard.expected_guard import read_expected_guard
from cmkms.core.guard.status import GuardPhase
from cmkms.core.votes.hrs import place_of
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.monitoring.status import OnChain
from cmkms.replica.chain_state import OpenedChain
from cmkms.replica.guard_opening import open_guard
from cmkms.signing.answers import Signed
from cmkms.signing.pending_votes import PendingRequest
from tests.sim.cluster.hosts import Note
from tests.unit.signing.messages import CHAIN, prevote

NEXT = f"{CHAIN}#2"


class NewKey(Ed25519Key):
    """Keeps what was signed with it."""

    signed = {}  # noqa: RUF012 - each test clears it

    def sign(self, sign_bytes):
        place = place_of(sign_bytes)
        assert self.signed.setdefault(place, sign_bytes) == sign_bytes, f"two messages are signed at {place}"
        return super().sign(sign_bytes)


class Rotation:
    """What the daemon does around a replica: it stores a new key, and serves it, also after a restart."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.stored = {}
        self.committed = 0
        """The newest block with a precommit by the new key."""
        NewKey.signed.clear()

    def follow(self, name):
        process = self.cluster.process(name)
        process.replica.key_rotation.install = partial(self._install, process)
        if name in self.stored:
            self._serve(process)

    def _install(self, process, name, key, *, is_made):
        assert name == NEXT
        if process.host.name not in self.stored:
            self.stored[process.host.name] = NewKey(key.expose_secret()[:32])
            process.later(0.01, partial(self._serve, process, never_signed=is_made))

    def _serve(self, process, *, never_signed=False):
        host, key = process.host, self.stored[process.host.name]
        files = replace(host.files, chain_id=NEXT, pub_key=key.pub_key, state_file=host.home.priv_dir / "next.json")
        clocks = GuardClocks(wall=host.wall, monotonic=host.clock)
        guard = open_guard(files, host.disk, clocks=clocks)
        guard.load_liveness(partial(Note, host))
        config = replace(process.chain.config, id=NEXT)
        marker = read_expected_guard(files.marker_file)
        opened = OpenedChain(config, key, files, guard=guard, disk=host.disk, marker=marker, never_signed=never_signed)
        process.replica.add_chain(opened)
        on_chain = process.replica.chains[NEXT].on_chain
        on_chain.ask_nodes = lambda _height: on_chain.observe_node("node", OnChain(1, self.committed), ())

    def restart(self, name):
        self.cluster.start(name)
        self.follow(name)

    def sign(self, height, **vote):
        """Have the new key sign a vote for a node of any replica that runs."""
        answers = []
        process = self.cluster.running[height % len(self.cluster.running)]
        pending = PendingRequest(prevote(height, **vote), answers.append, lambda: answers.append(None))
        process.run(lambda: process.replica.chains[NEXT].signer.submit(pending))
        assert self.cluster.run(10, until=lambda: bool(answers)), self.cluster.lines[-20:]
        return isinstance(answers[0], Signed)

    @property
    def begun(self):
        chains = [process.replica.chains.get(NEXT) for process in self.cluster.running]
        return len(chains) == len(self.cluster.hosts) and all(
            chain is not None and chain.phase is GuardPhase.ARMED for chain in chains
        )
