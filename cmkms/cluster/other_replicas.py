"""This replica's view of its peers: their connections, their latest heartbeats and the route to the leader.

If the direct connection to the leader is down, the route goes through a third replica. This module performs no I/O; the
clock is passed in.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from math import inf
from typing import Final, NamedTuple

from msgspec import Struct, field
from msgspec.structs import replace

from cmkms.cluster.leadership import Leadership
from cmkms.cluster.peers.messages import Hello, KeyTable, NodeInfo, ProofReport, RelayedStatus, SigningTime, Status
from cmkms.common.access import ChainAccess
from cmkms.common.binary import quoted
from cmkms.common.reports import NodeSeen, NodeState
from cmkms.core.guard.status import GuardPhase, GuardStatus, ObservedGuard
from cmkms.core.votes.hrs import HRS
from cmkms.core.votes.names import ChainId, KeyId, chain_of
from cmkms.problems.signing import CutOff, Electing
from cmkms.signing.route_types import LocalLeader, NoLeader, Route, ViaPeer
from cmkms.signing.shares.messages import LatestReports

_COUNTED_PHASES: Final = {GuardPhase.BOUND, GuardPhase.ARMED}
"""The phases in which a guard counts toward an activation or a membership change."""

SILENT_SECONDS: Final = 0.5
"""Minimum silence before a peer counts as unresponsive. A healthy peer sends something at least every 300 ms."""

_RELAYED_SECONDS: Final = 3.0
"""How long a relayed status stays valid. Statuses are relayed every second."""


class OtherReplica(Struct):
    """A connected peer. `identity` is authenticated, and times are in seconds on `CLOCK_BOOTTIME`."""

    member: str
    identity: bytes
    release: str
    heard: float
    guards: dict[KeyId, GuardStatus]
    status: Status | None = None
    differences: tuple[str, ...] = ()
    asked: dict[KeyId, HRS] = field(default_factory=dict)
    """For each inactive key, the HRS that a node is requesting from this peer, or `NEVER`."""
    node_info: NodeInfo | None = None
    nodes: dict[ChainId, tuple[NodeSeen, ...]] = field(default_factory=dict)
    """The peer's view of its nodes, by chain."""
    served: frozenset[ChainId] = frozenset()
    """The chains for which it is serving a node."""
    ttl: float = 0.0
    """Its `default_ttl`."""
    listed: dict[str, bytes] = field(default_factory=dict)
    """Its peer list, mapping each ID to an identity (empty if there is no fingerprint)."""
    key_tables: dict[ChainId, KeyTable] = field(default_factory=dict)
    share_reports: LatestReports = field(default_factory=LatestReports)
    distrusts: dict[KeyId, bytes] = field(default_factory=dict)
    """For each key, the ID of the local guard file that the peer claims to have seen roll back."""
    proof_report: ProofReport | None = None
    starting_guards: frozenset[KeyId] = frozenset()
    """The keys in its latest `StartingGuards`."""
    proven_heights: dict[KeyId, int] = field(default_factory=dict)
    """The heights in its latest `ProvenGuards`."""
    signing_time: SigningTime | None = None
    first_access_query_at: float = inf
    access: dict[ChainId, tuple[float, ChainAccess]] = field(default_factory=dict)
    """Its latest `AccessReport` for each chain, with the time at which that arrived."""

    @property
    def has_reported(self) -> bool:
        """Whether the first reports of the session have all arrived."""
        return self.status is not None and self.node_info is not None

    def key_table(self, chain_id: ChainId) -> KeyTable:
        """Return the peer's report on a chain's keys, or an empty table."""
        return self.key_tables.get(chain_id, KeyTable())

    def update_node_info(self, node_info: NodeInfo) -> frozenset[ChainId]:
        """Store the peer's report on its keys and nodes, and return the chains that it started or stopped serving."""
        self.node_info = node_info
        nodes = defaultdict[ChainId, list[NodeSeen]](list)
        for node in node_info.nodes:
            nodes[node.chain_id].append(node)
        self.nodes = {chain_id: tuple(seen) for chain_id, seen in nodes.items()}
        served_chains = (
            chain_id for chain_id, seen in nodes.items() if any(node.state == NodeState.SERVED for node in seen)
        )
        previously_served = self.served
        self.served = frozenset(served_chains)
        return previously_served.symmetric_difference(self.served)


class RelayedPeer(NamedTuple):
    """A peer without a direct session, and the replica that relays its status."""

    via: str
    peer: OtherReplica


class OtherReplicas(Struct):
    """The set of all peers. `members` is the local peer list."""

    me: str
    members: tuple[str, ...]
    leadership: Leadership
    clock: Callable[[], float]
    trusts: Callable[[str, KeyId, bytes], bool]
    """Returns True if the guard file with the given ID has never been seen to roll back."""
    identities: Mapping[str, frozenset[bytes]] = frozendict()
    """The identities of the members of all current rosters, by ID. Empty until a key is active."""
    status_changes: int = 0
    """How many times a peer has reported a status that differs from its previous one."""
    _connected: dict[str, OtherReplica] = field(default_factory=dict)
    _ever_connected: set[str] = field(default_factory=set)
    """Every peer that has connected at least once."""
    _reported: dict[str, RelayedPeer] = field(default_factory=dict)

    def __iter__(self) -> Iterator[OtherReplica]:
        return iter(tuple(self._connected.values()))

    def get(self, member: str) -> OtherReplica | None:
        """Return a connected peer, or None."""
        return self._connected.get(member)

    def is_member(self, other: OtherReplica) -> bool:
        """Return True if a current roster lists this peer's identity, or if there is no roster yet.

        A session proves less than that. Its peer may be waiting to join, or may have been removed or replaced while
        some host's peer list still has its fingerprint.
        """
        return not self.identities or other.identity in self.identities.get(other.member, ())

    def up(self, member: str, identity: bytes, hello: Hello) -> OtherReplica:
        """Register a peer that has just connected, with what its hello reports."""
        guards = {report.key_id: report for report in hello.guards}
        listed = {line.id: line.identity for line in hello.members}
        other = OtherReplica(
            member,
            identity,
            release=hello.release,
            heard=self.clock(),
            guards=guards,
            ttl=hello.ttl_ms / 1000,
            listed=listed,
        )
        self._connected[member] = other
        self._ever_connected.add(member)
        return other

    def down(self, member: str) -> None:
        self._connected.pop(member, None)
        self._reported.pop(member, None)  # A relayed status may be older than what the session has shown.

    @property
    def names(self) -> tuple[str, ...]:
        """The IDs of the connected peers, sorted."""
        return tuple(sorted(self._connected))

    @property
    def hears(self) -> dict[str, frozenset[str]]:
        """For each replica, the peers that it reports having a session with."""
        relayed_peers = [relayed.peer for relayed in self._reported.values()]
        connected_peers = list(self)
        sessions_by_replica = {}
        for other in relayed_peers + connected_peers:  # A peer's own status overrides a relayed one.
            if other.status is not None:
                sessions_by_replica[other.member] = frozenset(other.status.hears)
        sessions_by_replica[self.me] = frozenset(self.names)
        return sessions_by_replica

    def absent(self) -> dict[str, str]:
        """Return the members that are not connected, each with a reason."""
        missing = [member for member in self.members if member != self.me and member not in self._connected]
        return {member: "no longer connected" if member in self._ever_connected else "never seen" for member in missing}

    def is_silent(self, other: OtherReplica) -> bool:
        """Return True if a connected peer has sent nothing for longer than a lease."""
        return self.clock() - other.heard > max(SILENT_SECONDS, self.leadership.election.timing.lease)

    @property
    def voters(self) -> list[OtherReplica]:
        """The connected peers that vote in elections."""
        return [other for other in self if other.member in self.leadership.members and self.is_member(other)]

    @property
    def heard(self) -> int:
        """The number of voters heard from recently, including this replica."""
        return 1 + sum(not self.is_silent(other) for other in self.voters)

    def majority_round_trip(self, round_trips: Mapping[str, float]) -> float:
        """Return the round-trip time to the nearest majority, or 0 if no majority is connected.

        A slow peer counts only if there is no majority without it. The last resort is a peer that has not been measured
        yet or has fallen silent, because nothing shows that it is near.
        """
        peers_needed = len(self.leadership.members) // 2  # This replica completes the majority.
        voters = self.voters
        if peers_needed == 0 or len(voters) < peers_needed:
            return 0.0
        now = self.clock()
        reliable: list[float] = []
        last_resort: list[float] = []
        for other in voters:
            seconds = round_trips.get(other.member, 0.0)
            is_unmeasured = not seconds
            if is_unmeasured or now - other.heard > SILENT_SECONDS:
                last_resort.append(seconds)
            else:
                reliable.append(seconds)
        best_first = sorted(reliable) + sorted(last_resort)
        return max(best_first[:peers_needed])

    @property
    def cut_off(self) -> bool:
        """Whether this replica is out of contact with a majority of the voters."""
        return self.heard <= len(self.leadership.members) // 2

    def guards(self, key_id: KeyId) -> dict[str, ObservedGuard]:
        """Return the connected peers' guards for a key.

        A guard that has been rolled back is omitted until its own replica reports it as unusable.
        """
        guards = {}
        for other in self._connected.values():
            report = other.guards.get(key_id)
            if report is None:
                continue
            is_rolled_back = report.phase in _COUNTED_PHASES and not self.trusts(other.member, key_id, report.file_id)
            if not is_rolled_back:
                guards[other.member] = ObservedGuard(other.member, other.identity, report)
        return guards

    def statuses_to_relay(self) -> Iterator[tuple[str, RelayedStatus]]:
        """Yield `(receiver, status)` pairs that tell each peer about the replicas that it has no session with."""
        for receiver, receiver_status in self._responsive_members():
            for other in self:
                if other.member == receiver or other.member in receiver_status.hears:
                    continue
                if other.status and other.node_info:
                    # `other.guards` also includes the watermark updates that have arrived since its last status.
                    full_status = replace(other.status, guards=tuple(other.guards.values()))
                    yield receiver, RelayedStatus(other.member, other.release, full_status, other.node_info)

    def report(self, by: str, reported: RelayedStatus) -> None:
        """Store a status that was relayed by the replica `by`."""
        known_third_parties = {*self.members, *self.leadership.members} - {self.me, by}
        if reported.member not in known_third_parties:
            return
        peer = OtherReplica(
            reported.member,
            identity=b"",  # Only a session authenticates an identity.
            release=reported.release,
            heard=self.clock(),
            guards={report.key_id: report for report in reported.status.guards},
            status=reported.status,
        )
        peer.update_node_info(reported.node_info)
        self._reported[reported.member] = RelayedPeer(by, peer)

    def reported(self, member: str) -> RelayedPeer | None:
        """Return a recent relayed status and the replica that relayed it, or None. For display only."""
        relayed = self._reported.get(member)
        if relayed is None or member in self._connected:
            return None
        return relayed if self.clock() - relayed.peer.heard <= _RELAYED_SECONDS else None

    def nodes(self, chain_id: ChainId, own: tuple[NodeSeen, ...]) -> dict[str, tuple[NodeSeen, ...]]:
        """Return each replica's view of a chain's nodes."""
        relayed = [self.reported(member) for member in self._reported]
        peers = list(self) + [entry.peer for entry in relayed if entry is not None]
        nodes_by_peer = {other.member: other.nodes.get(chain_id, ()) for other in peers if other.node_info is not None}
        return {self.me: own, **nodes_by_peer}

    def serving(self, chain_id: ChainId) -> list[str]:
        """Return the connected members that appear to be serving a node on this chain."""
        members = []
        for other in filter(self.is_member, self):
            has_nodes = other.status is not None and other.status.nodes > 0
            # A peer that has only just connected has yet to say on which chains its nodes are.
            if has_nodes and (chain_id in other.served or other.node_info is None):
                members.append(other.member)
        return members

    def is_able(self, member: str, key_id: KeyId) -> bool | None:
        """Return whether a peer reports reaching a quorum of a key's guards, or None if it has not reported."""
        relayed = self.reported(member)
        other = relayed.peer if relayed else self._connected.get(member)
        if other is None or other.status is None:
            return None
        return key_id in other.status.able

    def reaches(self, member: str) -> bool:
        return member in self._connected

    def route(self) -> Route:
        """Return the route to the leader (see `Routes.route`), preferring the local lease to peers' reports."""
        if self.leadership.leads:
            return LocalLeader()
        lease = self.leadership.lease
        if lease is not None and lease.leader in self._connected:
            return _direct_route(lease.leader, lease.term)
        reported = self._reported_route()
        if reported is not None:
            return reported
        if self.cut_off:
            return NoLeader(CutOff(self.heard, len(self.leadership.members)), cut_off=True)
        return NoLeader(Electing(), cut_off=False)

    def detour(self, route: ViaPeer) -> ViaPeer | None:
        """Return a route to the same leader through a peer that has a session with it, if there is one."""
        for member, status in self._responsive_members():
            if member != route.leader and route.leader in status.hears:
                return ViaPeer(member, route.leader, route.term)
        return None

    def leader(self) -> tuple[str, int]:
        """Return the current leader and its term, or `("", 0)` if the leader is unknown."""
        match self.route():
            case LocalLeader():
                return self.me, self.leadership.term
            case ViaPeer(leader=leader, term=term):
                return leader, term
            case NoLeader():
                return "", 0

    def _reported_route(self) -> ViaPeer | None:
        """Return a route to the leader of the newest term that a peer reports, or None if none is reachable."""
        newest: ViaPeer | None = None
        for member, status in self._responsive_members():
            leader = status.leader
            names_another_replica = leader not in {"", self.me}  # It is empty if the peer knows of no leader.
            if not names_another_replica:
                continue
            if newest is not None and status.term <= newest.term:
                continue
            if leader in self._connected:
                newest = _direct_route(leader, status.term)
            elif leader in status.hears:  # This peer has a session with the leader, so it can forward our requests.
                newest = ViaPeer(member, leader, status.term)
        return newest

    def _responsive_members(self) -> Iterator[tuple[str, Status]]:
        """Yield the status of each member that was heard from recently, sorted by ID."""
        for member, other in sorted(self._connected.items()):
            if other.status is not None and not self.is_silent(other) and self.is_member(other):
                yield member, other.status


def _direct_route(leader: str, term: int) -> ViaPeer:
    """Return the route whose first hop is the leader itself."""
    return ViaPeer(leader, leader, term)


def differences(other: OtherReplica, ours: Mapping[KeyId, bytes]) -> tuple[str, ...]:
    """Describe how a peer's chains differ from ours. `ours` maps each key ID to its key hash."""
    theirs = {report.key_id: report.key_hash for report in other.guards.values()}
    our_chains = {*map(chain_of, ours)}
    their_chains = {*map(chain_of, theirs)}
    messages = [f"chain {chain} is not configured on {other.member}" for chain in our_chains - their_chains]
    messages += [f"chain {quoted(chain)} is configured only on {other.member}" for chain in their_chains - our_chains]
    messages += [
        (
            f"chain {chain_of(key_id)} has a different consensus key on {other.member}; every replica needs the "
            "same key file"
        )
        for key_id in ours.keys() & theirs.keys()
        if ours[key_id] != theirs[key_id]
    ]
    return tuple(sorted(messages))
