"""The facts about a vote request that the rules in `rules.py` refer to. This reads no clock or file."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from cmkms.core.guard.observation import ByNode, ChainObservation
from cmkms.core.guard.proof_rule import expects_no_block, may_accept
from cmkms.core.guard.trust import Trust
from cmkms.core.votes.hrs import HRS, NEVER
from cmkms.replica.filters.inquiry import Inquiry
from cmkms.replica.filters.node_evidence import NodeEvidence
from cmkms.replica.filters.watermark_reset import WatermarkReset


class LocalKnowledge(Struct, frozen=True):
    """What a replica knows about a key, whether or not its guard is verified.

    Attributes:
        endpoints: The names of the nodes in `rpc`.
        identifying: See `ReplicaView`.
        nodes: Each node's latest blocks. Only `is_own` and `needs_key` outlast an interruption.
        reached: The highest HRS that the other guards have accepted, or None if too few of them can tell.
        reset: The last watermark reset, or None if there is no record of one.
        is_freshly_reset: Whether the watermark is still where that reset put it.
    """

    watermark: HRS
    endpoints: tuple[str, ...]
    identifying: frozenset[str]
    nodes: ByNode[ChainObservation]
    reached: HRS | None
    reset: WatermarkReset | None
    is_freshly_reset: bool


class Case:
    """A request for a vote at `asked`, with everything that bears on it at the monotonic time `now`."""

    def __init__(
        self, trust: Trust, evidence: NodeEvidence, inquiry: Inquiry, local: LocalKnowledge, asked: HRS, now: float
    ) -> None:
        self._local = local
        self.trust: Final = trust
        self.evidence: Final = evidence
        self.now: Final = now
        self.asked: Final = asked
        self.inquiry: Final = inquiry
        self.is_intact: Final = not trust.has_doubt
        self.seconds_waited: Final = now - dict(self.inquiry.first_requested_at).get(asked.height, now)
        # After a watermark reset, ignore any node that may still be following the old chain.
        self._nodes = {
            name: node
            for name, node in local.nodes
            if local.reset is None or not local.reset.may_be_on_old_chain(node, asked.height)
        }
        self.sentries: Final = frozenset(local.endpoints) - {name for name, node in local.nodes if node.is_own}
        """The endpoints other than the validator's own node, which is blocked on this very request."""
        # Find the round of each sentry that is at the requested height. A position is a `(height, round)` pair.
        sentry_rounds = {
            name: position[1]
            for name, position in self.inquiry.positions
            if position is not None and position[0] == asked.height
        }
        self.may_be_halted: Final = bool(sentry_rounds)
        """Whether a sentry shows the chain at this height."""
        self.silent_sentries: Final = self.sentries - {
            name for name, sentry_round in sentry_rounds.items() if sentry_round >= asked.round
        }
        """The sentries that do not show the votes: they have not responded, are behind or are on another chain."""
        self.have_all_responded: Final = bool(self.sentries) and not self.silent_sentries
        self.has_complete_record: Final = self.is_intact or (
            evidence.has_new_block(trust, asked.height) and not self.has_unknown_vote
        )
        """Whether the guard has lost no votes at this height or above."""
        self.needs_proof: Final = bool(self.sentries) and not self.has_complete_record
        """Whether the guard is barred from continuing from its own record."""

    # ------------------------------------------------------------------------------------------------------- objections

    @property
    def has_voted(self) -> bool:
        """Whether a node has shown a vote by this key at this HRS or a later one, even if it no longer does."""
        return self.inquiry.shown_vote is not None and self.inquiry.shown_vote >= self.asked

    @property
    def has_unknown_vote(self) -> bool:
        """Whether a node shows a vote that the guards do not have, at most one height before this request.

        That suggests another signer, in which case new blocks prove nothing.
        """
        shown_vote = self.inquiry.shown_vote
        if shown_vote is None or shown_vote <= self._last_vote:
            return False
        return self.asked.height <= shown_vote.height + 1

    @property
    def is_committed(self) -> bool:
        return any(node.newest >= self.asked.height for node in self._nodes.values())

    # ------------------------------------------------------------------------------------------------------------ proof

    @property
    def is_allowed(self) -> bool:
        """Whether the proof rule allows the vote, and would do so without the proof that a reconnection has voided."""
        height = self.asked.height
        endpoints = self._local.endpoints
        if not may_accept(self.trust, height, endpoints):
            return False
        has_proof = self.evidence.is_confirmed(height) or self.evidence.has_new_block(self.trust, height)
        return self.is_intact or has_proof or expects_no_block(self._local.nodes, height, endpoints)

    @property
    def is_confirmed(self) -> bool:
        """Whether an operator has vouched for this height, directly or by resetting the watermark."""
        is_reset = self.is_intact and self._local.is_freshly_reset
        return is_reset or self.evidence.is_confirmed(self.asked.height)

    # ------------------------------------------------------------------------------------------------------- the record

    @property
    def may_need_key(self) -> bool:
        """Whether the nodes that know the voting power agree that the chain cannot advance without this key."""
        known_answers = {node.needs_key for node in self._nodes.values() if node.needs_key is not None}
        return known_answers == {True}

    @property
    def is_identifying(self) -> bool:
        """Whether an endpoint may yet turn out to be the validator's own node, or show that the chain needs the key."""
        identified = {name for name, node in self._local.nodes if node.is_own or node.needs_key is not None}
        return bool(self._local.identifying - identified)

    @property
    def chain_needs_key(self) -> bool:
        """Whether every sentry has said that the chain cannot advance without this key."""
        confirming_nodes = {name for name, node in self._nodes.items() if node.needs_key}
        return self.sentries <= confirming_nodes

    @property
    def _last_vote(self) -> HRS:
        """The key's last known vote. A guard that may have lost votes does not rely on the other guards for it."""
        watermark = self._local.watermark
        reached_by_peers = self._local.reached
        return max(watermark, reached_by_peers) if reached_by_peers is not None and self.is_intact else watermark

    @property
    def continues_record(self) -> bool:
        """Whether the request continues where the key left off, so that no signed height can lie in between."""
        last_height = self._last_vote.height
        height = self.asked.height
        if height <= last_height or height == self.inquiry.confirmed_height:
            return True
        # Otherwise it must be the next height, except that a key that has never signed can start anywhere.
        if last_height not in {height - 1, NEVER.height}:
            return False
        # Another signer may have signed past our record. Only a node that has requested our last vote again suggests
        # that there is no later one.
        if not self.trust.had_other_signer or self.inquiry.repeated_height == last_height:
            return True
        # At a chain's launch there is no vote to repeat, so give up the height only if the chain can do without the
        # key.
        is_launch = last_height == NEVER.height
        return is_launch and all(node.needs_key is not False for node in self._nodes.values())
