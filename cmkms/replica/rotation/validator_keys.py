"""A snapshot of a validator's keys on one chain."""

import hashlib
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from cmkms.cluster.other_replicas import OtherReplica
from cmkms.common.reports import KeyState
from cmkms.config.rotated_keys import IN_SHARES, RotatedKey
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.status import GuardStatus
from cmkms.core.votes.names import KeyId
from cmkms.replica.home.key_lifecycle import key_in_use, key_states, voted_height
from cmkms.replica.key.open_key import OpenKey

MAX_LIVE_KEYS: Final = 8
"""Upper bound on live keys per chain.

Each has its own guards, so a malicious peer must not add keys endlessly.
"""


class ValidatorKeys:
    """A point-in-time view of one chain's keys."""

    def __init__(self, served: Sequence[OpenKey], stored: Mapping[KeyId, RotatedKey]) -> None:
        self._stored = stored
        self.chain: Final = served[0].chain_id
        self.served: Final = {key.key_id: key for key in served}
        """The keys that this replica has loaded, oldest first."""
        self.last_vote_heights: Final = {key_id: last_vote(key) for key_id, key in self.served.items()}
        """The `last_vote` of each served key."""
        self.states: Final = key_states(self.chain, self.last_vote_heights, stored)
        """The state of every key that this replica has had for the chain, oldest first."""
        self.in_use: Final = self.served[key_in_use(self.last_vote_heights, self.states)]
        """The current signing key."""
        self.stale: Final = [key_id for key_id in self.in_state(KeyState.PENDING) if self._has_other_members(key_id)]
        """Pending keys that a membership change has invalidated, but that are not yet stored as discarded."""
        for key_id in self.stale:
            self.states[key_id] = KeyState.DISCARDED

    def entry(self, key_id: KeyId) -> RotatedKey:
        return self._stored.get(key_id, RotatedKey())

    def in_state(self, *states: KeyState) -> list[KeyId]:
        """Return the keys in any of the given states, oldest first."""
        return [key_id for key_id, state in self.states.items() if state in states]

    @property
    def pending(self) -> KeyId | None:
        """The newest pending key, or None if there is none."""
        return next(reversed(self.in_state(KeyState.PENDING)), None)

    @property
    def newest(self) -> KeyId:
        return next(reversed(self.states))

    @property
    def member_peers(self) -> list[OtherReplica]:
        """The connected peers that are members for the current key."""
        roster = self.in_use.roster
        identities = {} if roster is None else {member.id: member.identity for member in roster.members}
        return [other for other in self.in_use.guards.others if identities.get(other.member) == other.identity]

    @property
    def peer_majority(self) -> int:
        """The size of a majority of the current key's other members."""
        members = () if self.in_use.roster is None else self.in_use.roster.members
        peers = [member for member in members if member.id != self.in_use.files.member_id]
        return len(peers) // 2 + 1

    @property
    def has_room_for_key(self) -> bool:
        return len(self.in_state(KeyState.PENDING, KeyState.SIGNING, KeyState.DISCARDED)) < MAX_LIVE_KEYS

    def last_height(self, key_id: KeyId) -> int:
        """Return the last height that a key may have signed before the current key replaced it."""
        successor_height = self.last_vote_heights[self.in_use.key_id]
        return min(watermark_height(self.served[key_id]), successor_height - 1)

    def is_in_shares(self, key_id: KeyId) -> bool:
        key = self.served.get(key_id)
        if key is None:
            return self.entry(key_id).key == IN_SHARES
        return key.sharing is not None

    def new_entry(self) -> RotatedKey:
        """Return the `keys.json` entry for a new key, which ties it to the current members."""
        return RotatedKey(made_for=members_digest(self.in_use.roster))

    def _has_other_members(self, key_id: KeyId) -> bool:
        """Return True if the membership has changed since this key was created."""
        key = self.served.get(key_id)
        original_digest = self.entry(key_id).made_for
        if self.in_use.roster is None:
            return False
        if not original_digest:
            # Earlier releases did not record the members, so take them from the key's first roster.
            if key is None:
                return False
            proofs = key.roster_change.proofs
            original_digest = members_digest(proofs[0].before if proofs else key.roster)
        return original_digest != members_digest(self.in_use.roster)


def last_vote(key: OpenKey) -> int:
    """Return the height of a key's last known vote, according to this replica or a majority of its peers, or 0."""
    # A blocked (`is_blocked`) watermark has no sign-bytes, and so is not a vote.
    peers_height = _reported_height(key, lambda report: 0 if report.is_blocked else report.hrs.height)
    return max(voted_height(key.guard.record, key.signatures.last), peers_height)


def watermark_height(key: OpenKey) -> int:
    """Return a height above which the key has not voted. An operator may have raised it far beyond the last vote."""
    record = key.guard.record
    own_height = 0 if record is None else record.hrs.height
    return max(own_height, _reported_height(key, lambda report: report.hrs.height))


def _reported_height(key: OpenKey, height_of: Callable[[GuardStatus], int]) -> int:
    """Return the greatest height that a majority of the connected peers have reached with this key."""
    reports = [guard.report for guard in key.guards.peers.values() if guard.report.key_hash == key.files.key_hash]
    if not reports:
        return 0
    highest_first = sorted(map(height_of, reports), reverse=True)
    return highest_first[len(highest_first) // 2]  # More than half of the heights are at or above this one.


def members_digest(roster: Roster | None) -> str:
    """Return a digest of a roster's replicas. It is unaffected by a renewed guard or a new threshold."""
    members = () if roster is None else sorted((member.id, member.identity.hex()) for member in roster.members)
    return hashlib.sha256(repr(members).encode()).hexdigest()[:32]
