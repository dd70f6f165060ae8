"""Arbitrate between the nodes of a validator that runs several, none of which knows what the others have voted for.

The first request for a vote normally wins. The leader makes three exceptions, which only delay or refuse a request:

- **A weaker request**, such as a nil vote, waits briefly for the other nodes (`voting_nodes.py`).
- **The lock.** Once a block is precommitted, only a node that obtained that precommit may prevote for another block at
  that height. That node locked before it asked, so it changes its vote only if Tendermint's rules allow it. Any other
  node's prevote is refused, unless the chain may be unable to advance without the key.
- **A height that the chain has not reached.** A node that has kept the data of an earlier testnet would raise the
  watermark out of the other nodes' reach. Its request is refused if both they and the sentries are far below it.

These apply only to nodes with different IDs (`monitoring/node_directory.py`). Even a single node is refused a height
far above a recent block, because one such vote would make every real height unsignable.

The arbiter keeps nothing on disk. A new leader knows of no lock, and signs.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from enum import Enum, auto
from typing import Final, Protocol

from msgspec import Struct
from msgspec.structs import replace

from cmkms.common.reports import RejectedBecause
from cmkms.core.votes.hrs import HRS, NEVER, Step
from cmkms.core.votes.values import BlockID
from cmkms.signing.answers import Rejected
from cmkms.signing.last_signature import Signatures
from cmkms.signing.pending_votes import PendingRequest, PendingVote
from cmkms.signing.voting_nodes import WAIT_SECONDS, VotingNodes

FAR_HEIGHTS: Final = 10
"""How far a node may be ahead of the others, and of the chain as the sentries show it."""
_LEARNING_BLOCKS: Final = 3
_LEARNING_SECONDS: Final = 5.0
"""A new leader allows this many blocks, and this many more seconds, for a node that is voting to show itself."""

_LOST_RACE: Final = frozenset({RejectedBecause.CONFLICT, RejectedBecause.REGRESSION, RejectedBecause.TIMESTAMP_DIFFERS})
_NodeId = str | None
"""None stands for any node without a known ID."""

BREAKS_LOCK: Final = Rejected(
    RejectedBecause.OTHER_NODE, "another of the validator's nodes has precommitted a different block at this height"
)
FAR_AHEAD: Final = Rejected(
    RejectedBecause.OTHER_NODE,
    "this height is far above the validator's other node and the sentries, so this node may be on an earlier chain",
)
ABOVE_CEILING: Final = Rejected(RejectedBecause.CEILING, "this height is far above the chain's recent blocks")


class Ruling(Enum):
    """What becomes of a request that the arbiter does not refuse."""

    PROCEED = auto()
    WAIT = auto()


class Need(Enum):
    """Whether the chain needs the key's vote at one height."""

    PENDING = auto()
    """The endpoints have yet to respond."""
    POSSIBLE = auto()
    RULED_OUT = auto()


class ChainOutlook(Protocol):
    """What the endpoints in `rpc` show about the chain."""

    below_ceiling: range
    """Heights that need no call to `is_above_ceiling`, which spares most votes the check."""

    @property
    def chain_needs_key(self) -> bool | None:
        """Whether the key has a third of the voting power or more, or None if the power is unknown."""

    def check_key_needed(self, height: int) -> Need:
        """Return what is known about this very height, and query the endpoints if that is `PENDING`."""

    def highest_plausible_height(self) -> float:
        """Return the highest height that the chain can have reached, or infinity if no endpoint has a recent block."""

    def is_above_ceiling(self, height: int) -> bool:
        """Return True if a recent block shows that no healthy node can have reached `height`."""

    def block_seconds(self) -> float:
        """Return the usual block time."""


class _Issued(Struct, frozen=True):
    """A signed vote or proposal, and the nodes that have obtained it."""

    hrs: HRS
    block_id: BlockID
    nodes: frozenset[_NodeId]

    @property
    def is_lock(self) -> bool:
        return self.hrs.step is Step.PRECOMMIT and not self.block_id.is_nil


class NodeArbiter:
    """Tracks which node has obtained which of one key's signatures.

    `node_ids` returns the nodes' current IDs, and `VotingNodes` describes `seconds_served`.
    """

    def __init__(
        self,
        node_ids: Callable[[], Collection[str]],
        seconds_served: Callable[[str | None], float | None],
        chain: ChainOutlook,
        signatures: Signatures,
        clock: Callable[[], float],
    ) -> None:
        self._signatures = signatures
        self._node_ids = node_ids
        self._seconds_served = seconds_served
        self._chain = chain
        self._clock = clock
        self._start_term(None)

    def lead(self, term: int) -> None:
        """Start over in a new term, because another leader may have signed votes that this replica did not see."""
        if term != self._term:
            self._start_term(term)

    def _start_term(self, term: int | None) -> None:
        self._term: int | None = term
        self._term_began_at = self._clock()
        self._last_issued: _Issued | None = None
        self._lock: _Issued | None = None
        """The latest precommit for a block."""
        self._voting_nodes = VotingNodes(self._clock, self._chain.block_seconds, self._seconds_served)
        self._last_hrs_by_node: dict[_NodeId, HRS] = {}
        """The HRS of each node's latest signature."""

    def is_one_of_several(self, node_id: str | None) -> bool:
        """Return True if the validator has several nodes with known IDs, and this is one of them."""
        ids = {*self._node_ids()}
        return len(ids) > 1 and node_id in ids

    # --------------------------------------------------------------------------------------------------------- requests

    def rule(self, pending: PendingRequest, waited: float, undecided: Iterable[PendingVote]) -> Ruling | Rejected:
        """Decide whether a request may be served now, or return its refusal.

        The request has `waited` this many seconds so far. `undecided` holds the votes that are already with the guards.
        """
        is_one_of_several = self.is_one_of_several(pending.node_id)
        if is_one_of_several:
            self._voting_nodes.note_request(pending, self._node_ids())
        # This applies to any node, because one may ask before the replicas have listed its ID.
        last = self._last_issued
        if last and pending.hrs.height > last.hrs.height + FAR_HEIGHTS and self._is_on_other_chain(pending, last):
            return FAR_AHEAD
        if pending.hrs.height not in self._chain.below_ceiling and self.is_above_ceiling(pending):
            return ABOVE_CEILING
        return self._rule_between_nodes(pending, waited, undecided) if is_one_of_several else Ruling.PROCEED

    def _rule_between_nodes(
        self, pending: PendingRequest, waited: float, undecided: Iterable[PendingVote]
    ) -> Ruling | Rejected:
        if self._last_issued is None and self._may_be_on_other_chain(pending):
            return Ruling.WAIT
        if self._signatures.has_signed_above(pending.hrs):
            return Ruling.PROCEED  # The guards will refuse it.

        # Once a vote is signed, a request can only repeat it or conflict with it. Its extension may still have to wait.
        is_signed = self._signatures.last is not None and self._signatures.last.hrs == pending.hrs
        if is_signed and pending.block_id.is_nil:
            return Ruling.PROCEED
        if self._voting_nodes.hold_back(pending, waited):
            return Ruling.WAIT
        if is_signed or not any(self._breaks_lock(lock, pending) for lock in self._locks(undecided)):
            return Ruling.PROCEED

        # A vote that breaks another node's lock is refused, but only once we know that the chain can do without it.
        need = self._chain.check_key_needed(pending.hrs.height)
        if need is Need.RULED_OUT:
            return BREAKS_LOCK
        return Ruling.WAIT if waited < WAIT_SECONDS and need is Need.PENDING else Ruling.PROCEED

    def is_above_ceiling(self, pending: PendingRequest) -> bool:
        return self._chain.is_above_ceiling(pending.hrs.height)

    def could_refuse(self, pending: PendingRequest) -> bool:
        """Return True if the leader's arbiter could have refused this request. Only it knows what each node holds."""
        if not self.is_one_of_several(pending.node_id):
            return False
        return self._is_beyond_chain(pending) or (_may_break_lock(pending) and self._chain.chain_needs_key is False)

    def _is_on_other_chain(self, pending: PendingRequest, last: _Issued) -> bool:
        """Return True if a request far above the `last` signature is contradicted by another node and the sentries.

        Both are required, because either may lag.
        """
        if pending.node_id is None or last.nodes.isdisjoint(self._other_nodes(pending)):
            return False
        has_other_node_jumped = self._voting_nodes.has_other_node_reached(pending.hrs.height - FAR_HEIGHTS, pending)
        return not has_other_node_jumped and self._is_beyond_chain(pending)

    def _may_be_on_other_chain(self, pending: PendingRequest) -> bool:
        """Return True if a request is implausibly high, but a new leader has yet to learn which node voted last."""
        last_signature = self._signatures.last
        if last_signature is None or pending.hrs.height <= last_signature.hrs.height + FAR_HEIGHTS:
            return False
        learning_seconds = _LEARNING_BLOCKS * self._chain.block_seconds() + _LEARNING_SECONDS
        return self._clock() < self._term_began_at + learning_seconds and self._is_beyond_chain(pending)

    def _is_beyond_chain(self, pending: PendingRequest) -> bool:
        return pending.hrs.height > self._chain.highest_plausible_height() + FAR_HEIGHTS

    def _locks(self, undecided: Iterable[PendingVote]) -> Iterator[_Issued]:
        """Yield the current lock, and each precommit for a block that is still being signed and will become one."""
        if self._lock is not None:
            yield self._lock
        for vote in undecided:
            upcoming = self._issued_to(vote.waiting)
            if upcoming.is_lock:
                yield upcoming

    def _breaks_lock(self, lock: _Issued, pending: PendingRequest) -> bool:
        """Return True if this is a later prevote for another block, from a node that is known not to hold `lock`."""
        is_later_round = pending.hrs.height == lock.hrs.height and pending.hrs.round > lock.hrs.round
        if not is_later_round or not _may_break_lock(pending) or pending.block_id == lock.block_id:
            return False
        # Every holder of the lock must be a known node other than this one. A holder without a current ID may be this
        # very node, behind a relay that has been reinstalled since.
        return lock.nodes <= self._other_nodes(pending)

    def _other_nodes(self, pending: PendingRequest) -> set[str]:
        return {*self._node_ids()} - {pending.node_id}

    # ---------------------------------------------------------------------------------------------------------- answers

    def note_signature(self, requests: Sequence[PendingRequest], *, is_new: bool) -> None:
        """Record which nodes have obtained a vote's signature. `is_new` is False if it had been issued before."""
        node_ids = self._node_ids()
        if not node_ids:
            return
        # With a single node, only a precommit is worth recording, because its lock binds a node that connects later.
        if len(node_ids) == 1 and requests[0].hrs.step is not Step.PRECOMMIT:
            return
        issued = self._issued_to(requests)

        # Update each node's progress. Drop the nodes that are no longer listed, since a peer can keep listing new ones.
        self._last_hrs_by_node = {node: hrs for node, hrs in self._last_hrs_by_node.items() if node in node_ids}
        self._last_hrs_by_node |= dict.fromkeys(issued.nodes, issued.hrs)

        # Remember all the nodes that have the latest signature, since those hold the lock if it is one.
        if self._last_issued is not None and self._last_issued.hrs == issued.hrs:
            issued = replace(issued, nodes=issued.nodes | self._last_issued.nodes)
        elif not is_new:
            return  # An earlier leader issued it, to nodes that we do not know.
        self._last_issued = issued
        if issued.is_lock:
            self._lock = issued
            if is_new:
                self._voting_nodes.note_precommit(issued.hrs)

    def explain_refusal(self, pending: PendingRequest, rejected: Rejected) -> Rejected:
        """Return the refusal to send to a node, relabeled if it has merely lost a race with another node."""
        if rejected.because not in _LOST_RACE or not self._has_lost_race(pending):
            return rejected
        reason = f"another of the validator's nodes came first ({rejected.description})"
        return Rejected(RejectedBecause.OTHER_NODE, reason)

    def _has_lost_race(self, pending: PendingRequest) -> bool:
        """Return True if a refusal is explained by another node having obtained this vote, or a later one, first."""
        hrs = pending.hrs
        if not self.is_one_of_several(pending.node_id):
            return False
        if self._last_hrs_by_node.get(pending.node_id, NEVER) >= hrs:
            return False  # This node has been at this HRS before, so it is contradicting itself.
        # We do not know the winner if an earlier leader served it or its vote is still being signed, so a request
        # within one height of the last signature also counts.
        last_signature = self._signatures.last
        is_near_last_signature = last_signature is not None and abs(last_signature.hrs.height - hrs.height) <= 1
        has_other_node_reached_hrs = max(self._last_hrs_by_node.values(), default=NEVER) >= hrs
        return has_other_node_reached_hrs or is_near_last_signature

    def _issued_to(self, requests: Sequence[PendingRequest]) -> _Issued:
        """Describe the vote that these requests share, and their nodes. A node without a current ID appears as None."""
        ids = self._node_ids()
        nodes = frozenset(pending.node_id if pending.node_id in ids else None for pending in requests)
        return _Issued(requests[0].hrs, requests[0].block_id, nodes)


def _may_break_lock(pending: PendingRequest) -> bool:
    """Return True if this is a prevote for a block, in a round that follows another."""
    return pending.hrs.step is Step.PREVOTE and pending.hrs.round > 0 and not pending.block_id.is_nil
