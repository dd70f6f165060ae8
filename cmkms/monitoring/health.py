"""Whether the replicas could sign a vote, and how many more of them can fail. The guards never consult this.

A replica needs these answers for its own work, such as a key rotation. `cmkms.diagnosis` adds what the nodes and the
chain show.
"""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from itertools import combinations
from typing import Final

from msgspec import Struct

from cmkms.common.reports import NodeSeen, NodeState
from cmkms.core.votes.hrs import HRS, NEVER
from cmkms.problems import Problem
from cmkms.problems.signing import (
    AtReplica,
    KeyFails,
    LeaderCutOff,
    LeaderKeyFails,
    TooFew,
)

ELSEWHERE_SECONDS: Final = 10
"""How long a node may ignore us before we suspect that it is using another signer.

A node normally accepts a signer and sends a request within 4 s, or within 9 s of losing its previous signer.
"""


class Participant(Struct, frozen=True):
    """One replica's ability to take part in signing."""

    replica: str
    """The replica ID."""
    guard: Problem | None = None
    """Why its guard is not responding."""
    key: Problem | None = None
    """Why it cannot sign with its key or key share."""
    node: Problem | None = None
    """Why it cannot serve a node."""
    just_disconnected: bool = False
    """Whether it disconnected so recently that a node may still be waiting for its response."""
    is_offline: bool = False
    """Whether it is disconnected."""

    @property
    def trouble(self) -> Problem | None:
        """The reason, if any, why the replica cannot take part in signing."""
        return self.guard or self.key

    @property
    def problem(self) -> Problem | None:
        """The reason, if any, why the replica cannot take part in signing or cannot serve a node."""
        return self.trouble or self.node


class ClusterView(Struct, frozen=True):
    """One replica's view of the replicas that sign with a key."""

    participants: tuple[Participant, ...]
    """The members."""
    needed: int
    """The number of members that must accept a vote."""
    shared: bool = False
    """Whether those members also sign together with key shares. Otherwise the leader signs."""
    precondition: Problem | None = None
    """A precondition for signing that has not been met, such as activation."""
    why_no_leader: Problem | None = None
    """Why this replica cannot reach a leader."""
    leader: str = ""
    """The leader, if that is another replica."""
    is_able: bool = True
    """Whether the leader can sign, according to its own report or else this replica's view."""
    key: Problem | None = None
    """Why the leader's key cannot sign."""
    hears: Mapping[str, frozenset[str]] = {}
    """The peers that each replica reports being able to reach."""
    passed: HRS = NEVER
    """The HRS that a quorum of guards has reached. Nothing new can be signed at or below it."""

    @property
    def is_quorum_offline(self) -> bool:
        """Whether the members that this replica cannot reach would be enough to sign."""
        return sum(member.is_offline for member in self.participants) >= self.needed


@lru_cache(maxsize=32)
def fault_tolerance(
    participants: tuple[Participant, ...], needed: int, shared: bool, hears: tuple[tuple[str, frozenset[str]], ...]
) -> int:
    """Return how many replicas can fail, in any combination, without stopping signing.

    The arguments are the fields of a `ClusterView`, with `hears` as pairs so that the result can be cached.
    """
    for failures in range(1, len(participants) + 1):
        survivor_groups = combinations(participants, len(participants) - failures)
        if not all(_could_sign(group, needed, shared, dict(hears)) for group in survivor_groups):
            return failures - 1
    return len(participants)


def _could_sign(
    participants: tuple[Participant, ...], needed: int, shared: bool, hears: Mapping[str, frozenset[str]]
) -> bool:
    """Return True if one of these replicas could lead, with access to a quorum, a key and a node."""
    all_ids = frozenset(member.replica for member in participants)
    for leader in participants:
        if leader.is_offline:
            continue
        if leader.key and not shared:
            continue  # Its key has a problem, and a whole key signs only on the leader.
        reached = hears.get(leader.replica, all_ids)  # Without a report, assume that it reaches everyone.
        reachable = [
            member
            for member in participants
            if not member.is_offline and (member is leader or member.replica in reached)
        ]
        reaches_node = any(member.node is None for member in reachable)
        if reaches_node and _count_available(reachable, shared) >= needed:
            return True
    return False


def _count_available(members: Iterable[Participant], shared: bool) -> int:
    """Count the members that could be part of a quorum. With key shares, each needs its share as well as its guard."""
    return sum(not (member.trouble if shared else member.guard) for member in members)


def node_served_elsewhere(nodes: Mapping[str, tuple[NodeSeen, ...]], seconds: int = ELSEWHERE_SECONDS) -> str | None:
    """Return the address of a node that has kept every replica waiting for at least `seconds`, if any."""
    if not nodes:
        return None
    awaited_by_replica = [
        {node.address for node in seen if node.state == NodeState.WAITING and node.seconds >= seconds}
        for seen in nodes.values()
    ]
    awaited_by_all = set.intersection(*awaited_by_replica)
    return min(awaited_by_all, default=None)


def absences(participants: tuple[Participant, ...]) -> tuple[Problem, ...]:
    """Return the problem of each member that is not taking part."""
    return tuple(AtReplica(member.replica, member.problem) for member in participants if member.problem)


def why_unable(view: ClusterView) -> Problem | None:
    """Return why the cluster cannot sign, or None if it can."""
    if view.is_able and not view.why_no_leader:
        return None
    if view.precondition:
        return view.precondition
    if view.key:
        return LeaderKeyFails(view.leader, view.key) if view.leader else KeyFails(view.key)
    if _count_available(view.participants, view.shared) < view.needed:
        return TooFew(view.needed, len(view.participants), absences(view.participants))
    return view.why_no_leader or LeaderCutOff(view.leader)
