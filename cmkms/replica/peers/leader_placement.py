"""Decides which replica should lead: one with working guards, preferably the one that serves the node.

A request through another replica takes a round trip more. This replica only offers its leadership, and elections
decide. Pure.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from typing import Final

from cmkms.cluster.other_replicas import OtherReplica, OtherReplicas
from cmkms.core.errors import OperatorError
from cmkms.core.guard.roster_id import majority
from cmkms.core.guard.status import GuardPhase
from cmkms.core.votes.hrs import NEVER
from cmkms.core.votes.names import KeyId, chain_of, number_of
from cmkms.replica.chain.chain import Chain

LOOK_SECONDS: Final = 0.4
"""How often a leader without a node compares where requests come from. A transfer takes one or two round trips."""
LOOK_BESIDE_A_NODE_SECONDS: Final = 10.0
"""The same for a leader with a node, which may be quiet for a moment: of two nodes, both send requests."""
LOOK_AFTER_REQUEST_SECONDS: Final = 2.0
"""The same after an operator chose the leader."""
MIN_ASKED: Final = 4
"""So many requests through one other replica, and none from the own node, show that the own node does not vote."""


class LeaderPlacement:
    """Compares the replicas, and transfers the leadership to a better one."""

    def __init__(
        self,
        chains: Mapping[KeyId, Chain],
        others: OtherReplicas,
        clock: Callable[[], float],
        nodes: Callable[[], int],
        unserved: Collection[KeyId],
    ) -> None:
        """`nodes` counts the nodes that are served here. `unserved`: the chains that could not be opened here."""
        self._unserved = unserved
        self._chains = chains
        self._others = others
        self._clock = clock
        self._nodes = nodes
        self._looked = clock()
        self._resigned = False
        self._left = False
        self._next: str | None = None
        """The next leader, if an operator chose it."""

    # ------------------------------------------------------------------------------------------ what is done about it

    def resign(self) -> bool:
        """Never lead again in this process. Returns whether the leadership is being transferred."""
        self._resigned = True
        self.yield_leadership()
        leadership = self._others.leadership
        return leadership.leads and leadership.hand_over(self.better_leader())

    def hand_over(self, to: str | None) -> None:
        """Transfer the leadership on an operator's order; by default to the best replica. Raises OperatorError.

        A replica that does not lead first asks the leader to transfer it to this one.
        """
        leadership = self._others.leadership
        leader, _ = self._others.leader()
        if to and to == leader:
            raise OperatorError(f"{to} is the leader already")
        if to and to != self._others.me and not self._others.reaches(to):
            raise OperatorError(f"{to}: no such replica is connected")
        if not leadership.leads:
            if not leader:
                raise OperatorError("no replica is the leader: wait a moment")
            if not leadership.request_leadership(leader):
                raise OperatorError(f"{leader} is the leader: run this there")
            self._next = None if to == self._others.me else to
            # Nodes still ask the former leader, and some replicas do not know yet that it should not lead again.
            self._looked = self._clock() + LOOK_AFTER_REQUEST_SECONDS
            return
        if not leadership.hand_over(to or self.better_leader()):
            raise OperatorError("no other replica would follow at this moment; see `cmkms status`")
        self._left = True

    @property
    def has_handed_over(self) -> bool:
        """Whether the leadership was transferred on purpose, and has not returned since."""
        self._left = self._left and not self._others.leadership.leads
        return self._left or self._resigned

    def yield_leadership(self) -> None:
        """Offer the leadership to another replica if that is better."""
        # During a change of members every replica looks unfit for a moment. So only a lasting difference counts.
        changing = any(chain.guards.is_closed for chain in self._chains.values())
        fitter = None if changing else self.better_leader()
        self._others.leadership.yield_leadership(
            aside=self._resigned or bool(fitter), to=None if self._resigned else fitter
        )

    def reconsider(self) -> None:
        """Check again whether this replica should not lead, if it does not: there is news.

        With outdated knowledge two replicas would transfer the leadership back and forth until their next heartbeats.
        """
        if self._others.leadership.yields_leadership:
            self.yield_leadership()

    def offer(self) -> str | None:
        """Transfer the leadership to a better replica, if there is one. Returns which."""
        leadership = self._others.leadership
        if self._next and leadership.leads and self._clock() > self._looked:
            following, self._next = self._next, None
            with suppress(OperatorError):
                self.hand_over(following)
                return following
            return None
        # Also without the leadership, because requests before this replica led do not count.
        better = self.handover_target()
        return better if better and leadership.leads and leadership.hand_over(better) else None

    # -------------------------------------------------------------------------------------------------- who would be it

    def better_leader(self) -> str | None:
        """Return the replica that should lead instead of this one; None if this one is as good as any.

        The first criterion is the number of chains for which a replica reaches a majority of guards. The second is
        whether its own guards work.
        """
        heard = [other for other in self._others if self._clock() - other.heard <= self._others.quiet]
        wanted = self._without_replaced(self._signed_for(heard))
        chains = [chain for name, chain in self._chains.items() if name in wanted]
        able = sum(chain.was_able for chain in chains)
        sound = wanted <= self._chains.keys() and all(chain.healthy for chain in chains)
        ranks = {other.member: (_able(other, wanted), _is_sound(other, wanted)) for other in heard}
        best = max(ranks, key=lambda member: ranks[member], default="")
        return best if best and ranks[best] > (able, sound) else None

    def _signed_for(self, heard: Iterable[OtherReplica]) -> set[KeyId]:
        """Return the chains that the leader should serve: those here, and those that most other replicas have guards
        for.

        A chain that could not be opened here must not wait for a leader that does not know it. If a chain is not even
        configured here, the report of one replica is not enough: it could invent chains to become the best leader.
        """
        armed = Counter(
            key_id
            for other in heard
            for key_id in other.guards.keys() - self._chains.keys()
            if other.guards[key_id].phase is GuardPhase.ARMED
        )
        quorum = majority(len(self._others.leadership.members))
        return {*self._chains, *self._unserved, *(key_id for key_id, count in armed.items() if count >= quorum)}

    def _without_replaced(self, key_ids: Iterable[KeyId]) -> set[KeyId]:
        """Drop the keys that signed before the present one of their chain: replicas retire them at different times."""
        later = [
            key_id
            for key_id, chain in self._chains.items()
            if number_of(key_id) > 1 and chain.guards.highest_vote > NEVER
        ]
        signed = {chain_of(key_id): number_of(key_id) for key_id in sorted(later, key=number_of)}
        return {key_id for key_id in key_ids if not later or number_of(key_id) >= signed.get(chain_of(key_id), 1)}

    def handover_target(self) -> str | None:
        """Return the replica that should lead now; None if this one is the best, or if it is too early."""
        now = self._clock()
        if now - self._looked < LOOK_SECONDS or (now - self._looked < LOOK_BESIDE_A_NODE_SECONDS and self._nodes()):
            return None
        serves = self._nodes() > 0
        self._looked = now
        asked = sum((chain.signer.take_signed_counts() for chain in self._chains.values()), Counter[str]())
        if serves and asked[""]:
            return None
        own = self._without_replaced(self._chains)
        fit = (len(own), True)
        prompt = (
            other
            for other in self._others
            if self._others.leadership.election.is_prompt(other.member)
            if other.node_info is None or not other.node_info.left
        )
        sound = (other.member for other in prompt if (_able(other, own), _is_sound(other, own)) == fit)
        most = max(sound, key=lambda member: asked[member], default="")
        return most if asked[most] >= (MIN_ASKED if serves else 1) else None


def _able(other: OtherReplica, chains: Collection[KeyId]) -> int:
    return 0 if other.status is None else len({*other.status.able}.intersection(chains))


def _is_sound(other: OtherReplica, chains: Iterable[KeyId]) -> bool:
    claims = (other.guards.get(key_id) for key_id in chains)
    return all(claim is not None and claim.phase is GuardPhase.ARMED for claim in claims)
