"""The state of the other replicas: connections, last heartbeats, and the route to the leader.

The route leads through a third replica if the direct connection is down. Pure; the clock is passed in.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from cmkms.cluster.compat import chain_of_node, serves_unknown_nodes
from cmkms.cluster.leadership import Leadership
from cmkms.cluster.peers.messages import Hello, KeyTable, NodeInfo, RelayedStatus, Status
from cmkms.common.binary import quoted
from cmkms.common.reports import NodeSeen
from cmkms.core.guard.status import GuardPhase, GuardStatus, ObservedGuard
from cmkms.core.votes.hrs import HRS
from cmkms.core.votes.names import ChainId, KeyId, chain_of
from cmkms.problems.signing import CutOff, Electing
from cmkms.signing.routing import LocalLeader, NoLeader, Route, ViaPeer

_COUNTED: Final = {GuardPhase.BOUND, GuardPhase.ARMED}
"""Guards in these phases count for activations and changes."""


_RELAYED_SECONDS: Final = 3.0
"""Relayed statuses come every second."""


class OtherReplica(Struct):
    """Another replica with a session. `identity` is authenticated; times are CLOCK_BOOTTIME seconds."""

    member: str
    identity: bytes
    release: str
    heard: float
    guards: dict[KeyId, GuardStatus]
    status: Status | None = None
    differences: tuple[str, ...] = ()
    asked: dict[KeyId, HRS] = field(default_factory=dict)
    """What a node requests there, by key that is not activated; or `NEVER`."""
    node_info: NodeInfo | None = None
    """None from an older release."""
    nodes: dict[ChainId, tuple[NodeSeen, ...]] = field(default_factory=dict)
    """How its nodes look from there, by chain."""
    served: frozenset[ChainId] = frozenset()
    """The chains of which a node is connected there."""
    too_far: float = 0.0
    """See `LatencyWarning`."""
    accepts_watermark_updates: bool = False
    listed: dict[str, bytes] = field(default_factory=dict)
    """Its peer list when it connected: the identities by id, empty without a fingerprint."""
    key_tables: dict[ChainId, KeyTable] = field(default_factory=dict)
    """By chain. Empty if its release sends none."""

    def key_table(self, chain_id: ChainId) -> KeyTable:
        """Return what it reports about the keys of a chain, or an empty table."""
        return self.key_tables.get(chain_id, KeyTable())

    def update_node_info(self, node_info: NodeInfo) -> frozenset[ChainId]:
        """Store what it reports about its keys and nodes. Returns the chains that it began or ceased to serve."""
        self.node_info, nodes = node_info, defaultdict[ChainId, list[NodeSeen]](list)
        for node in node_info.nodes:
            nodes[chain_of_node(node)].append(node)
        self.nodes = {chain_id: tuple(seen) for chain_id, seen in nodes.items()}
        served = (chain_id for chain_id, seen in nodes.items() if any(node.state == "served" for node in seen))
        before, self.served = self.served, frozenset(served)
        return before ^ self.served


class OtherReplicas(Struct):
    """All other replicas. `members`: this machine's own peer list.

    `quiet`: seconds without a message after which a connected replica does not count as heard.
    """

    me: str
    members: tuple[str, ...]
    leadership: Leadership
    clock: Callable[[], float]
    quiet: float
    trusts: Callable[[str, KeyId, bytes], bool]
    """Whether a replica's guard, by its nonce, was never seen rolled back."""
    _connected: dict[str, OtherReplica] = field(default_factory=dict)
    _seen: set[str] = field(default_factory=set)
    """All replicas that were ever connected."""
    _reported: dict[str, tuple[str, OtherReplica]] = field(default_factory=dict)
    """Replicas without a session, with the replica that reports them."""

    def __iter__(self) -> Iterator[OtherReplica]:
        return iter(tuple(self._connected.values()))

    def get(self, member: str) -> OtherReplica | None:
        """Return a connected replica, or None."""
        return self._connected.get(member)

    def up(self, member: str, identity: bytes, hello: Hello) -> OtherReplica:
        guards = {claim.chain_id: claim for claim in hello.guards}
        listed = {line.id: line.identity for line in hello.members}
        other = OtherReplica(member, identity, hello.release, self.clock(), guards, listed=listed)
        self._connected[member] = other
        self._seen.add(member)
        return other

    def down(self, member: str) -> None:
        self._connected.pop(member, None)

    @property
    def names(self) -> tuple[str, ...]:
        """The connected replicas, in order."""
        return tuple(sorted(self._connected))

    @property
    def hears(self) -> dict[str, frozenset[str]]:
        """Which replicas each replica has a session with, by its own report."""
        reported = (other for _, other in self._reported.values())
        by_report = {
            other.member: frozenset(other.status.hears) for other in (*reported, *self) if other.status is not None
        }
        return by_report | {self.me: frozenset(self.names)}

    def absent(self) -> dict[str, str]:
        """Return why each other member is not connected."""
        missing = [member for member in self.members if member != self.me and member not in self._connected]
        return {member: "not connected any more" if member in self._seen else "never seen" for member in missing}

    @property
    def heard(self) -> int:
        """How many voters, this one included, were heard recently."""
        now, voters = self.clock(), self.leadership.members
        return 1 + sum(now - other.heard <= self.quiet for other in self._connected.values() if other.member in voters)

    @property
    def cut_off(self) -> bool:
        """Whether this replica hears no majority of the voters."""
        return self.heard <= len(self.leadership.members) // 2

    def guards(self, key_id: KeyId) -> dict[str, ObservedGuard]:
        """Return the guards of a chain at connected replicas.

        A guard that was rolled back is omitted until its own replica reports it.
        """
        return {
            other.member: ObservedGuard(other.member, other.identity, claim)
            for other in self._connected.values()
            if (claim := other.guards.get(key_id)) is not None
            and (claim.phase not in _COUNTED or self.trusts(other.member, key_id, claim.nonce))
        }

    def statuses_to_relay(self) -> Iterator[tuple[str, RelayedStatus]]:
        """Yield the statuses to relay: to each receiver, those of replicas that it has no session with."""
        for receiver, status in self._recently_heard():
            for other in self:
                if other.member not in {receiver, *status.hears} and other.status and other.node_info:
                    reported = replace(other.status, guards=tuple(other.guards.values()))
                    yield receiver, RelayedStatus(other.member, other.release, reported, other.node_info)

    def report(self, by: str, reported: RelayedStatus) -> None:
        """Store a status that another replica relays."""
        if reported.member in {*self.members, *self.leadership.members} - {self.me, by}:
            guards = {claim.chain_id: claim for claim in reported.status.guards}
            seen = OtherReplica(reported.member, b"", reported.release, self.clock(), guards, reported.status)
            seen.update_node_info(reported.node_info)
            self._reported[reported.member] = by, seen

    def reported(self, member: str) -> tuple[str, OtherReplica] | None:
        """Return a relayed status that is recent, with its relay; None if there is none. For display only."""
        found = None if member in self._connected else self._reported.get(member)
        return found if found and self.clock() - found[1].heard <= _RELAYED_SECONDS else None

    def nodes(self, chain_id: ChainId, own: tuple[NodeSeen, ...]) -> dict[str, tuple[NodeSeen, ...]]:
        """Return how each replica sees the nodes of a chain; empty if one of an older release may serve them."""
        if any(map(serves_unknown_nodes, self)):
            return {}
        seen = [*self, *(found[1] for member in self._reported if (found := self.reported(member)))]
        reported = {other.member: other.nodes.get(chain_id, ()) for other in seen if other.node_info is not None}
        return {self.me: own, **reported}

    def serving(self, chain_id: ChainId) -> list[str]:
        """Return the connected replicas that seem to serve a node of this chain."""
        return [
            other.member
            for other in self
            if serves_unknown_nodes(other)
            or (other.status is not None and other.status.nodes and chain_id in other.served)
        ]

    def is_able(self, member: str, key_id: KeyId) -> bool | None:
        """Return whether another replica reaches enough guards of a chain, by its own report; None if there is none."""
        found = self.reported(member)
        other = found[1] if found else self._connected.get(member)
        if other is None or other.status is None:
            return None
        return key_id in other.status.able

    def reaches(self, member: str) -> bool:
        return member in self._connected

    def route(self) -> Route:
        """See `Routes.route`: by the own lease first, then by the reports of the others."""
        if self.leadership.leads:
            return LocalLeader()
        lease = self.leadership.lease
        if lease is not None and lease.holder in self._connected:
            return ViaPeer(lease.holder, lease.holder, lease.term)
        reported = self._reported_route()
        if reported is not None:
            return reported
        if self.cut_off:
            return NoLeader(CutOff(self.heard, len(self.leadership.members)), cut_off=True)
        return NoLeader(Electing(), cut_off=False)

    def detour(self, route: ViaPeer) -> ViaPeer | None:
        for member, status in self._recently_heard():
            if member != route.leader and route.leader in status.hears:
                return ViaPeer(member, route.leader, route.term)
        return None

    def leader(self) -> tuple[str, int]:
        """Return the current leader and its term; empty and 0 if unknown."""
        match self.route():
            case LocalLeader():
                return self.me, self.leadership.term
            case ViaPeer(leader=leader, term=term):
                return leader, term
            case NoLeader():
                return "", 0

    def _reported_route(self) -> ViaPeer | None:
        """Return the route to the leader that others report: direct, or through one of them."""
        found: ViaPeer | None = None
        for member, status in self._recently_heard():
            leader = status.leader
            if leader in {"", self.me} or (found is not None and status.term <= found.term):
                continue
            if leader in self._connected:
                found = ViaPeer(leader, leader, status.term)
            elif leader in status.hears:
                found = ViaPeer(member, leader, status.term)
        return found

    def _recently_heard(self) -> Iterator[tuple[str, Status]]:
        """Yield the status of each replica that was heard recently, in order of their ids."""
        now = self.clock()
        for member, other in sorted(self._connected.items()):
            if other.status is not None and now - other.heard <= self.quiet:
                yield member, other.status


def differences(other: OtherReplica, ours: Mapping[KeyId, bytes]) -> tuple[str, ...]:
    """Return how the chains of another replica differ from ours. `ours` has the hash of each key, by key id."""
    theirs = {claim.chain_id: claim.key_hash for claim in other.guards.values()}
    here, there = {*map(chain_of, ours)}, {*map(chain_of, theirs)}
    found = [f"chain {chain} is not configured at {other.member}" for chain in here - there]
    found += [f"chain {quoted(chain)} is configured only at {other.member}" for chain in there - here]
    found += [
        f"chain {chain_of(key_id)} has another consensus key at {other.member}: every replica needs the same key file"
        for key_id in ours.keys() & theirs.keys()
        if ours[key_id] != theirs[key_id]
    ]
    return tuple(sorted(found))
