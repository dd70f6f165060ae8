"""The facts about a vote request that the rules in `verification_rules.py` refer to. This reads no clock or file."""

from __future__ import annotations

from functools import cached_property
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.guard.observation import ChainObservation
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.trust import Inherited, Intact, Pending, Unproven, Unverified, has_lost_nothing
from cmkms.core.guard.watermark_reset import WatermarkReset
from cmkms.core.votes.hrs import HRS, NEVER
from cmkms.core.votes.names import signs_for
from cmkms.core.votes.signbytes import parse_sign_bytes

BRIEF_SECONDS: Final = 10.0
"""The longest gap between two votes that is attributed to routine work, such as a restart of the relay."""


class LocalKnowledge(Struct, frozen=True):
    """What a guard knows without consulting the chain.

    Attributes:
        wall: The Unix time, which may be wrong on a restored host.
        endpoints: The names of the nodes in `rpc`.
        reached: The highest HRS that the other guards have accepted, or None if too few of them can tell.
        reset: The last watermark reset, or None if there is no record of one.
    """

    record: GuardRecord
    wall: float
    endpoints: tuple[str, ...] = ()
    reached: HRS | None = None
    reset: WatermarkReset | None = None


class Case:
    """A request for a vote at `asked`, with everything that bears on it at the monotonic time `now`."""

    def __init__(self, trust: Unverified, known: LocalKnowledge, asked: HRS, now: float) -> None:
        self._trust, self._now = trust, now
        self.known: Final = known
        self.asked: Final = asked
        observed = dict.fromkeys(known.endpoints) | dict(trust.nodes)
        nodes = {name: self._usable(node) for name, node in observed.items() if not self._is_ignored(node)}
        self.responses: Final = [node for node in nodes.values() if node is not None]
        self.committed: Final = [node for node in self.responses if node.newest >= asked.height]
        self.sentries: Final = {name: node for name, node in nodes.items() if node is None or not node.is_own}
        """The validator's own node is blocked on this very request, so no vote waits for it."""
        self.silent: Final = frozenset(
            name
            for name, node in self.sentries.items()
            if node is None or node.round is None or node.round < asked.round
        )
        """The sentries that do not show the votes: they have not responded, are behind or are on another chain."""

        before = trust.inquiry
        pending = before.pending
        if pending is None or pending.height != asked.height:
            pending = Pending(asked.height, now, now)
        queried_at = now if pending.queried_at is None else pending.queried_at
        self.waited: Final = now - queried_at
        self._pending = replace(pending, queried_at=queried_at)
        self._lowest = asked.height if before.lowest is None else min(before.lowest, asked.height)
        votes = [node.voted for node in self.responses if node.voted is not None and node.voted > known.record.hrs]
        seen = max(votes if before.seen is None else [*votes, before.seen], default=None)
        # A sentry that shows a new vote has evidently recovered, and may show more.
        timed_out = before.timed_out & self.silent if seen == before.seen else frozenset()
        self.inquiry: Final = replace(
            before, pending=self._pending, lowest=self._lowest, seen=seen, timed_out=timed_out
        )
        """The evidence, including this request and the current responses."""

    def _is_ignored(self, node: ChainObservation | None) -> bool:
        """Return True if the node is on the chain from before a watermark reset, and so counts as not listed."""
        reset, height = self.known.reset, self.asked.height
        if reset is None or node is None or not self._is_relevant(node) or not reset.may_be_on_old_chain(node, height):
            return False
        return node.is_own or reset.is_on_old_chain(node, height)

    def _usable(self, node: ChainObservation | None) -> ChainObservation | None:
        """Return the part of a response that applies to the requested height, or None if it counts as no response."""
        reset, height = self.known.reset, self.asked.height
        if node is None or not self._is_relevant(node) or (reset and reset.may_be_on_old_chain(node, height)):
            return None
        return node if node.height == height else replace(node, round=None, is_in_commit=None)

    def _is_relevant(self, node: ChainObservation) -> bool:
        return node.height <= self.asked.height and signs_for(self.known.record.chain_id, node.chain_id)

    # -------------------------------------------------------------------------------------------------------- the chain

    @property
    def has_voted(self) -> bool:
        """Whether a node has shown a vote by this key at this step or a later one, even if it no longer does."""
        seen = self.inquiry.seen
        return seen is not None and seen.height == self.asked.height and seen >= self.asked

    @property
    def has_new_block(self) -> bool:
        """Whether the previous block was committed after `Inquiry.since`, so that nobody has signed this height.

        A block that seems to come from the future shows that the clock is wrong, and proves nothing.
        """
        ages = [self.known.wall - node.made for node in self.responses if node.made is not None]
        return any(0 < age < self._now - self.inquiry.since for age in ages)

    @property
    def has_unknown_vote(self) -> bool:
        """Whether the key has just cast a vote that suggests another signer, in which case new blocks prove nothing."""
        seen = self.inquiry.seen
        if seen is None or self.asked.height > seen.height + 1:
            return False
        return not has_lost_nothing(self._trust) or seen > self._last_vote

    @property
    def is_in_commit(self) -> bool | None:
        """Whether any node shows a precommit by this key in the commit for this height, or None if none can tell."""
        shown = [node.is_in_commit for node in self.committed if node.is_in_commit is not None]
        return any(shown) if shown else None

    @property
    def needs_key(self) -> bool:
        return any(node.needs_key for node in self.responses)

    # -------------------------------------------------------------------------------------------------------- the guard

    @cached_property
    def _last_vote(self) -> HRS:
        """The key's last known vote. A guard that may have lost votes does not rely on the other guards for it."""
        mark, reached = self.known.record.hrs, self.known.reached
        return max(mark, reached) if reached is not None and has_lost_nothing(self._trust) else mark

    @property
    def _last_height(self) -> int:
        """The last height that the key has not missed. A key that has never signed owes nothing before it is asked."""
        return self._lowest - 1 if self._last_vote.height == NEVER.height else self._last_vote.height

    @property
    def is_next(self) -> bool:
        """Whether the request continues where the key left off.

        If another signer had the key, only a repeated request for the last vote proves that there is no later one.
        """
        is_last_known = not isinstance(self._trust, Unproven) or self.inquiry.repeated == self._last_height
        return self.asked.height <= self._last_height + (1 if is_last_known else 0)

    @property
    def is_blind(self) -> bool:
        """Whether the guard may have lost votes that a silent sentry could reveal."""
        return bool(self.silent) and not has_lost_nothing(self._trust)

    @cached_property
    def is_brief(self) -> bool:
        """Whether the chain has committed the next height, although the key's last vote was only seconds ago.

        This must hold by the guard's clock and by the chain's. It never does if any of the times is unknown.
        """
        record, times = self.known.record, [node.newest_at for node in self.committed]
        if not (isinstance(self._trust, Intact | Inherited) and times and self.is_next) or self.has_unknown_vote:
            return False
        if self._accepted_at is None or record.sign_bytes is None:
            return False
        limit = min(self._accepted_at, parse_sign_bytes(record.sign_bytes).timestamp.seconds) + BRIEF_SECONDS
        return all(time is not None and time <= limit for time in (self.known.wall, *times))

    # ------------------------------------------------------------------------------------------------------ its absence

    @property
    def _accepted_at(self) -> int | None:
        return self.known.record.accepted_at or None

    @property
    def _absence(self) -> float | None:
        """The time from the guard's last vote until it became unverified, or None if it has no record of that vote."""
        began = self.known.wall - (self._now - self.inquiry.began)
        return None if self._accepted_at is None else began - self._accepted_at

    @property
    def may_wait(self) -> bool:
        """Whether the vote has waited less than twice the guard's absence. An unknown absence sets no limit."""
        return self._absence is None or self._now - self._pending.requested_at < 2 * self._absence

    @property
    def may_node_lag(self) -> bool:
        """Whether the node may be behind the key's last vote.

        It may have been restored along with the guard, or the other signer may have served a different node. We assume
        that it has caught up once it has been unblocked for as long as the guard was absent, or at once if that is
        unknown.
        """
        inquiry, absence = self.inquiry, self._absence
        if absence is None or not (isinstance(self._trust, Unproven) or self._lowest <= self._last_height + 1):
            return False
        unblocked_at = inquiry.since if inquiry.waited_at is None else max(inquiry.since, inquiry.waited_at)
        return self._now - unblocked_at <= absence
