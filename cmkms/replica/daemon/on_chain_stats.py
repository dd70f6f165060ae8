"""Follow a validator on its chain, across all of its keys: poll the nodes, and record and explain the missed blocks."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from cmkms.core.votes.names import ChainId
from cmkms.monitoring.missed_blocks import MissRun
from cmkms.monitoring.on_chain import Block, OnChain, combine, combine_blocks
from cmkms.monitoring.on_chain_polling import Activity, RefreshSchedule
from cmkms.monitoring.recent_requests import RecentRequests
from cmkms.monitoring.stalls import STALL_SECONDS
from cmkms.replica.chain.chain import Chain
from cmkms.replica.daemon.stall_diagnosis import why_held, why_unserved
from cmkms.replica.rotation.retirement import Retirement

_UNSERVED_SECONDS: Final = 1.0
"""How often a chain without a node is diagnosed."""


def validator_report(in_use: Chain, keys: Sequence[Chain], retirement: Retirement) -> OnChain | None:
    """Return the validator's on-chain status, or None if no node has been polled yet."""
    if (report := in_use.on_chain.monitored_report) is None:
        return None
    others = _other_keys(in_use, keys, retirement)
    return combine([report, *filter(None, (key.on_chain.monitored_report for key in others))])


def _other_keys(in_use: Chain, keys: Sequence[Chain], retirement: Retirement) -> list[Chain]:
    return [key for key in keys if key is not in_use and not retirement.standing(key).is_foreign]


class ChainWatch:
    """Watches one chain. `on_miss` is called once for each missed block, when its cause is settled."""

    def __init__(
        self,
        chain_id: ChainId,
        recent: RecentRequests,
        retirement: Retirement,
        on_miss: Callable[[ChainId, MissRun], None],
    ) -> None:
        self._chain_id = chain_id
        self._recent = recent
        self._votes = recent.votes[chain_id]
        self._retirement = retirement
        self._on_miss = on_miss
        self._schedule = RefreshSchedule()
        self._seen: tuple[OnChain | None, int] | None = None
        self._read: list[Mapping[int, Block]] = []
        self._diagnosed_at = -math.inf
        self._signed_at_start = 0

    def tick(self, now: float, in_use: Chain, keys: Sequence[Chain], chains: int) -> None:
        """Do whatever is due at the monotonic time `now`. The replica is watching `chains` chains in all."""
        report = validator_report(in_use, keys, self._retirement) if in_use.config.rpc else None
        height = max((last.hrs.height for key in keys if (last := key.signatures.last)), default=0)
        if self._seen is None:
            self._signed_at_start = height
        # Nothing changes on most ticks, and there may be a hundred chains.
        has_changed, self._seen = self._seen != (report, height), (report, height)
        self._note_stall(now, in_use, keys)
        votes = self._votes
        if has_changed or not votes.blocks.is_settled or self._recent.stall(self._chain_id):
            self._note_misses(report, [in_use, *_other_keys(in_use, keys, self._retirement)])
        is_urgent = not votes.blocks.is_settled and votes.blocks.missing(time.time(), votes.precommitted) is None
        if report is not None and (has_changed or is_urgent or now >= self._schedule.quiet_until):
            missed, _ = votes.tally(None)
            activity = Activity(in_use.key.address, in_use.is_active, in_use.is_served, height, missed)
            if self._schedule.take_turn(now, activity, report):
                for key in keys:
                    key.rpc.ask(0)
            elif self._schedule.take_block_turn(now, chains, is_urgent=is_urgent):
                in_use.rpc.ask(0)

    def _note_stall(self, now: float, in_use: Chain, keys: Sequence[Chain]) -> None:
        recent = self._recent
        for key in keys:
            if (held := key.signer.longest_held(STALL_SECONDS)) is not None:
                pending, seconds = held
                recent.stalled(self._chain_id, why_held(key, pending, recent.failed_disks), seconds, is_shared=True)
                return
        may_miss = self._votes.blocks.shown or recent.quiet(self._chain_id) < math.inf
        if may_miss and now >= self._diagnosed_at + _UNSERVED_SECONDS and not in_use.is_served:
            self._diagnosed_at = now
            if (finding := why_unserved(in_use, recent.failed_disks)) is not None:
                recent.stalled(self._chain_id, finding, _UNSERVED_SECONDS / 2, is_shared=False)

    def _note_misses(self, report: OnChain | None, keys: Sequence[Chain]) -> None:
        votes, evidence = self._votes, self._recent.evidence(self._chain_id)
        if report is not None and not report.trouble and report.is_outside:
            votes.skip_unseen()
        if report is not None and (read := [key.rpc.blocks for key in keys]) != self._read:
            self._read, blocks = read, combine_blocks(read)
            if blocks and self._signed_at_start:
                # The key may have signed above the chain's height, and will then miss the blocks in between.
                votes.blocks.start_after(min(self._signed_at_start, max(blocks)) - 1)
                self._signed_at_start = 0
            votes.blocks.observe(blocks, evidence.now)
        votes.blocks.infer(votes.suspected if report is None or report.trouble else (), evidence.now)
        if not votes.blocks.is_settled:
            for miss in votes.blocks.settle(evidence):
                self._on_miss(self._chain_id, miss)
