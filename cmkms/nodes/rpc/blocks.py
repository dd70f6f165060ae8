"""Read which of a chain's recent blocks have a validator's precommit, and which of the others it has missed."""

from __future__ import annotations

import time
from base64 import b64decode
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final, NamedTuple

from cmkms.core.votes.signbytes import CanonicalMessage, encode_sign_bytes
from cmkms.core.votes.values import NIL_BLOCK, BlockID, PartSetHeader, SignedMsgType, Timestamp
from cmkms.monitoring.missed_votes import HEIGHTS
from cmkms.monitoring.on_chain import SEARCHED_COMMITS, Block, Presence
from cmkms.monitoring.times import unix
from cmkms.nodes.rpc.client import NodeRpc
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.replies import Commit, CommitSignature

_QUIET_BLOCKS: Final = 8
"""Consecutive blocks without a miss after which a poll reads no further back, so that infrequent polls stay cheap."""
_BACKFILL_SECONDS: Final = 1.0
"""How long a poll may spend on older blocks. Activation and the detection of other signers wait for its result."""
_REWOUND_BLOCKS: Final = 5
"""How far the height must fall before the blocks are read again. A load balancer's backends differ by less."""


class Precommit(NamedTuple):
    """A precommit taken from a block, not yet verified."""

    sign_bytes: bytes
    signature: bytes


class _Entry(NamedTuple):
    """One commit, and the validator's precommit in it. That is None if it is absent or has an unknown format."""

    block: Block
    is_final: bool
    precommit: Precommit | None = None


class BlockReader:
    """Follows one node's commits for one key. A final commit is read only once."""

    def __init__(self, node: NodeRpc, address: str) -> None:
        self._node = node
        self._address = address
        self._entries: dict[int, _Entry] = {}
        self._chain_id = ""

    def read_latest(self, chain_id: str, tip: int) -> tuple[int, tuple[Precommit, ...]]:
        """Read the last few commits. Return the latest height with our precommit, or 0, and the precommits found.

        Raises:
            RpcError: If a commit cannot be read.
        """
        self._chain_id = chain_id
        is_rewound = tip < max(self._entries, default=0) - _REWOUND_BLOCKS
        kept = () if is_rewound else self._entries.items()
        self._entries = {height: entry for height, entry in kept if tip - HEIGHTS <= height <= tip}
        latest = {height: self._read(height) for height in range(tip, max(tip - SEARCHED_COMMITS, 0), -1)}
        signed = next((height for height, entry in latest.items() if entry.block.presence is Presence.SIGNED), 0)
        return signed, tuple(entry.precommit for entry in latest.values() if entry.precommit)

    def find_misses(self, *, is_outside: bool) -> dict[int, Block]:
        """Read back through the blocks since the last poll, decide which absences are misses, and return all blocks.

        `is_outside` is whether the key is now known to be outside the validator set.
        """
        decided = (entry.block.presence for _, entry in sorted(self._entries.items(), reverse=True))
        was_inside = next((one for one in decided if one is not Presence.ABSENT), Presence.UNKNOWN).is_due
        tip, deadline, quiet = max(self._entries, default=0), time.monotonic() + _BACKFILL_SECONDS, 0
        with suppress(RpcError):  # The node may have pruned older blocks.
            for height in range(tip, max(tip - HEIGHTS, 0), -1):
                is_older = height <= tip - SEARCHED_COMMITS
                if is_older and (quiet >= _QUIET_BLOCKS or time.monotonic() > deadline):
                    break
                entry = self._read(height) if is_older else self._entries[height]
                if entry.is_final and entry.block.presence is Presence.ABSENT:
                    presence = self._absence(height, was_inside=was_inside, is_outside=is_outside)
                    entry = self._entries[height] = entry._replace(block=entry.block._replace(presence=presence))
                quiet = 0 if entry.block.presence is Presence.MISSED else quiet + 1
        return {height: entry.block for height, entry in self._entries.items()}

    def _absence(self, height: int, *, was_inside: bool, is_outside: bool) -> Presence:
        """Return whether the key was due to vote at `height`. A commit does not name its absent validators."""
        if is_outside and not was_inside:
            return Presence.OUTSIDE
        try:
            return Presence.MISSED if self._address in self._node.validators(height) else Presence.OUTSIDE
        except RpcError:  # A proxy may not allow this call.
            return Presence.MISSED if was_inside and not is_outside else Presence.UNKNOWN

    def _read(self, height: int) -> _Entry:
        if (known := self._entries.get(height)) and known.is_final:
            return known
        result = self._node.commit(height)
        commit = result.signed_header.commit
        present = [signature for signature in commit.signatures if not signature.is_absent]
        ours = next((signature for signature in present if signature.validator_address == self._address), None)
        presence = Presence.ABSENT if len(present) < len(commit.signatures) else Presence.OUTSIDE
        # RFC 3339 timestamps sort chronologically to within a second, so only the median needs parsing.
        times = sorted(signature.timestamp for signature in present if signature is not ours or len(present) == 1)
        block = Block(
            Presence.SIGNED if ours else presence, commit.round, unix(times[len(times) // 2]) if times else None
        )
        precommit = None if ours is None else _precommit(self._chain_id, commit, ours)
        entry = self._entries[height] = _Entry(block, result.canonical, precommit)
        return entry


def _precommit(chain_id: str, commit: Commit, signature: CommitSignature) -> Precommit | None:
    if commit.block_id is None or signature.signature is None:
        return None
    block, parts = commit.block_id, commit.block_id.parts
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
