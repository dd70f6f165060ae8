"""The replicated view: the last signature issued for each key, and the current leader.

Merging is idempotent, commutative and associative, so lost, duplicated or reordered updates can only delay convergence.
Repeated sign requests are served from the view. Safety must never depend on it, because its contents are reported by
other replicas.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec import Struct

from cmkms.common.binary import NUMBER, Many, PeerProtocolError, Record, Sized, enumeration, name
from cmkms.core.votes.hrs import HRS, Step
from cmkms.core.votes.names import KeyId
from cmkms.keys.state_file import SignState

LEASE: Final = KeyId("")
"""The name under which the lease is tracked alongside the key IDs."""

MAX_CHAINS: Final = 256
"""Upper bound on the keys in a view, equal to the maximum number that a replica can serve."""

MAX_DELTA_BYTES: Final = 16 * 1024
"""Upper bound on one change in the log, well below the size at which pysyncobj splits an entry."""

MAX_VIEW_BYTES: Final = 240 * 1024
"""Upper bound on an encoded view, derived from the limits below."""

_CHAINS_IN_A_DELTA: Final = 16
"""The number of keys per delta. Each takes at most 900 bytes."""

_VERSION: Final = b"\x01"
_MAX_NAME: Final = 64
"""Upper bound on a chain ID or member ID. Neither exceeds 50 characters (see CometBFT's `types/genesis.go`)."""
_MAX_SIGN_BYTES: Final = 512
"""Upper bound on sign-bytes. Canonical votes and proposals need at most 232 (`core/guard/record_format.py`)."""
_MAX_SIGNATURE: Final = 256
"""Upper bound on a signature. Ed25519 needs 64 bytes."""
_MAX_LEASES: Final = 16
"""Upper bound on the leases in a view. Only the latest counts."""


class LeaseTaken(Struct, frozen=True, order=True):
    """Records that `leader` became the leader in `term`."""

    term: int
    leader: str


class _Issued(NamedTuple):
    key_id: KeyId
    state: SignState


class _Content(NamedTuple):
    chains: Sequence[_Issued]
    leases: Sequence[LeaseTaken]


def _check_signed(data: bytes) -> bytes:
    if not data:
        raise ValueError("it has empty sign-bytes or an empty signature")
    return data


_NAME: Final = name(_MAX_NAME, "I")
_CHAIN: Final = Record(
    _Issued,
    key_id=_NAME,
    state=Record(
        SignState,
        roster_number=NUMBER,
        hrs=Record(HRS, height=NUMBER, round=NUMBER, step=enumeration({step.value: step for step in Step})),
        sign_bytes=Sized("I", _MAX_SIGN_BYTES, decode=_check_signed),
        signature=Sized("I", _MAX_SIGNATURE, decode=_check_signed),
    ),
)
_CONTENT: Final = Record(
    _Content,
    chains=Many("H", MAX_CHAINS, _CHAIN),
    leases=Many("H", _MAX_LEASES, Record(LeaseTaken, term=NUMBER, leader=_NAME)),
)


class View:
    """The last signature issued for each key, and the latest leader."""

    def __init__(self, last_issued: Mapping[KeyId, SignState] | None = None, lease: LeaseTaken | None = None) -> None:
        self.states = dict(last_issued or {})
        self.lease = lease

    @property
    def names(self) -> set[KeyId]:
        """The IDs of the keys that have a signature, plus `LEASE` if there has been a leader."""
        return {*self.states, LEASE} if self.lease else {*self.states}

    def last_issued(self, key_id: KeyId) -> SignState | None:
        """Return the last known signature for a key."""
        return self.states.get(key_id)

    def encode(self, names: Iterable[KeyId] | None = None) -> bytes:
        """Encode the entries with these names, or all of them by default. A name is a key ID or `LEASE`."""
        selected = sorted(self.names if names is None else names)
        leases = [self.lease] if self.lease is not None and LEASE in selected else []
        chains = [_Issued(key_id, self.states[key_id]) for key_id in selected if key_id != LEASE]
        return _VERSION + _CONTENT.write(_Content(chains, leases))

    def deltas(self, names: Iterable[KeyId]) -> list[bytes]:
        """Encode the given entries in chunks of at most `MAX_DELTA_BYTES`."""
        entries = sorted(names)
        return [self.encode(entries[at : at + _CHAINS_IN_A_DELTA]) for at in range(0, len(entries), _CHAINS_IN_A_DELTA)]

    @staticmethod
    def decode(data: bytes) -> View:
        """Decode the output of `encode`. Raises `PeerError` if the data is invalid."""
        if len(data) > MAX_VIEW_BYTES or data[:1] != _VERSION:
            raise PeerProtocolError(f"invalid view: {len(data)} bytes, version {data[:1].hex() or 'none'}")
        content = _CONTENT.unpack(data, "a view", len(_VERSION))
        last_issued = {chain.key_id: chain.state for chain in content.chains}
        latest_lease = max(content.leases, default=None)
        return View(last_issued, latest_lease)


class LocalView(View):
    """A replica's own view, into which it merges the views of its peers.

    `admit(key_id, state)` verifies a signature from a peer and returns the state to store, or None.
    `on_advance(key_id)` is called after a merge has changed that key's entry.
    """

    def __init__(
        self, admit: Callable[[KeyId, SignState], SignState | None], on_advance: Callable[[KeyId], None]
    ) -> None:
        super().__init__()
        self._admit = admit
        self._on_advance = on_advance

    def merge(self, updates: View | bytes) -> set[KeyId]:
        """Merge another view and return the names of the changed entries. Raises `PeerError` for invalid bytes."""
        other = updates if isinstance(updates, View) else View.decode(updates)
        advanced = []
        for key_id, state in sorted(other.states.items()):
            was_stored = self._store_if_newer(key_id, state)
            if was_stored:
                advanced.append(key_id)
        changed = set(advanced)
        has_newer_lease = other.lease is not None and (self.lease is None or other.lease > self.lease)
        if has_newer_lease:
            self.lease = other.lease
            changed.add(LEASE)
        for key_id in advanced:
            self._on_advance(key_id)
        return changed

    def _store_if_newer(self, key_id: KeyId, state: SignState) -> bool:
        """Store a key's last signature if it is newer than ours and passes verification. Return True if so."""
        current = self.states.get(key_id)
        if not _is_newer(state, current):
            return False
        admitted = self._admit(key_id, state)  # It may return a different state, so compare again.
        if admitted is None or not _is_newer(admitted, current):
            return False
        self.states[key_id] = admitted
        return True


def _is_newer(state: SignState, current: SignState | None) -> bool:
    return current is None or _order(state) > _order(current)


def _order(state: SignState) -> tuple[tuple[int, HRS], bytes, bytes]:
    """Return the sort key for a key's states.

    The bytes only break ties. Which state wins does not matter, since guards accept one vote per roster and HRS.
    """
    return state.order, state.sign_bytes or b"", state.signature or b""
