"""A simulated `KeyHome` for key rotation, which stores rotated keys in memory and loads them as the daemon does."""

from dataclasses import dataclass, field

from msgspec.structs import replace

from cmkms.config.rotated_keys import RotatedKey
from cmkms.core.votes.hrs import chain_and_hrs_of
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.monitoring.on_chain import OnChain
from cmkms.problems import Verbatim
from cmkms.replica.home.key_loading import LoadedKey
from tests.support.votes import CHAIN, KEY

_LOAD_SECONDS = 0.01


@dataclass
class Ledger:
    """The chain state visible through RPC, and everything that the rotated keys have signed."""

    validators: set = field(default_factory=lambda: {KEY.address})
    committed: dict = field(default_factory=dict)
    """The latest height with a precommit, by validator address."""
    signed: dict = field(default_factory=dict)

    def report(self, address):
        height = max(self.committed.values(), default=1)
        return OnChain(height, self.committed.get(address, 0), is_outside=address not in self.validators)


@dataclass
class Keyring:
    """A host's rotated keys, which persist across process restarts."""

    entries: dict = field(default_factory=dict)
    secrets: dict = field(default_factory=dict)
    ledger: Ledger | None = None
    """The chain state, set by key rotation tests. If it is None, the replicas have no RPC."""
    problem: str = ""
    """The reason that keys cannot be stored, if any."""


class LedgerKey(Ed25519Key):
    """A whole key that fails the test on a double-sign."""

    def __init__(self, seed, ledger):
        super().__init__(seed)
        self._ledger = ledger

    def sign(self, sign_bytes):
        if sign_bytes[0]:  # a leading zero byte marks a key request
            place = (self.address, *chain_and_hrs_of(sign_bytes))
            assert self._ledger.signed.setdefault(place, sign_bytes) == sign_bytes, f"double-sign at {place}"
        return super().sign(sign_bytes)


class LedgerRpc:
    """A fake `RpcNodes` that answers polls from the ledger, if there is one, and never reports votes."""

    names = ()
    reports = standstills = frozendict()
    are_all_own = False
    identifying = powers = ()

    def __init__(self, process, loaded):
        self._address = loaded.key.address
        self._ledger = process.host.keyring.ledger
        self.skipped = []

    def start(self, listener):
        self._listener = listener
        self.ask(0)

    def ask(self, height):
        if self._ledger is not None and not height:
            self._listener.report("node", self._ledger.report(self._address), ())

    def skip(self, height):
        self.skipped.append(height)

    def watch(self, **_):
        pass

    def query_power(self, _height):
        pass

    def problems(self, **_):
        return ()

    def close(self):
        self._ledger = None


class SimulatedKeyHome:
    def __init__(self, process):
        self._process = process
        self._keyring = process.host.keyring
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

    def retire(self, loaded, last_height, successor):
        self.stored[loaded.config.id] = RotatedKey(pub_key=loaded.key.pub_key.hex(), last_height=last_height)
        self.stored[successor] = replace(self.stored[successor], made_for="", is_discarded=False)

    def problem(self, _chain):
        return Verbatim(self._keyring.problem) if self._keyring.problem else None

    def load(self):
        """Add any stored keys that the replica is not serving yet."""
        replica = self._process.replica
        host = self._process.host
        for key_id in sorted(self._keyring.secrets.keys() - replica.keys.keys()):
            key = LedgerKey(self._keyring.secrets[key_id], self._keyring.ledger)
            files = replace(host.files, key_id=key_id, pub_key=key.pub_key, state_file=host.home.priv_dir / "next.json")
            replica.add_key(LoadedKey(replace(replica.keys[CHAIN].config, id=key_id, is_rotated=True), key, files))
        for open_key in replica.keys.values():
            open_key.rpc.ask(0)
