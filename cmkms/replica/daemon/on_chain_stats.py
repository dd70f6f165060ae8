"""Keep a validator's on-chain statistics up to date across all of its keys."""

from __future__ import annotations

from collections.abc import Sequence

from cmkms.monitoring.missed_votes import MissedVotes
from cmkms.monitoring.on_chain import OnChain, combine
from cmkms.monitoring.on_chain_polling import Activity, RefreshSchedule
from cmkms.replica.chain.chain import Chain
from cmkms.replica.rotation.retirement import Retirement


def validator_report(in_use: Chain, keys: Sequence[Chain], retirement: Retirement) -> OnChain | None:
    """Return the validator's on-chain status, or None if no node has been polled yet."""
    if (report := in_use.on_chain.newest_report) is None:
        return None
    others = (key for key in keys if key is not in_use and not retirement.standing(key).is_foreign)
    return combine([report, *filter(None, (key.on_chain.newest_report for key in others))])


class ChainWatch:
    """Polls one chain's RPC endpoints on a schedule, and counts the heights that they report as missed."""

    def __init__(self, votes: MissedVotes, retirement: Retirement) -> None:
        self._retirement = retirement
        self._votes = votes
        self._schedule = RefreshSchedule()
        self._seen: tuple[OnChain, int] | None = None

    def tick(self, now: float, in_use: Chain, keys: Sequence[Chain]) -> None:
        if (report := validator_report(in_use, keys, self._retirement)) is None:
            return
        height = max((last.hrs.height for key in keys if (last := key.signatures.last)), default=0)
        if self._seen == (report, height) and now < self._schedule.quiet_until:
            return  # Nothing changes on most ticks, and there may be a hundred chains.
        self._seen = report, height
        self._votes.observe_chain(report, height)
        is_served = in_use.is_served
        activity = Activity(in_use.key.address, in_use.is_active, is_served, height, self._votes.missed)
        if self._schedule.take_turn(now, activity, report):
            for key in keys:
                key.rpc.ask(0)
