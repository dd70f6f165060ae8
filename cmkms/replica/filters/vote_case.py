"""The facts about a vote request that the rules in `rules.py` refer to. This reads no clock or file."""

from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.guard.observation import ByNode, ChainObservation
from cmkms.core.guard.proof_rule import chain_awaits_key, may_accept, shows_stall, starts_from_state_file
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.trust import Trust
from cmkms.core.votes.hrs import HRS, NEVER, Step
from cmkms.replica.filters.inquiry import Inquiry
from cmkms.replica.filters.node_evidence import NodeEvidence
from cmkms.replica.filters.watermark_reset import WatermarkReset

_OWN_TIP_SECONDS: Final = 0.25
"""How long a vote waits for the query that its request has triggered. A node responds within milliseconds."""


class LocalKnowledge(Struct, frozen=True):
    """What a replica knows about a key, whether or not its guard is verified."""

    record: GuardRecord
    endpoints: tuple[str, ...]
    """The names of the nodes in `rpc`."""
    identifying: frozenset[str]
    """See `ReplicaView`."""
    nodes: ByNode[ChainObservation]
    """Each node's latest blocks. Only `is_own` and `needs_key` outlast an interruption."""
    reached: HRS | None
    """The highest HRS that the other guards have accepted, or None if too few of them can tell."""
    reset: WatermarkReset | None
    """The last watermark reset, or None if there is no record of one."""
    is_freshly_reset: bool
    """Whether the watermark is still where that reset put it."""
    signs_without_proof: bool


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
        self.has_block_source: Final = bool(local.endpoints) or any(node.is_own for _, node in local.nodes)
        """Whether `rpc` lists an endpoint, or a relay has reported its node's blocks."""
        self.needs_proof: Final = not self.has_complete_record and not self._is_excused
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
        if self._is_excused:
            return True
        height = self.asked.height
        if not may_accept(self.trust, self._local.record, height, self._local.endpoints):
            return False
        has_proof = self.evidence.is_confirmed(height) or self.evidence.has_new_block(self.trust, height)
        return self.is_intact or has_proof or self.chain_awaits_key

    @property
    def _is_excused(self) -> bool:
        """Whether the operator has taken the place of the proof, either by a setting or with a state file."""
        if self._local.signs_without_proof:
            return not self.sentries
        return not self.has_block_source and starts_from_state_file(self.trust, self._local.record)

    @property
    def chain_awaits_key(self) -> bool:
        """Whether the proof rule's exception for a needed key applies, and no node shows that a vote was lost."""
        local = self._local
        nodes = tuple(self._nodes.items())
        is_waived = chain_awaits_key(self.trust, nodes, local.record, self.asked.height, local.endpoints)
        return is_waived and not self.has_unknown_vote

    @property
    def is_deadlocked(self) -> bool:
        """Whether the chain is waiting for this vote, and yet the exception for a needed key does not apply."""
        # A chain without blocks is waiting for its first one, whatever its initial height.
        has_blocks = any(node.newest for node in self._nodes.values())
        height = self.asked.height if has_blocks else 1
        is_stalled = shows_stall(self.trust, tuple(self._nodes.items()), height, self._local.endpoints)
        return is_stalled and not self.is_committed and not self.chain_awaits_key

    @property
    def is_confirmed(self) -> bool:
        """Whether an operator has vouched for this vote, directly or by resetting the watermark."""
        # The key has cast a vote in that round without the guards, so it may have cast the next one too.
        shown_vote = self.inquiry.shown_vote
        if self.has_unknown_vote and shown_vote is not None and shown_vote >= replace(self.asked, step=Step.NONE):
            return False
        is_reset = self.is_intact and self._local.is_freshly_reset
        return is_reset or self.evidence.is_confirmed(self.asked.height)

    # ------------------------------------------------------------------------------------------------------- the record

    @property
    def would_refusal_help(self) -> bool:
        """Whether refusing the vote is the only way to a new block, and is not known to risk halting the chain."""
        if not self.has_block_source or self.may_be_halted:
            return False
        return not self._may_need_key and not self._is_identifying and not self._awaits_own_tip

    @property
    def _awaits_own_tip(self) -> bool:
        """Whether the validator's node is about to show the block before this height, which may be the proof."""
        if self.seconds_waited >= _OWN_TIP_SECONDS:
            return False
        polled = (node for name, node in self._nodes.items() if name in self._local.endpoints)
        return any(node.is_own and node.dated < self.asked.height - 1 for node in polled)

    @property
    def _may_need_key(self) -> bool:
        """Whether the nodes that know the voting power agree that the chain cannot advance without this key."""
        known_answers = {node.needs_key for node in self._nodes.values() if node.needs_key is not None}
        return known_answers == {True}

    @property
    def _is_identifying(self) -> bool:
        """Whether an endpoint may yet turn out to be a sentry, or show that the chain needs the key."""
        identified = {name for name, node in self._local.nodes if node.needs_key is not None}
        return bool(self._local.identifying - identified)

    @property
    def _last_vote(self) -> HRS:
        """The key's last known vote. A guard that may have lost votes does not rely on the other guards for it."""
        watermark = self._local.record.hrs
        reached_by_peers = self._local.reached
        return max(watermark, reached_by_peers) if reached_by_peers is not None and self.is_intact else watermark

    @property
    def continues_record(self) -> bool:
        """Whether the request continues where the key left off, so that no signed height can lie in between."""
        last_height = self._last_vote.height
        height = self.asked.height
        if height <= last_height or height == self.inquiry.confirmed_height:
            return True
        if last_height == NEVER.height:
            return True  # A key that has never signed can start anywhere.
        # Another signer may have signed past our record, unless an operator has vouched for its state file.
        is_record_final = not self.trust.had_other_signer or starts_from_state_file(self.trust, self._local.record)
        return is_record_final and height == last_height + 1
