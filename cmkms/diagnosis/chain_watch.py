"""Follow a validator on its chain, across all of its keys: poll the nodes, and record and explain the missed blocks."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Final

from cmkms.common.reports import Stage, Stall
from cmkms.core.votes.names import ChainId
from cmkms.diagnosis.stalls import why_held, why_unserved
from cmkms.monitoring.health import node_served_elsewhere
from cmkms.monitoring.link_watch import LinkWatch
from cmkms.monitoring.missed_blocks import MissRun
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.recent_activity import RecentActivity
from cmkms.monitoring.timeline import STALL_SECONDS
from cmkms.monitoring.times import short_duration
from cmkms.nodes.link import NodeLink
from cmkms.nodes.request_timing import PAUSES
from cmkms.nodes.rpc.agreement import combine, combine_blocks, find_contradicted
from cmkms.nodes.rpc.schedule import Activity, Pace, Poll, RefreshSchedule
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.rotation.retirement import Retirement

_LINK_SECONDS: Final = 1.0
"""How often the links to the nodes are measured, and a chain without a node is diagnosed."""


def validator_report(in_use: OpenKey, keys: Sequence[OpenKey], retirement: Retirement) -> OnChain | None:
    """Return the validator's on-chain status, or None if no node has been polled yet."""
    if (report := in_use.on_chain.monitored_report) is None:
        return None
    others = _other_keys(in_use, keys, retirement)
    return combine([report, *filter(None, (key.on_chain.monitored_report for key in others))])


def _other_keys(in_use: OpenKey, keys: Sequence[OpenKey], retirement: Retirement) -> list[OpenKey]:
    return [key for key in keys if key is not in_use and not retirement.standing(key).is_foreign]


class ChainWatch:
    """Watches one chain. `on_miss` is called once for each missed block, when its cause is settled."""

    def __init__(
        self,
        chain_id: ChainId,
        recent: RecentActivity,
        retirement: Retirement,
        on_miss: Callable[[ChainId, MissRun], None],
    ) -> None:
        self._chain_id = chain_id
        self._recent = recent
        self._blocks = recent.blocks[chain_id]
        self._retirement = retirement
        self._on_miss = on_miss
        self._schedule = RefreshSchedule()
        self._link_watch = LinkWatch(chain_id, recent)
        self._seen: tuple[object, int] | None = None
        self._followed: str | None = None
        self._measured_at = -math.inf
        self._was_unserved = self._is_waiting = self._is_ignored = self._has_blocks = False
        self._signed_at_start = 0

    def tick(
        self, now: float, in_use: OpenKey, keys: Sequence[OpenKey], links: Sequence[NodeLink], chains: int
    ) -> None:
        """Do whatever is due at the monotonic time `now`. The replica is watching `chains` chains in all."""
        report = validator_report(in_use, keys, self._retirement) if in_use.config.rpc else None
        height = max((last.hrs.height for key in keys if (last := key.signatures.last)), default=0)
        if self._seen is None:
            self._signed_at_start = height
        elif height != self._seen[1]:
            self._blocks.advanced_at = now
        # Nothing changes on most ticks, and there may be a hundred chains.
        polls = report and (report, in_use.rpc.reports)
        if polls and (self._seen is None or polls != self._seen[0]):
            self._note_blocks([in_use, *_other_keys(in_use, keys, self._retirement)], chains)
        has_changed = self._seen != (polls, height)
        self._seen = (polls, height)
        self._note_stages(keys)
        if now >= self._measured_at + _LINK_SECONDS:
            self._note_links(now, in_use, links)
        pulses = [pulse for link in links if link.connection and (pulse := link.connection.pulse)]
        self._link_watch.tick(pulses, is_waiting=self._is_waiting, is_ignored=self._is_ignored)
        blocks = self._blocks
        if (
            has_changed
            or not blocks.is_settled
            or self._recent.requests.quiet_seconds(self._chain_id) < 2 * _LINK_SECONDS
        ):
            self._note_misses(report)
        is_urgent = not blocks.is_settled and blocks.missing(now) is None
        if report is not None and (has_changed or is_urgent or now >= self._schedule.quiet_until):
            missed, _ = blocks.tally(None)
            me = in_use.guards.others.me
            peers = in_use.guards.others.names
            pace = Pace(blocks.block_seconds, chains, sum(peer < me for peer in peers), len(peers) + 1)
            activity = Activity(
                in_use.address,
                in_use.is_active,
                in_use.is_served,
                height,
                missed,
                is_urgent,
                in_use.on_chain.read_by_peer,
                is_unconfirmed=blocks.included.time is None or now - blocks.included.time > pace.max_age,
            )
            if poll := self._schedule.take_poll(now, activity, report, pace):
                in_use.rpc.poll(poll, height)
            if Poll.STATISTICS in poll and len(keys) > 1:  # A rotation compares the keys' latest blocks.
                for key in keys:
                    key.rpc.ask(0)

    def _note_stages(self, keys: Sequence[OpenKey]) -> None:
        recent = self._recent
        for key in keys:
            while key.signer.spans:
                stage, start, end = key.signer.spans.popleft()
                recent.record_span(self._chain_id, Stall(stage), end - start, key.guards.others.clock() - end)
            if (held := key.signer.longest_held(STALL_SECONDS)) is not None:
                pending, seconds = held
                # The diagnosis is about the present, and the vote may have waited for something else before.
                recent.record_span(
                    self._chain_id, why_held(key, pending, recent.writes.failed_disks), min(seconds, _LINK_SECONDS)
                )

    def _note_links(self, now: float, in_use: OpenKey, links: Sequence[NodeLink]) -> None:
        recent = self._recent
        chain_id = self._chain_id
        stall = None
        for report in filter(None, (link.measure(chain_id) for link in links)):
            before = recent.nodes.links[chain_id].get((in_use.guards.others.me, report.address))
            if before is not None and before.round_trip < STALL_SECONDS <= report.round_trip:
                # The link was already slow during the requests that it took to measure that.
                detail = f"a round trip to {report.address} takes {short_duration(report.round_trip)}"
                recent.record_span(
                    chain_id, Stall(Stage.NODE_LINK, detail), (PAUSES + 1) * report.round_trip + _LINK_SECONDS
                )
            recent.record_link(report)
        self._is_waiting = False
        if (self._blocks.shown or recent.requests.quiet_seconds(chain_id) < math.inf) and not in_use.is_served:
            stall = why_unserved(in_use, recent.writes.failed_disks, recent.nodes.links[chain_id].values())
            self._is_waiting = stall is None
        is_complete = self._is_waiting and not any(member.is_offline for member in in_use.availability.participants)
        self._is_ignored = is_complete and node_served_elsewhere(in_use.nodes) is not None
        if stall is not None:
            seconds = now - self._measured_at if self._was_unserved else _LINK_SECONDS / 2
            recent.record_span(chain_id, stall, seconds, share=False)
        self._measured_at = now
        self._was_unserved = stall is not None

    def _note_blocks(self, keys: Sequence[OpenKey], chains: int) -> None:
        node_height = max(self._recent.nodes.heights[self._chain_id].values(), default=self._signed_at_start)
        followed = []
        for key in keys:
            shown = key.rpc.blocks
            contradicted = find_contradicted(shown, node_height)
            key.on_chain.disregard(contradicted)
            if self._followed in contradicted:
                self._followed = None
                self._blocks.forget_blocks()
            if tips := {name: max(blocks) for name, blocks in shown.items() if blocks and name not in contradicted}:
                self._followed = max(tips, key=tips.__getitem__)
                followed.append(shown[self._followed])
        blocks = combine_blocks(followed)
        if blocks and not self._has_blocks:
            # The key may have signed above the chain's height, and will then miss the blocks in between.
            self._blocks.start_after(min(self._signed_at_start - 1, max(blocks)))
            self._has_blocks = True
        self._blocks.observe(blocks, self._recent.clock(), Pace(self._blocks.block_seconds, chains).max_age)

    def _note_misses(self, report: OnChain | None) -> None:
        blocks = self._blocks
        if report is not None and not report.trouble and report.is_outside:
            blocks.skip_unseen()
        blocks.infer(self._recent.clock(), is_blind=report is None or bool(report.trouble))
        if not blocks.is_settled:
            for miss in blocks.settle(self._recent.evidence(self._chain_id)):
                self._on_miss(self._chain_id, miss)
