"""A snapshot of a validator's keys on one chain."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from typing import Final

from cmkms.common.reports import KeyState
from cmkms.config.rotation import IN_SHARES, RotatedKey
from cmkms.core.guard.roster import Roster
from cmkms.core.votes.names import KeyId
from cmkms.replica.chain.chain import Chain
from cmkms.replica.home.key_lifecycle import key_in_use, key_states

MAX_LIVE_KEYS: Final = 8
"""Upper bound on live keys per chain.

Each has its own guards, so a malicious peer must not add keys endlessly.
"""


class ValidatorKeys:
    """A point-in-time view of one chain's keys.

    Attributes:
        served: The keys that this replica has loaded, oldest first.
        heights: The height of each served key's last vote, or 0.
        states: The state of every key that this replica has had for the chain, oldest first.
        in_use: The current signing key.
        stale: Pending keys that a membership change has invalidated, but that are not yet stored as discarded.
    """

    def __init__(self, served: Sequence[Chain], stored: Mapping[KeyId, RotatedKey]) -> None:
        self._stored = stored
        self.chain: Final = served[0].chain_id
        self.served: Final = {key.key_id: key for key in served}
        self.heights: Final = {key_id: key.guards.voted_height for key_id, key in self.served.items()}
        self.states: Final = key_states(self.chain, self.heights, stored)
        self.in_use: Final = self.served[key_in_use(self.heights, self.states)]
        self.stale: Final = [key_id for key_id in self.having(KeyState.PENDING) if self._has_other_members(key_id)]
        self.states.update(dict.fromkeys(self.stale, KeyState.DISCARDED))

    def entry(self, key_id: KeyId) -> RotatedKey:
        return self._stored.get(key_id, RotatedKey())

    def having(self, *states: KeyState) -> list[KeyId]:
        """Return the keys in any of the given states, oldest first."""
        return [key_id for key_id, state in self.states.items() if state in states]

    @property
    def pending(self) -> KeyId | None:
        return next(reversed(self.having(KeyState.PENDING)), None)

    @property
    def newest(self) -> KeyId:
        return next(reversed(self.states))

    @property
    def has_room(self) -> bool:
        return len(self.having(KeyState.PENDING, KeyState.SIGNING, KeyState.DISCARDED)) < MAX_LIVE_KEYS

    def is_in_shares(self, key_id: KeyId) -> bool:
        key = self.served.get(key_id)
        return self.entry(key_id).key == IN_SHARES if key is None else key.sharing is not None

    def new_entry(self) -> RotatedKey:
        """Return the `keys.json` entry for a new key, which ties it to the current members."""
        return RotatedKey(made_for=members_digest(self.in_use.roster))

    def _has_other_members(self, key_id: KeyId) -> bool:
        key, made_for = self.served.get(key_id), self.entry(key_id).made_for
        if self.in_use.roster is None or (key is None and not made_for):
            return False
        if key is not None and not made_for:  # An earlier release created it, so use its first roster.
            proofs = key.roster_change.proofs
            made_for = members_digest(proofs[0].before if proofs else key.roster)
        return made_for != members_digest(self.in_use.roster)


def members_digest(roster: Roster | None) -> str:
    """Return a digest of a roster's replicas. It is unaffected by a renewed guard or a new threshold."""
    members = () if roster is None else sorted((member.id, member.identity.hex()) for member in roster.members)
    return hashlib.sha256(repr(members).encode()).hexdigest()[:32]
