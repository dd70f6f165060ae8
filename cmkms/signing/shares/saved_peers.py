"""The local peer list, which determines who holds key shares, and the lists that peers have reported.

Peers' lists are used only to predict whether they would take part in a session.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from cmkms.problems import Problem
from cmkms.problems.shares import (
    FingerprintMissing,
    IdentityMismatch,
    OtherListsDiffer,
    RecipientsNotListed,
    SingleHolder,
    ThresholdDiffers,
)
from cmkms.signing.shares.shamir import usual_threshold
from cmkms.signing.shares.store import ShareStore

MIN_HOLDERS: Final = 2
"""The minimum number of holders. A single holder would have the whole key."""


class SavedPeers:
    """This host's peer list."""

    def __init__(self, me: str, identities: Mapping[str, bytes], store: ShareStore) -> None:
        """Create the list. `identities` maps each ID to its identity hash, if any; the threshold comes from `store`."""
        self.me: Final = me
        self.identities = identities
        self.members = tuple(sorted(identities))
        self.authenticated: Final[dict[str, bytes]] = {}
        """The last authenticated identity of each replica."""
        self.reported_lists: Final[dict[str, dict[str, bytes]]] = {}
        """The peers' lists, in the same form as `identities`."""
        self.peer_thresholds: Final[dict[str, int]] = {}
        """The peers' thresholds."""
        self._store = store

    def change(self, identities: Mapping[str, bytes]) -> None:
        self.identities = identities
        self.members = tuple(sorted(identities))

    @property
    def own_threshold(self) -> int:
        """The threshold for this list."""
        return self.threshold_for(len(self.members))

    def identity_of(self, member: str) -> bytes:
        """Return the listed identity of a replica, or empty bytes if it has none."""
        return self.identities.get(member, b"")

    def threshold_for(self, count: int) -> int:
        """Return the operator's threshold if it is a possible majority of `count` holders, or else the default."""
        configured = self._store.marker.threshold  # This is 0 if the operator has set none.
        is_majority = count // 2 < configured <= count
        return configured if is_majority else usual_threshold(count)

    def matches(self, machines: Mapping[str, bytes], threshold: int) -> bool:
        """Return True if the list already consists of these replicas, with this threshold."""
        return dict(self.identities) == dict(machines) and self.threshold_for(len(machines)) == threshold

    def why_ineligible(self, members: tuple[str, ...]) -> Problem | None:
        """Return the reason these replicas cannot receive shares, or None if they can."""
        others = [member for member in members if member != self.me]
        without_fingerprint = tuple(other for other in others if not self.identities.get(other))
        if without_fingerprint:
            return FingerprintMissing(without_fingerprint, self.me)
        authenticated = [other for other in others if other in self.authenticated]
        mismatched = tuple(other for other in authenticated if self.authenticated[other] != self.identities[other])
        if mismatched:
            return IdentityMismatch(mismatched, self.me)
        return SingleHolder() if len(members) < MIN_HOLDERS else None

    def objection_to(self, members: tuple[str, ...], threshold: int) -> Problem | None:
        """Return the reason this replica refuses to reshare to these members with this threshold, if any."""
        if not set(members).issubset(self.members):
            return RecipientsNotListed(self.members, members)
        if threshold != self.own_threshold:
            return ThresholdDiffers(self.own_threshold, threshold)
        return self.why_ineligible(members)

    def agrees(self, member: str) -> bool:
        """Return True unless a replica has reported a list or threshold that differs from ours."""
        if member == self.me or member not in self.reported_lists:
            return True
        their_list = self.reported_lists[member]
        if their_list.keys() != set(self.members):
            return False
        # Compare only the identities of the other replicas. The connection has authenticated the two of us.
        third_parties = their_list.keys() - {member, self.me}
        if any(their_list[name] != self.identities[name] for name in third_parties):
            return False
        return member not in self.peer_thresholds or self.peer_thresholds[member] == self.own_threshold

    def recipients(self, connected: Iterable[str]) -> tuple[str, ...]:
        """Return the replicas that should receive new shares during a membership change.

        Those that are offline or have another peer list are omitted, but only if the rest can afford to lose a share.
        """
        willing = tuple(member for member in self.members if member in {*connected} and self.agrees(member))
        return willing if len(willing) > self.own_threshold else self.members

    def disagreement(self, members: tuple[str, ...]) -> Problem | None:
        """Return a problem if any of these replicas has a list that differs from the local one."""
        others = tuple(member for member in members if not self.agrees(member))
        return OtherListsDiffer(others, self.members, self.own_threshold) if others else None
