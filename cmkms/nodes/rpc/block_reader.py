"""Read which of a chain's recent blocks have a validator's precommit, and which of the others it has missed.

A commit takes 40 kB with 180 validators, so the replicas take turns. A replica skips a commit only if a peer has found
in it the very precommit that the cluster issued. It reads every other one itself, which includes every miss.
"""

import time
from base64 import b64decode
from collections import deque
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final, NamedTuple

from cmkms.core.votes.signbytes import CanonicalMessage, encode_sign_bytes
from cmkms.core.votes.values import NIL_BLOCK, BlockID, PartSetHeader, SignedMsgType, Timestamp
from cmkms.monitoring.on_chain import HEIGHTS, SEARCHED_COMMITS, Block, Presence, Tip, is_reset
from cmkms.monitoring.times import unix
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.node_rpc import MAX_VALIDATORS, NodeRpc
from cmkms.nodes.rpc.replies import Commit, CommitSignature
from cmkms.nodes.rpc.schedule import Poll

_QUIET_BLOCKS: Final = 8
"""Consecutive blocks without a miss after which a poll reads no further back, so that infrequent polls stay cheap."""
_BACKFILL_SECONDS: Final = 1.0
"""How long a poll may spend on older blocks. Activation and the detection of other signers wait for its result."""
_SET_BLOCKS: Final = 20
"""For how many blocks a validator set is reused if the commits fit it. Its hash changes with every delegation."""
_ORDER_BLOCKS: Final = 20
"""How many blocks on either side of a lost turn are compared with the predicted order of proposers."""
_MAX_ROUNDS: Final = 100
"""Upper bound on the rounds of one height whose proposers are predicted."""


class Precommit(NamedTuple):
    """A precommit taken from a block, not yet verified."""

    sign_bytes: bytes
    signature: bytes


class _CommitEntry(NamedTuple):
    """One commit."""

    block: Block
    is_final: bool
    precommit: Precommit | None = None
    """The validator's precommit, or None if it is absent or has an unknown format."""
    voters: frozenset[str | None] | None = None
    """The validators that voted. It is None once the block has been evaluated."""
    set_hash: str = ""
    proposer: str = ""

    @property
    def is_evaluated(self) -> bool:
        return self.voters is None


class _ValidatorSet(NamedTuple):
    height: int
    hash: str
    addresses: frozenset[str]

    def applies_to(self, height: int, entry: _CommitEntry) -> bool:
        """Return True if this set can stand in for the one that signed `entry`, the commit at `height`."""
        if height == self.height:
            return True
        if self.hash and self.hash == entry.set_hash:
            return True
        # Every delegation changes the hash, so also accept a nearby commit that shows no change of members.
        if abs(height - self.height) >= _SET_BLOCKS:
            return False
        has_same_size = len(self.addresses) == entry.block.validators
        return has_same_size and self.addresses.issuperset(entry.voters or ())


_READ_BY_PEER: Final = _CommitEntry(Block(Presence.SIGNED, 0, None, is_hearsay=True), is_final=True)
"""Stands in for a commit that was skipped because a peer found our precommit in it."""


class Blocks(NamedTuple):
    """The recent final commits, and the sign-bytes of our precommit in each that was just read and peers may skip."""

    final: dict[int, Block]
    included: dict[int, bytes]


class BlockReader:
    """Follows one node's commits for one key. A final commit is read only once."""

    def __init__(self, node: NodeRpc, address: str) -> None:
        self._node = node
        self._address = address
        self._commits: dict[int, _CommitEntry] = {}
        self._chain_id = ""
        self._tip = Tip()
        self._validator_set: _ValidatorSet | None = None
        self.read_by_peers: Final = deque[int](maxlen=HEIGHTS)
        """The heights that may be skipped. Another thread appends to it."""

    def read_latest(self, chain_id: str, tip: Tip, poll: Poll) -> tuple[int, tuple[Precommit, ...]]:
        """Read the last few commits. Return the latest height with our precommit, or 0, and the precommits found.

        Raises:
            RpcError: If a commit cannot be read.
        """
        self._move_to_tip(chain_id, tip)
        # The tip's commit is not final and would have to be read again, so only a thorough poll includes it.
        newest = tip.height if Poll.THOROUGH in poll else tip.height - 1
        heights = range(newest, max(newest - SEARCHED_COMMITS, 0), -1)
        for height in heights:
            is_our_turn = Poll.TURN in poll and height == newest
            must_read = is_our_turn or Poll.THOROUGH in poll
            self._read(height, may_skip=not must_read)
        precommits = [self._commits[height].precommit for height in heights]
        found = tuple(precommit for precommit in precommits if precommit is not None)
        return self._last_signed_height(), found

    def _move_to_tip(self, chain_id: str, tip: Tip) -> None:
        """Adopt a new tip and drop the commits that are too old, or everything if the chain has been reset."""
        if is_reset(self._tip, tip):
            self._commits = {}
            self._validator_set = None
            self.read_by_peers.clear()
        self._chain_id = chain_id
        self._tip = tip
        self._commits = {
            height: entry for height, entry in self._commits.items() if 0 <= tip.height - height <= HEIGHTS
        }

    def _last_signed_height(self) -> int:
        """Return the latest height with our precommit, or 0 if the last few commits have none."""
        signed_heights = [height for height, entry in self._commits.items() if entry.block.presence is Presence.SIGNED]
        has_signed_recently = max(signed_heights, default=0) > self._tip.height - SEARCHED_COMMITS
        if not has_signed_recently:
            return 0
        # Key rotation relies on this height, so do not take a peer's word for it.
        read_here = [height for height in signed_heights if self._commits[height] is not _READ_BY_PEER]
        return max(read_here, default=0)

    def was_member(self, height: int) -> bool | None:
        """Return whether the key was in the validator set for a commit that has been read, or None if unknown."""
        entry = self._commits.get(height)
        if entry is None:
            return None
        if self._validator_set is None or not self._validator_set.applies_to(height, entry):
            try:
                self._validator_set = _ValidatorSet(height, entry.set_hash, frozenset(self._node.all_powers(height)))
            except RpcError:  # A proxy may not allow this call.
                return None
        return self._address in self._validator_set.addresses

    @property
    def validator_count(self) -> int:
        """The size of the validator set that `was_member` has last read, or 0."""
        return 0 if self._validator_set is None else len(self._validator_set.addresses)

    def find_misses(self, *, is_outside: bool) -> Blocks:
        """Read back through the blocks since the last poll, and decide which absences are misses.

        `is_outside` is whether the key is now known to be outside the validator set.
        """
        was_in_set = self._last_known_presence().is_due
        tip_height = self._tip.height
        deadline = time.monotonic() + _BACKFILL_SECONDS
        blocks_without_miss = 0
        included = dict[int, bytes]()
        with suppress(RpcError):  # The node may have pruned older blocks.
            for height in range(tip_height - 1, max(tip_height - HEIGHTS, 0), -1):
                needs_backfill = height <= tip_height - SEARCHED_COMMITS  # `read_latest` has read the newer ones.
                if needs_backfill and (blocks_without_miss >= _QUIET_BLOCKS or time.monotonic() > deadline):
                    break
                entry = self._read(height, may_skip=True) if needs_backfill else self._commits[height]
                if entry.is_final and not entry.is_evaluated:
                    block = self._evaluate(height, entry.block, was_in_set=was_in_set, is_outside=is_outside)
                    entry = entry._replace(block=block, voters=None)
                    self._commits[height] = entry
                    # Peers may skip this commit, unless it took several rounds and may show a lost proposal.
                    if entry.precommit is not None and block.round == 0:
                        included[height] = entry.precommit.sign_bytes
                blocks_without_miss = 0 if entry.block.presence is Presence.MISSED else blocks_without_miss + 1
        evaluated = {height: entry.block for height, entry in self._commits.items() if entry.is_evaluated}
        return Blocks(evaluated, included)

    def _last_known_presence(self) -> Presence:
        for _, entry in sorted(self._commits.items(), reverse=True):
            if entry.block.presence is not Presence.UNKNOWN:
                return entry.block.presence
        return Presence.UNKNOWN

    def _evaluate(self, height: int, block: Block, *, was_in_set: bool, is_outside: bool) -> Block:
        """Complete a block with what its commit does not show.

        If our precommit is absent, that is whether the key was in the validator set. If the block took several rounds,
        it is whether this validator was the proposer of one that failed.
        """
        if block.presence is Presence.UNKNOWN:
            presence = self._classify_absence(height, was_in_set=was_in_set, is_outside=is_outside)
            return block._replace(presence=presence)
        has_failed_rounds = block.presence is Presence.SIGNED and block.round > 0
        if has_failed_rounds and height > 1:  # The prediction starts from an earlier height's validator set.
            with suppress(RpcError):
                return block._replace(lost_turn=self._address in self._failed_proposers(height, block.round))
        return block

    def _classify_absence(self, height: int, *, was_in_set: bool, is_outside: bool) -> Presence:
        """Decide whether a commit lacks our precommit because of a miss, or because the key was not in the set.

        `was_in_set` is whether the key was in the set at the latest block for which that is known, and `is_outside` is
        whether it is known to be outside it now.
        """
        if is_outside and not was_in_set:
            return Presence.OUTSIDE
        is_member = self.was_member(height)
        if is_member is not None:
            return Presence.MISSED if is_member else Presence.OUTSIDE
        # The set is unavailable, so assume that a key is still in it unless it is known to have left.
        return Presence.MISSED if was_in_set and not is_outside else Presence.UNKNOWN

    def _failed_proposers(self, height: int, rounds: int) -> list[str]:
        """Return the proposers of the first `rounds` rounds, or none unless the nearby blocks confirm the prediction.

        A chain may report CometBFT's priorities and yet select its proposers differently, as Sei does from 6.5.
        """
        nearby = {
            other_height: entry
            for other_height, entry in self._commits.items()
            if entry.proposer and abs(other_height - height) <= _ORDER_BLOCKS
        }
        if height not in nearby:
            return []
        first_predicted = min(min(nearby) + 1, height)
        # The proposer of round r at one height is the validator that would propose round 0 at r heights later. A block
        # that was committed in round r may have been proposed in any round up to r, so each height has a range of
        # candidates in the predicted order.
        candidates: dict[int, slice] = {}
        for other_height, entry in nearby.items():
            if other_height >= first_predicted:
                start = other_height - first_predicted
                round_count = min(entry.block.round, _MAX_ROUNDS) + 1
                candidates[other_height] = slice(start, start + round_count)
        order = self._node.proposers(first_predicted - 1, max(span.stop for span in candidates.values()))

        is_confirmed = all(nearby[other_height].proposer in order[span] for other_height, span in candidates.items())
        if not is_confirmed:
            return []
        proposers_by_round = order[candidates[height]]
        return proposers_by_round[:rounds]

    def _read(self, height: int, *, may_skip: bool) -> _CommitEntry:
        """Return a commit from the cache if it is final, and otherwise fetch it.

        If `may_skip` is set and a peer has already found our precommit in it, a placeholder is stored instead.
        """
        cached = self._commits.get(height)
        is_placeholder = cached is _READ_BY_PEER
        if cached is not None and cached.is_final and not is_placeholder:
            return cached
        is_read_by_peer = is_placeholder or height in self.read_by_peers
        self._commits[height] = _READ_BY_PEER if may_skip and is_read_by_peer else self._fetch(height)
        return self._commits[height]

    def _fetch(self, height: int) -> _CommitEntry:
        """Request one commit, and summarize it with regard to our key."""
        result = self._node.commit(height)
        commit = result.signed_header.commit
        header = result.signed_header.header
        present = [signature for signature in commit.signatures if not signature.is_absent]
        ours = next((signature for signature in present if signature.validator_address == self._address), None)
        absent_mask = _absent_mask(commit)
        if ours:
            presence = Presence.SIGNED
        elif absent_mask:
            presence = Presence.UNKNOWN  # A commit does not name the absent validators.
        else:
            presence = Presence.OUTSIDE
        block = Block(
            presence=presence,
            round=commit.round,
            time=_median_time(present, ours),
            hash=commit.block_id.hash if commit.block_id else "",
            absent=absent_mask,
            validators=len(commit.signatures),
        )
        return _CommitEntry(
            block,
            # A proxy that drops the query string, or caches without it, returns some other commit.
            # A height of 0 means that the response omits it.
            is_final=result.canonical and commit.height in {0, height},
            precommit=None if ours is None else precommit_of(self._chain_id, commit, ours),
            voters=frozenset(signature.validator_address for signature in present[:MAX_VALIDATORS]),
            set_hash=header.validators_hash if header else "",
            proposer=header.proposer_address if header else "",
        )


def _absent_mask(commit: Commit) -> int:
    """Return one bit per validator, which is set if it is absent. The first validator has the highest bit."""
    bits = "".join("1" if signature.is_absent else "0" for signature in commit.signatures)
    return int(bits or "0", 2)


def _median_time(present: list[CommitSignature], ours: CommitSignature | None) -> float | None:
    """Return the median time of the other validators' precommits, or the time of ours if it is the only one."""
    counted = present if len(present) == 1 else [signature for signature in present if signature is not ours]
    # RFC 3339 timestamps sort chronologically to within a second, so only the median needs parsing.
    times = sorted(signature.timestamp for signature in counted)
    return unix(times[len(times) // 2]) if times else None


def _exact_timestamp(text: str) -> Timestamp:
    """Parse an RFC 3339 time in UTC without losing its nanoseconds. Raises `ValueError` if it is malformed."""
    whole_seconds, _, fraction = text.removesuffix("Z").partition(".")
    seconds = int(datetime.fromisoformat(whole_seconds).replace(tzinfo=UTC).timestamp())
    nanos = int(fraction.ljust(9, "0"))
    return Timestamp(seconds, nanos)


def precommit_of(chain_id: str, commit: Commit, signature: CommitSignature) -> Precommit | None:
    """Rebuild the precommit that a commit's signature covers, or return None if a field is missing or malformed."""
    if commit.block_id is None or signature.signature is None:
        return None
    block = commit.block_id
    parts = block.parts
    try:
        block_id = BlockID(bytes.fromhex(block.hash), PartSetHeader(parts.total, bytes.fromhex(parts.hash)))
        vote = CanonicalMessage(
            SignedMsgType.PRECOMMIT,
            commit.height,
            commit.round,
            pol_round=0,
            block_id=block_id if signature.is_for_block else NIL_BLOCK,
            timestamp=_exact_timestamp(signature.timestamp),
            chain_id=chain_id,
        )
        return Precommit(encode_sign_bytes(vote), b64decode(signature.signature))
    except ValueError:
        return None
