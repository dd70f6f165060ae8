"""Make a weaker request wait until the validator's other voting nodes have asked, because one of them may do better.

A broken node is usually the quicker one: it rejects a block without executing it, or has no oracle to wait for. Two
kinds of request are therefore weaker:

- **A nil vote.**
- **A precommit with an empty extension**, but only while another node's latest extension was not empty. Otherwise,
  every precommit would wait on a chain that has no extensions.

Waiting for a broken node must not cost the healthy one its place in a block. A node therefore counts as voting only
while it keeps up: it was not late for the last precommit, and has neither disconnected nor kept another node waiting
since its last request.
"""

from collections.abc import Callable, Collection
from enum import IntEnum, auto
from typing import Final

from msgspec import Struct

from cmkms.common.reports import MAX_WAIT_SECONDS
from cmkms.core.votes.hrs import HRS, NEVER, Step
from cmkms.signing.pending_votes import PendingRequest
from cmkms.signing.vote_extensions import extension_of

WAIT_SECONDS: Final = 0.8
"""The usual wait for another node's request, or for the voting power. A signature counts as late after a second."""
MIN_WAIT_SECONDS: Final = 0.2
"""Lower bound on a precommit's wait, which is otherwise half a block. Even healthy nodes can be this far apart."""
HEAD_START_SECONDS: Final = 0.3
"""How long a better request stays ahead. Peers keep the first extension that they get, and gossip every 0.1 s."""
_SILENT_BLOCKS: Final = 2
_MIN_SILENT_SECONDS: Final = 2.0
"""A precommit does not wait for a node that has yet to prevote, and has been silent for longer than both of these."""
_AGE_ERROR_SECONDS: Final = 2.0
"""How much older a connection can be than it is reported to be. Replicas report whole seconds, once a second."""


class _Strength(IntEnum):
    NIL = auto()
    EMPTY_EXTENSION = auto()
    FULL = auto()


def _strength_of(pending: PendingRequest) -> _Strength:
    if pending.block_id.is_nil:
        return _Strength.NIL
    return _Strength.EMPTY_EXTENSION if extension_of(pending.request) == b"" else _Strength.FULL


class _Node(Struct):
    """A node's latest request, and what can be expected of its next one."""

    hrs: HRS = NEVER
    strength: _Strength = _Strength.NIL
    asked_at: float = 0.0
    keeps_up: bool = False
    has_extensions: bool = False
    """Whether its latest extension was not empty."""

    def could_do_better(self, strength: _Strength) -> bool:
        return strength is _Strength.NIL or self.has_extensions


class VotingNodes:
    """The leader's record of what each of a key's nodes last requested.

    `clock` is monotonic. `seconds_served` returns for how long the node with an ID has been connected to some replica,
    or None if it is not.
    """

    def __init__(
        self,
        clock: Callable[[], float],
        block_seconds: Callable[[], float],
        seconds_served: Callable[[str | None], float | None],
    ) -> None:
        self._clock = clock
        self._block_seconds = block_seconds
        self._seconds_served = seconds_served
        self._nodes: dict[str | None, _Node] = {}
        self._precommit_hrs = NEVER
        self._precommit_signed_at = 0.0
        """When the latest precommit for a block was signed."""

    def note_precommit(self, hrs: HRS) -> None:
        """Record that a precommit for a block has just been signed."""
        self._precommit_hrs = hrs
        self._precommit_signed_at = self._clock()

    def note_request(self, pending: PendingRequest, node_ids: Collection[str]) -> None:
        """Record a request from one of the nodes in `node_ids`, and forget any node that is not among them."""
        self._nodes = {node_id: node for node_id, node in self._nodes.items() if node_id in node_ids}
        node = self._nodes.setdefault(pending.node_id, _Node())
        hrs = pending.hrs
        # A relay sends a slow request to every replica, and a copy may arrive after the node's next request.
        is_copy = hrs <= node.hrs and hrs.height >= node.hrs.height - 1
        if is_copy:
            return
        now = self._clock()
        # Only a vote for a block shows who is late. Any nil vote that this node has missed may have been early.
        is_late = hrs <= self._precommit_hrs and now - self._precommit_signed_at > self._precommit_wait
        node.hrs = hrs
        node.strength = _strength_of(pending)
        node.asked_at = now
        node.keeps_up = not is_late
        if (extension := extension_of(pending.request)) is not None:
            node.has_extensions = bool(extension)
        if node.strength is _Strength.NIL:
            self._give_up_on_stalled_nodes(hrs, now)

    def _give_up_on_stalled_nodes(self, hrs: HRS, now: float) -> None:
        """Stop waiting for a node that asked for this vote long before another timed out, and for nothing since.

        It has probably lost its peers. Waiting for its precommit would make the other node late for the next round.
        """
        for node in self._nodes.values():
            if node.hrs == hrs and now - node.asked_at > WAIT_SECONDS:
                node.keeps_up = False

    def has_other_node_reached(self, height: int, pending: PendingRequest) -> bool:
        """Return True if a node other than this request's has last asked for a vote at `height` or above."""
        return any(node.hrs.height >= height for node_id, node in self._nodes.items() if node_id != pending.node_id)

    def hold_back(self, pending: PendingRequest, waited: float) -> bool:
        """Return True if a request must go on waiting. Once its time is up, give up on the nodes that it waited for."""
        strength = _strength_of(pending)
        if strength is _Strength.FULL:
            return False
        hrs = pending.hrs
        awaited = []
        for node_id, other in self._nodes.items():  # The request's own node meets neither condition.
            if other.hrs == hrs:
                if other.strength > strength and self._clock() < other.asked_at + HEAD_START_SECONDS:
                    return True
            elif other.hrs < hrs and other.could_do_better(strength) and self._is_voting(node_id, hrs):
                awaited.append(other)
        if waited < (self._precommit_wait if hrs.step is Step.PRECOMMIT else self._prevote_wait(hrs.round)):
            return bool(awaited)
        for other in awaited:
            other.keeps_up = False
        return False

    def _is_voting(self, node_id: str | None, hrs: HRS) -> bool:
        """Return True if a node can be expected to ask for the vote at `hrs`."""
        node = self._nodes[node_id]
        if not node.keeps_up or node.hrs.height < hrs.height - 1:
            return False
        # A node that halts for an upgrade stays connected. By the time of a precommit, it is known by its silence.
        silent_seconds = self._clock() - node.asked_at
        is_overdue = silent_seconds > max(_SILENT_BLOCKS * self._block_seconds(), _MIN_SILENT_SECONDS)
        if hrs.step is Step.PRECOMMIT and node.hrs.height < hrs.height and is_overdue:
            return False
        # A restarted node reconnects long before it votes again, so its earlier requests prove nothing.
        seconds_served = self._seconds_served(node_id)
        return seconds_served is not None and silent_seconds <= seconds_served + _AGE_ERROR_SECONDS

    def _prevote_wait(self, round_: int) -> float:
        """Return how long a nil prevote waits. Like Tendermint's timeouts, this grows until a proposal is in time."""
        return min(max(self._block_seconds() / 3, WAIT_SECONDS) * (round_ + 1), MAX_WAIT_SECONDS)

    @property
    def _precommit_wait(self) -> float:
        """How long a precommit can wait and still be in the block. Most chains collect them for over half a block."""
        return min(max(self._block_seconds() / 2, MIN_WAIT_SECONDS), WAIT_SECONDS)
