"""Leader placement: prefer a replica with working guards, ideally the replica that is connected to the node.

Forwarding a request through another replica costs an extra round trip. This replica only offers a leadership transfer;
the leader election decides the outcome. This module performs no I/O.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from typing import Final

from cmkms.cluster.peer_state import OtherReplica, OtherReplicas
from cmkms.core.errors import OperatorError
from cmkms.core.guard.roster_id import majority
from cmkms.core.guard.status import GuardPhase
from cmkms.core.votes.hrs import NEVER, Step
from cmkms.core.votes.names import KeyId, chain_of, number_of
from cmkms.replica.chain.chain import Chain

LOOK_SECONDS: Final = 0.4
"""How often a leader without a node checks where requests come from."""
LOOK_BESIDE_A_NODE_SECONDS: Final = 10.0
"""The check interval for a leader with a node. It is longer because one of two voting nodes may pause briefly."""
LOOK_AFTER_REQUEST_SECONDS: Final = 2.0
"""How long the check is delayed after an operator has chosen the leader."""
MIN_ASKED: Final = 4
"""Requests via a single peer, with none from the local node, after which we assume that our node is not voting."""
_VOTING_STRETCHES: Final = 2
"""How long a transfer waits for a precommit, in units of `Timing.stretch`. That covers three forwarded requests."""


class LeaderPlacement:
    """Ranks the replicas and transfers leadership to a better candidate."""

    def __init__(
        self,
        chains: Mapping[KeyId, Chain],
        others: OtherReplicas,
        clock: Callable[[], float],
        nodes: Callable[[], int],
        unserved: Collection[KeyId],
        is_slow: Callable[[], bool],
    ) -> None:
        """Initialize the placement.

        `nodes` counts the locally served nodes, and `unserved` lists keys that failed to open. `is_slow` tells whether
        the local disk, network or key store is slow.
        """
        self._is_slow = is_slow
        self._unserved = unserved
        self._chains = chains
        self._others = others
        self._clock = clock
        self._nodes = nodes
        self._looked = clock()
        self._resigned = False
        self._left = False
        self._next: str | None = None
        """The next leader, if an operator has chosen one."""

    # ---------------------------------------------------------------------------------------------------------- actions

    def resign(self) -> bool:
        """Give up leadership for the rest of this process. Return True if a transfer has started."""
        self._resigned = True
        self.yield_leadership()
        leadership = self._others.leadership
        return leadership.leads and leadership.hand_over(self.better_leader())

    def hand_over(self, to: str | None) -> None:
        """Transfer leadership at an operator's request, by default to the best candidate.

        A follower first asks the leader for the leadership, and then passes it on.

        Raises:
            OperatorError: If the transfer is not possible.
        """
        leadership = self._others.leadership
        leader, _ = self._others.leader()
        if to and to == leader:
            raise OperatorError(f"{to} is already the leader")
        if to and to != self._others.me and not self._others.reaches(to):
            raise OperatorError(f"{to} is not a connected replica")
        if not leadership.leads:
            if not leader:
                raise OperatorError("there is currently no leader; try again in a moment")
            if not leadership.request_leadership(leader):
                raise OperatorError(f"{leader} is the leader; run this command there")
            self._next = None if to == self._others.me else to
            # Nodes are still sending requests to the old leader, and some replicas have not yet heard that it should
            # not lead again.
            self._looked = self._clock() + LOOK_AFTER_REQUEST_SECONDS
            return
        if not leadership.hand_over(to or self.better_leader()):
            raise OperatorError("no other replica can take over right now; see `cmkms status`")
        self._left = True

    @property
    def is_reluctant(self) -> bool:
        """Whether leadership should not follow a node here: this replica is slow, or gave it up deliberately."""
        self._left = self._left and not self._others.leadership.leads
        return self._left or self._resigned or self._is_slow()

    def yield_leadership(self) -> None:
        """Offer leadership to a better candidate, if there is one."""
        # During a membership change every replica briefly looks unfit, so ignore differences until it is over.
        changing = any(chain.guards.is_closed for chain in self._chains.values())
        fitter = None if changing else self.better_leader()
        self._others.leadership.yield_leadership(
            aside=self._resigned or bool(fitter), to=None if self._resigned else fitter
        )

    def reconsider(self) -> None:
        """Re-evaluate a decision to yield leadership, after an update from a peer.

        With stale information, two replicas would pass leadership back and forth until their next heartbeats.
        """
        if self._others.leadership.yields_leadership:
            self.yield_leadership()

    def offer(self) -> str | None:
        """Transfer leadership to a better replica if there is one, and return its ID."""
        leadership = self._others.leadership
        if self._next and leadership.leads and self._clock() > self._looked:
            following, self._next = self._next, None
            with suppress(OperatorError):
                self.hand_over(following)
                return following
            return None
        # Call this on followers too, to discard the requests counted before this replica became leader.
        better = self.handover_target()
        return better if better and leadership.leads and leadership.hand_over(better) else None

    # ------------------------------------------------------------------------------------------------ choosing a leader

    def better_leader(self) -> str | None:
        """Return a better leader than the local replica, or None if no peer ranks higher.

        Replicas are ranked first by the number of chains for which they can reach a quorum, then by whether their own
        guards work, and last by whether they are slow.
        """
        heard = [other for other in self._others if not self._others.is_silent(other)]
        wanted = self._without_replaced(self._signed_for(heard))
        chains = [chain for name, chain in self._chains.items() if name in wanted]
        # Only the leader hears the guards' refusals, so a held vote would make every follower look like a better one.
        able = sum(chain.was_able or (chain.was_held and self._reaches_all()) for chain in chains)
        sound = wanted <= self._chains.keys() and all(chain.healthy for chain in chains)
        ranks = {other.member: (_able(other, wanted), _is_sound(other, wanted), _is_willing(other)) for other in heard}
        best = max(ranks, key=lambda member: ranks[member], default="")
        return best if best and ranks[best] > (able, sound, not self._is_slow()) else None

    def _reaches_all(self) -> bool:
        """Return True if no peer can query a guard that this replica cannot."""
        others = self._others
        return all(member == others.me or others.reaches(member) for seen in others.hears.values() for member in seen)

    def _signed_for(self, heard: Iterable[OtherReplica]) -> set[KeyId]:
        """Return the keys that a leader should serve: local keys, plus any that are active on a majority of replicas.

        A chain that failed to open here must not be stuck with a leader that cannot serve it. For a chain that is not
        even configured here, one peer's report is not enough, since a peer could invent chains to make itself the best
        leader.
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
        """Drop keys that a newer key has replaced, because replicas retire them at different times."""
        later = [
            key_id
            for key_id, chain in self._chains.items()
            if number_of(key_id) > 1 and chain.guards.highest_vote > NEVER
        ]
        signed = {chain_of(key_id): number_of(key_id) for key_id in sorted(later, key=number_of)}
        return {key_id for key_id in key_ids if not later or number_of(key_id) >= signed.get(chain_of(key_id), 1)}

    def handover_target(self) -> str | None:
        """Return the replica that should take over, or None if the local replica is best or it is too early to tell."""
        now = self._clock()
        if now < self._looked + LOOK_SECONDS:
            return None
        serves = self._nodes() > 0
        overdue = now - self._looked - (LOOK_BESIDE_A_NODE_SECONDS if serves else LOOK_SECONDS)
        if overdue < 0 or self._awaits_precommit(overdue):
            return None
        self._looked = now
        asked = Counter[str]()
        for chain in self._chains.values():
            chain.signer.move_signed_counts(asked)
        if serves and asked[""]:
            return None
        if asked and any(chain.is_held for chain in self._chains.values()):
            return None  # The node tries another replica every five seconds, and none of them would do better.
        # A slow request is also sent through a third replica, which is no closer to the node.
        serving = {other.member for other in self._others if other.status is not None and other.status.nodes}
        if not serving:  # That is, unless the node's replica can be reached only through it.
            relayed = filter(None, map(self._others.reported, self._others.leadership.members))
            serving = {by for by, distant in relayed if _is_willing(distant)}
        own = self._without_replaced(self._chains)
        fit = (len(own), True)
        # A slow leader has found no replica that is not, and then the one next to the node is still the best.
        prompt = (
            other
            for other in self._others
            if self._others.leadership.election.is_prompt(other.member)
            if _is_willing(other) or self._is_slow()
            if other.member in serving
        )
        sound = (other.member for other in prompt if (_able(other, own), _is_sound(other, own)) == fit)
        most = max(sound, key=lambda member: asked[member], default="")
        return most if asked[most] >= (MIN_ASKED if serves else 1) else None

    def _awaits_precommit(self, waited: float) -> bool:
        """Return True while a transfer would delay a vote. It takes several round trips, which fit between blocks."""
        leadership = self._others.leadership
        return (
            waited < _VOTING_STRETCHES * leadership.election.timing.stretch
            and leadership.leads
            and any(map(_is_voting, self._chains.values()))
        )


def _is_voting(chain: Chain) -> bool:
    last = chain.signatures.last
    return chain.signer.signing > 0 or (last is not None and last.hrs.step is not Step.PRECOMMIT)


def _able(other: OtherReplica, chains: Collection[KeyId]) -> int:
    return 0 if other.status is None else len({*other.status.able}.intersection(chains))


def _is_willing(other: OtherReplica) -> bool:
    return other.node_info is None or not other.node_info.left


def _is_sound(other: OtherReplica, chains: Iterable[KeyId]) -> bool:
    claims = (other.guards.get(key_id) for key_id in chains)
    return all(claim is not None and claim.phase is GuardPhase.ARMED for claim in claims)
