"""Keep the election's voters and the peer connections in step with the rosters."""

from collections import defaultdict
from collections.abc import Mapping
from itertools import zip_longest
from typing import Final

from cmkms.cluster.other_replicas import OtherReplicas
from cmkms.core.guard.roster import Roster
from cmkms.core.votes.names import KeyId
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.ports import PeerLinks


class Voters:
    """Admits a peer to elections and replication only while it is a connected member."""

    def __init__(
        self, keys: Mapping[KeyId, OpenKey], others: OtherReplicas, links: PeerLinks, raft_peers: set[str]
    ) -> None:
        """Maintain `raft_peers`, the set of peers to which Raft messages may be sent."""
        self._keys = keys
        self._others = others
        self._leadership = others.leadership
        self._links = links
        self._raft_peers = raft_peers
        self._rosters: list[Roster | None] = []
        self.stopping: Final[set[str]] = set()
        """The peers that have announced a graceful shutdown."""

    @property
    def has_roster(self) -> bool:
        return any(self._rosters)

    def follow_rosters(self) -> None:
        """Update the election voters and the peer connections whenever a roster changes."""
        rosters = [key.roster for key in self._keys.values()]
        is_unchanged = all(new is old for new, old in zip_longest(rosters, self._rosters))
        if is_unchanged:
            return
        self._rosters = rosters
        identities = _identities_by_member([roster for roster in rosters if roster is not None])
        self._others.identities = identities
        # Until a key is active, the peer list supplies the voters.
        self._leadership.set_voters(frozenset(identities or self._others.members))
        self.follow_connections()
        self._links.set_members(identities)

    def follow_connections(self) -> None:
        """Tell the election which members have connected or disconnected."""
        previous_members = self._raft_peers.copy()
        connected_members = {other.member for other in self._others if self._others.is_member(other)}
        self._raft_peers.clear()
        self._raft_peers.update(connected_members)
        for member in sorted(previous_members - connected_members):
            self._leadership.peer_down(member, goodbye=member in self.stopping)
        for member in sorted(connected_members - previous_members):
            self._leadership.peer_up(member)


def _identities_by_member(rosters: list[Roster]) -> dict[str, frozenset[bytes]]:
    identities = defaultdict[str, set[bytes]](set)
    for roster in rosters:
        for member in roster.members:
            identities[member.id].add(member.identity)
    return {member: frozenset(identities[member]) for member in identities}
