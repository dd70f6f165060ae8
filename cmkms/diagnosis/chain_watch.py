"""Follow a validator on its chain, across all of its keys: poll the nodes, and record and explain the missed blocks."""

import math
from collections.abc import Callable, Sequence
from typing import Final

from cmkms.common.reports import Stage, Stall
from cmkms.core.votes.names import ChainId
from cmkms.diagnosis.stalls import why_held, why_unserved
from cmkms.diagnosis.status.nodes import by_address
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
from cmkms.replica.ports import LATEST_BLOCKS
from cmkms.replica.rotation.retirement import Retirement

_LINK_SECONDS: Final = 1.0
"""How often the links to the nodes are measured, and a chain without a node is diagnosed."""


def validator_report(in_use: OpenKey, keys: Sequence[OpenKey], retirement: Retirement) -> OnChain | None:
    """Return the validator's on-chain status across all of its keys, or None if no node has been polled yet."""
    if (report := in_use.on_chain.monitored_report) is None:
        return None
    other_reports = (key.on_chain.monitored_report for key in _other_keys(in_use, keys, retirement))
    return combine([report, *filter(None, other_reports)])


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
        self._last_reports: object = None
        """The endpoints' reports at the last tick, which serve only to detect a change."""
        self._signed_height: int | None = None
        """The last signed height at the last tick, or None before the first tick."""
        self._signed_height_at_start = 0
        self._followed_endpoint: str | None = None
        """The endpoint whose blocks were last recorded."""
        self._has_blocks = False
        self._measured_at = -math.inf
        self._was_unserved = False
        self._is_node_idle = False
        """Whether a node accepts connections, but serves no replica."""
        self._is_node_long_idle = False
        """Whether it has done so for a while, with every replica online."""

    def tick(
        self, now: float, in_use: OpenKey, keys: Sequence[OpenKey], links: Sequence[NodeLink], chain_count: int
    ) -> None:
        """Do whatever is due at the monotonic time `now`. The replica watches `chain_count` chains in all."""
        report = validator_report(in_use, keys, self._retirement) if in_use.config.rpc else None
        # Nothing changes on most ticks, and there may be a hundred chains, so skip what work we can.
        has_signed = self._update_signed_height(now, keys)
        reports = None if report is None else (report, in_use.rpc.reports)
        have_reports_changed = reports != self._last_reports
        self._last_reports = reports
        if reports is not None and have_reports_changed:
            self._note_blocks([in_use, *_other_keys(in_use, keys, self._retirement)], chain_count)
        has_changed = has_signed or have_reports_changed

        self._note_stages(keys)
        if now >= self._measured_at + _LINK_SECONDS:
            self._measure_links(in_use, links)
            self._note_restarts(now, in_use)
            self._note_unserved(now, in_use)
        pulses = [pulse for link in links if link.connection and (pulse := link.connection.pulse)]
        self._link_watch.tick(pulses, is_waiting=self._is_node_idle, is_ignored=self._is_node_long_idle)

        has_recent_request = self._recent.requests.quiet_seconds(self._chain_id) < 2 * _LINK_SECONDS
        if has_changed or has_recent_request or not self._blocks.is_settled:
            self._note_misses(report)
        may_poll = has_changed or self._is_urgent(now) or now >= self._schedule.quiet_until
        if report is not None and may_poll:
            self._poll_if_due(now, in_use, keys, report, chain_count)

    def _update_signed_height(self, now: float, keys: Sequence[OpenKey]) -> bool:
        """Record the last height that any of the keys has signed, and return True if it has changed."""
        height = max((key.signatures.last.hrs.height for key in keys if key.signatures.last), default=0)
        previous = self._signed_height
        self._signed_height = height
        if previous is None:
            self._signed_height_at_start = height
        elif height != previous:
            self._blocks.advanced_at = now
        return height != previous

    def _is_urgent(self, now: float) -> bool:
        """Return True if a fresh miss may be the start of a streak, which should be reported quickly."""
        return not self._blocks.is_settled and self._blocks.missing(now) is None

    def _poll_if_due(
        self, now: float, in_use: OpenKey, keys: Sequence[OpenKey], report: OnChain, chain_count: int
    ) -> None:
        blocks = self._blocks
        others = in_use.guards.others
        rank = sum(peer < others.me for peer in others.names)  # The replicas take turns in the order of their IDs.
        pace = Pace(blocks.block_seconds, chain_count, rank, replicas=len(others.names) + 1)
        missed, _ = blocks.tally(None)
        activity = Activity(
            in_use.address,
            is_active=in_use.is_active,
            is_served=in_use.nodes.is_served,
            height=self._signed_height or 0,
            missed=missed,
            is_urgent=self._is_urgent(now),
            height_read_by_peer=in_use.on_chain.height_read_by_peer,
            is_unconfirmed=blocks.included.time is None or now - blocks.included.time > pace.max_age,
        )
        if poll := self._schedule.take_poll(now, activity, report, pace):
            in_use.rpc.poll(poll, activity.height)
        if Poll.STATISTICS in poll and len(keys) > 1:  # A rotation compares the keys' latest blocks.
            for key in keys:
                key.rpc.ask(LATEST_BLOCKS)

    def _note_stages(self, keys: Sequence[OpenKey]) -> None:
        """Record the stages that the signers have timed, and what any held vote is waiting for."""
        recent = self._recent
        for key in keys:
            while key.signer.spans:
                stage, start, end = key.signer.spans.popleft()
                age = key.guards.others.clock() - end
                recent.record_span(self._chain_id, Stall(stage), end - start, age)
            if (held := key.signer.longest_held(STALL_SECONDS)) is not None:
                pending, seconds = held
                stall = why_held(key, pending, recent.writes.failed_disks)
                # Record only the last moments, because the vote may have waited for something else before.
                recent.record_span(self._chain_id, stall, min(seconds, _LINK_SECONDS))

    def _measure_links(self, in_use: OpenKey, links: Sequence[NodeLink]) -> None:
        """Record the round trip to each node, and a stall if a link has just become slow."""
        recent = self._recent
        chain_id = self._chain_id
        for report in filter(None, (link.measure(chain_id) for link in links)):
            before = recent.nodes.links[chain_id].get((in_use.guards.others.me, report.address))
            if before is not None and before.round_trip < STALL_SECONDS <= report.round_trip:
                # The measurement rises only after several slow round trips, so the stall began that much earlier.
                slow_seconds = (PAUSES + 1) * report.round_trip + _LINK_SECONDS
                detail = f"a round trip to {report.address} takes {short_duration(report.round_trip)}"
                recent.record_span(chain_id, Stall(Stage.NODE_LINK, detail), slow_seconds)
            recent.record_link(report)

    def _note_restarts(self, now: float, in_use: OpenKey) -> None:
        if not in_use.nodes.has_several:
            return
        views = by_address(in_use.nodes.by_replica)
        for address in self._recent.directory.nodes(self._chain_id):
            self._recent.nodes.restarts[self._chain_id].observe(address, views.get(address, {}).values(), now)

    def _note_unserved(self, now: float, in_use: OpenKey) -> None:
        """Record why no replica is serving a node, so that the blocks that are missed meanwhile get a cause.

        If nothing explains it, the node counts as idle instead.
        """
        recent = self._recent
        chain_id = self._chain_id
        has_seen_activity = bool(self._blocks.shown) or recent.requests.quiet_seconds(chain_id) < math.inf
        stall = None
        self._is_node_idle = False
        self._is_node_long_idle = False
        if has_seen_activity and not in_use.nodes.is_served:
            stall = why_unserved(in_use, recent.writes.failed_disks, recent.nodes.links[chain_id].values())
            self._is_node_idle = stall is None  # It accepts connections, but sends nothing.
        if self._is_node_idle and not any(member.is_offline for member in in_use.availability.participants):
            self._is_node_long_idle = node_served_elsewhere(in_use.nodes.by_replica) is not None
        if stall is not None:
            # A new outage began at some point since the last check, so assume the middle.
            seconds = now - self._measured_at if self._was_unserved else _LINK_SECONDS / 2
            recent.record_span(chain_id, stall, seconds, share=False)
        self._measured_at = now
        self._was_unserved = stall is not None

    def _note_blocks(self, keys: Sequence[OpenKey], chain_count: int) -> None:
        """Record the blocks of each key's highest endpoint, unless another endpoint contradicts it."""
        node_height = self._recent.nodes.leading_height.get(self._chain_id, self._signed_height_at_start)
        blocks_by_key = []
        for key in keys:
            blocks_by_endpoint = key.rpc.blocks
            contradicted = find_contradicted(blocks_by_endpoint, node_height)
            key.on_chain.disregard(contradicted)
            if self._followed_endpoint in contradicted:
                self._followed_endpoint = None
                self._blocks.forget_blocks()
            tips = {
                name: max(blocks) for name, blocks in blocks_by_endpoint.items() if blocks and name not in contradicted
            }
            if tips:
                self._followed_endpoint = max(tips, key=tips.__getitem__)
                blocks_by_key.append(blocks_by_endpoint[self._followed_endpoint])
        blocks = combine_blocks(blocks_by_key)
        if blocks and not self._has_blocks:
            # Skip the heights that the previous process has accounted for. Stop at the chain's tip, though: if the key
            # has signed above it, the blocks in between will be missed.
            self._blocks.start_after(min(self._signed_height_at_start - 1, max(blocks)))
            self._has_blocks = True
        self._blocks.observe(blocks, self._recent.clock(), Pace(self._blocks.block_seconds, chain_count).max_age)

    def _note_misses(self, report: OnChain | None) -> None:
        blocks = self._blocks
        if report is not None and report.is_current and report.is_outside:
            blocks.skip_unseen()  # Outside the validator set, a height without a request is not a miss.
        blocks.infer(self._recent.clock(), is_blind=report is None or not report.is_current)
        if not blocks.is_settled:
            for miss in blocks.settle(self._recent.evidence(self._chain_id)):
                self._on_miss(self._chain_id, miss)
