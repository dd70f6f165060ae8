"""Read which of a chain's recent blocks have a validator's precommit, and which of the others it has missed.

A commit takes 40 kB with 180 validators, so the replicas take turns. A replica skips a commit only if a peer has found
in it the very precommit that the cluster issued. It reads every other one itself, which includes every miss.
"""

from __future__ import annotations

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
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc.replies import Commit, CommitSignature
from cmkms.nodes.rpc.schedule import Poll

_QUIET_BLOCKS: Final = 8
"""Consecutive blocks without a miss after which a poll reads no further back, so that infrequent polls stay cheap."""
_BACKFILL_SECONDS: Final = 1.0
"""How long a poll may spend on older blocks. Activation and the detection of other signers wait for its result."""
_SET_BLOCKS: Final = 20
"""For how many blocks a validator set is reused if the commits fit it. Its hash changes with every delegation."""
_MAX_VOTERS: Final = 1000
_ORDER_BLOCKS: Final = 20
"""How many blocks on either side of a lost turn are compared with the predicted order of proposers."""
_MAX_ROUNDS: Final = 100
"""Upper bound on the rounds of one height whose proposers are predicted."""


class Precommit(NamedTuple):
    """A precommit taken from a block, not yet verified."""

    sign_bytes: bytes
    signature: bytes


class _Entry(NamedTuple):
    """One commit.

    Attributes:
        precommit: The validator's precommit, or None if it is absent or has an unknown format.
        voters: The validators that voted. It is None once the block has been evaluated.
    """

    block: Block
    is_final: bool
    precommit: Precommit | None = None
    voters: frozenset[str | None] | None = None
    set_hash: str = ""
    proposer: str = ""


class _ValidatorSet(NamedTuple):
    height: int
    hash: str
    addresses: frozenset[str]

    def fits(self, height: int, entry: _Entry) -> bool:
        if height == self.height or (self.hash and self.hash == entry.set_hash):
            return True
        is_alike = len(self.addresses) == entry.block.validators and self.addresses.issuperset(entry.voters or ())
        return is_alike and abs(height - self.height) < _SET_BLOCKS


_HEARSAY: Final = _Entry(Block(Presence.SIGNED, 0, None, is_hearsay=True), is_final=True)


class Blocks(NamedTuple):
    """The recent final commits, and the sign-bytes of our precommit in each that was just read and peers may skip."""

    final: dict[int, Block]
    included: dict[int, bytes]


class BlockReader:
    """Follows one node's commits for one key. A final commit is read only once."""

    def __init__(self, node: NodeRpc, address: str) -> None:
        self._node = node
        self._address = address
        self._entries: dict[int, _Entry] = {}
        self._chain_id = ""
        self._tip = Tip()
        self._set: _ValidatorSet | None = None
        self.read_by_peers: Final = deque[int](maxlen=HEIGHTS)
        """The heights that may be skipped. Another thread appends to it."""

    def read_latest(self, chain_id: str, tip: Tip, poll: Poll) -> tuple[int, tuple[Precommit, ...]]:
        """Read the last few commits. Return the latest height with our precommit, or 0, and the precommits found.

        Raises:
            RpcError: If a commit cannot be read.
        """
        if is_reset(self._tip, tip):
            self._entries = {}
            self._set = None
            self.read_by_peers.clear()
        self._chain_id = chain_id
        self._tip = tip
        self._entries = {height: one for height, one in self._entries.items() if 0 <= tip.height - height <= HEIGHTS}
        # The tip's commit is not final, so it would have to be read again.
        newest = tip.height if Poll.THOROUGH in poll else tip.height - 1
        heights = range(newest, max(newest - SEARCHED_COMMITS, 0), -1)
        for height in heights:
            self._read(height, may_skip=not (Poll.THOROUGH in poll or (Poll.TURN in poll and height == newest)))
        signed = [height for height, entry in self._entries.items() if entry.block.presence is Presence.SIGNED]
        is_voting = max(signed, default=0) > tip.height - SEARCHED_COMMITS
        # Key rotation relies on this height, so it is always one that this replica has read.
        latest = max((one for one in signed if is_voting and self._entries[one] is not _HEARSAY), default=0)
        return latest, tuple(filter(None, (self._entries[height].precommit for height in heights)))

    def was_member(self, height: int) -> bool | None:
        """Return whether the key was in the validator set for a commit that has been read, or None if unknown."""
        if (entry := self._entries.get(height)) is None:
            return None
        if self._set is None or not self._set.fits(height, entry):
            try:
                self._set = _ValidatorSet(height, entry.set_hash, self._node.validators(height))
            except RpcError:  # A proxy may not allow this call.
                return None
        return self._address in self._set.addresses

    def find_misses(self, *, is_outside: bool) -> Blocks:
        """Read back through the blocks since the last poll, and decide which absences are misses.

        `is_outside` is whether the key is now known to be outside the validator set.
        """
        decided = (entry.block.presence for _, entry in sorted(self._entries.items(), reverse=True))
        was_inside = next(filter(None, decided), Presence.UNKNOWN).is_due
        tip = self._tip.height
        deadline = time.monotonic() + _BACKFILL_SECONDS
        quiet = 0
        included = dict[int, bytes]()
        with suppress(RpcError):  # The node may have pruned older blocks.
            for height in range(tip - 1, max(tip - HEIGHTS, 0), -1):
                is_older = height <= tip - SEARCHED_COMMITS
                if is_older and (quiet >= _QUIET_BLOCKS or time.monotonic() > deadline):
                    break
                entry = self._read(height, may_skip=True) if is_older else self._entries[height]
                if entry.is_final and entry.voters is not None:
                    block = self._evaluate(height, entry.block, was_inside=was_inside, is_outside=is_outside)
                    entry = self._entries[height] = entry._replace(block=block, voters=None)
                    if entry.precommit is not None and not block.round:
                        included[height] = entry.precommit.sign_bytes
                quiet = 0 if entry.block.presence is Presence.MISSED else quiet + 1
        return Blocks({height: one.block for height, one in self._entries.items() if one.voters is None}, included)

    def _evaluate(self, height: int, block: Block, *, was_inside: bool, is_outside: bool) -> Block:
        """Add whether the key was due to vote or to propose. A commit names neither the absent nor the proposers."""
        if block.presence is Presence.UNKNOWN:
            is_member = False if is_outside and not was_inside else self.was_member(height)
            if is_member is not None or (was_inside and not is_outside):
                return block._replace(presence=Presence.OUTSIDE if is_member is False else Presence.MISSED)
        elif block.presence is Presence.SIGNED and block.round > 0 and height > 1:
            with suppress(RpcError):
                return block._replace(lost_turn=self._address in self._failed_proposers(height, block.round))
        return block

    def _failed_proposers(self, height: int, rounds: int) -> list[str]:
        """Return the proposers of the first `rounds` rounds, or none unless the nearby blocks confirm the prediction.

        A chain may report CometBFT's priorities and yet select its proposers differently, as Sei does from 6.5.
        """
        near = {at: one for at, one in self._entries.items() if one.proposer and abs(at - height) <= _ORDER_BLOCKS}
        if height not in near:
            return []
        first = min(min(near) + 1, height)
        # Each failed round passes the turn to the next height's proposer, who may propose an earlier block again.
        turns = {
            at: slice(at - first, at - first + min(one.block.round, _MAX_ROUNDS) + 1)
            for at, one in near.items()
            if at >= first
        }
        order = self._node.proposers(first - 1, max(turn.stop for turn in turns.values()))
        is_confirmed = all(near[at].proposer in order[turn] for at, turn in turns.items())
        return order[turns[height]][:rounds] if is_confirmed else []

    def _read(self, height: int, *, may_skip: bool) -> _Entry:
        known = self._entries.get(height)
        if known is None or not known.is_final or known is _HEARSAY:
            is_skipped = may_skip and (known is _HEARSAY or height in self.read_by_peers)
            self._entries[height] = _HEARSAY if is_skipped else self._fetch(height)
        return self._entries[height]

    def _fetch(self, height: int) -> _Entry:
        result = self._node.commit(height)
        commit = result.signed_header.commit
        header = result.signed_header.header
        present = [signature for signature in commit.signatures if not signature.is_absent]
        ours = next((signature for signature in present if signature.validator_address == self._address), None)
        absent = int("".join("01"[signature.is_absent] for signature in commit.signatures) or "0", 2)
        # RFC 3339 timestamps sort chronologically to within a second, so only the median needs parsing.
        times = sorted(signature.timestamp for signature in present if signature is not ours or len(present) == 1)
        block = Block(
            Presence.SIGNED if ours else Presence.UNKNOWN if absent else Presence.OUTSIDE,
            commit.round,
            unix(times[len(times) // 2]) if times else None,
            commit.block_id.hash if commit.block_id else "",
            absent,
            len(commit.signatures),
        )
        return _Entry(
            block,
            # A proxy that drops the query string, or caches without it, returns some other commit.
            result.canonical and commit.height in {0, height},
            None if ours is None else _precommit(self._chain_id, commit, ours),
            frozenset(signature.validator_address for signature in present[:_MAX_VOTERS]),
            header.validators_hash if header else "",
            header.proposer_address if header else "",
        )


def _precommit(chain_id: str, commit: Commit, signature: CommitSignature) -> Precommit | None:
    if commit.block_id is None or signature.signature is None:
        return None
    block = commit.block_id
    parts = commit.block_id.parts
    try:
        block_id = BlockID(bytes.fromhex(block.hash), PartSetHeader(parts.total, bytes.fromhex(parts.hash)))
        second, _, fraction = signature.timestamp.removesuffix("Z").partition(".")
        seconds = int(datetime.fromisoformat(second).replace(tzinfo=UTC).timestamp())
        vote = CanonicalMessage(
            SignedMsgType.PRECOMMIT,
            commit.height,
            commit.round,
            0,
            block_id if signature.is_for_block else NIL_BLOCK,
            Timestamp(seconds, int(fraction.ljust(9, "0"))),
            chain_id,
        )
        return Precommit(encode_sign_bytes(vote), b64decode(signature.signature))
    except ValueError:
        return None
