"""A simulated replica's `KeyHome`: it stores rotated keys in memory, and serves them as the daemon does."""

from dataclasses import dataclass, field
from functools import partial

from msgspec.structs import replace

from cmkms.config.rotation import RotatedKey
from cmkms.core.guard.doubts import GuardClocks
from cmkms.core.guard.expected_guard import read_expected_guard
from cmkms.core.votes.hrs import place_of
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.monitoring.on_chain import OnChain
from cmkms.replica.chain_state import OpenedChain
from cmkms.replica.home.guard_opening import open_guard
from tests.unit.signing.messages import CHAIN, KEY

_LOAD_SECONDS = 0.01


@dataclass
class Ledger:
    """What the chain's RPC shows, and what the rotated keys have signed."""

    validators: set = field(default_factory=lambda: {KEY.address})
    committed: dict = field(default_factory=dict)
    """The newest block with a precommit, by address."""
    signed: dict = field(default_factory=dict)

    def report(self, address):
        height = max(self.committed.values(), default=1)
        return OnChain(height, self.committed.get(address, 0), is_outside=address not in self.validators)


@dataclass
class Keyring:
    """The rotated keys of one machine, which outlive its processes."""

    entries: dict = field(default_factory=dict)
    secrets: dict = field(default_factory=dict)
    ledger: Ledger | None = None
    """Set by tests that rotate. Without it, replicas have no RPC."""
    problem: str = ""
    """Why no key can be stored."""


class LedgerKey(Ed25519Key):
    """A whole key that fails the test at a double-sign."""

    def __init__(self, seed, ledger):
        super().__init__(seed)
        self._ledger = ledger

    def sign(self, sign_bytes):
        if sign_bytes[0]:  # Otherwise it is a key request.
            place = (self.address, *place_of(sign_bytes))
            assert self._ledger.signed.setdefault(place, sign_bytes) == sign_bytes, f"double-sign at {place}"
        return super().sign(sign_bytes)


class SimulatedKeyHome:
    def __init__(self, process, note):
        """`note` creates the liveness note of a guard."""
        self._process, self._note, self._keyring = process, note, process.host.keyring
        self.stored = self._keyring.entries
        if self._keyring.ledger is not None:
            process.later(0.0, self.load)

    def add(self, key_id, key, entry):
        if not self._keyring.problem and key_id not in self.stored:
            self._keyring.secrets[key_id] = key.expose_secret()[:32]
            self.stored[key_id] = replace(entry, key="memory")
            self._process.later(_LOAD_SECONDS, self.load)

    def discard(self, key_id, _reason, *, is_foreign=False):
        self.stored[key_id] = replace(self.stored[key_id], is_discarded=True, is_foreign=is_foreign)

    def retire(self, key, last_height, successor):
        self.stored[key.key_id] = RotatedKey(pub_key=key.key.pub_key.hex(), last_height=last_height)
        self.stored[successor] = replace(self.stored[successor], made_for="", is_discarded=False)

    def problem(self, _chain):
        return self._keyring.problem

    def load(self):
        """Serve the stored keys, and connect all keys to the ledger."""
        replica = self._process.replica
        for key_id in sorted(self._keyring.secrets.keys() - replica.chains.keys()):
            replica.add_chain(self._open(key_id))
        for key in replica.chains.values():
            key.on_chain.ask_nodes = partial(self._poll, key)
            self._poll(key, 0)

    def _poll(self, key, _height):
        key.on_chain.observe_node("node", self._keyring.ledger.report(key.key.address), ())

    def _open(self, key_id):
        host, key = self._process.host, LedgerKey(self._keyring.secrets[key_id], self._keyring.ledger)
        files = replace(host.files, key_id=key_id, pub_key=key.pub_key, state_file=host.home.priv_dir / "next.json")
        guard = open_guard(files, host.disk, clocks=GuardClocks(wall=host.wall, monotonic=host.clock))
        guard.load_liveness(self._note)
        config = replace(self._process.replica.chains[CHAIN].config, id=key_id, is_rotated=True)
        marker = read_expected_guard(files.marker_file)
        return OpenedChain(config, key, files, guard=guard, disk=host.disk, marker=marker)
