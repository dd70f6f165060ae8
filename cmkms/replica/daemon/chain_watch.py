"""Keep a validator's on-chain figures current, whichever of its keys the chain uses."""

from __future__ import annotations

from collections.abc import Sequence

from cmkms.monitoring.missed_votes import MissedVotes
from cmkms.monitoring.on_chain import OnChain, combine
from cmkms.monitoring.refresh import Activity, RefreshSchedule
from cmkms.replica.daemon.served_chain import ServedChain


def validator_report(in_use: ServedChain, keys: Sequence[ServedChain]) -> OnChain | None:
    """Return how the validator stands on its chain; None before a node has been read."""
    if (report := in_use.chain.on_chain.newest_report) is None:
        return None
    others = (key for key in keys if key is not in_use and not key.signing.standing().is_foreign)
    return combine([report, *filter(None, (key.chain.on_chain.newest_report for key in others))])


class ChainWatch:
    """Polls the nodes of one chain when the schedule says so, and counts the heights that they show as missed."""

    def __init__(self, votes: MissedVotes) -> None:
        self._votes = votes
        self._schedule = RefreshSchedule()
        self._seen: tuple[OnChain, int] | None = None

    def tick(self, now: float, in_use: ServedChain, keys: Sequence[ServedChain]) -> None:
        if (report := validator_report(in_use, keys)) is None:
            return
        chain = in_use.chain
        height = max((last.hrs.height for key in keys if (last := key.chain.signatures.last)), default=0)
        if self._seen == (report, height) and now < self._schedule.quiet_until:
            return  # Most ticks bring no news, and there may be a hundred chains.
        self._seen = report, height
        self._votes.observe_chain(report, height)
        is_served = chain.key_handover.is_served
        activity = Activity(chain.key.address, chain.is_active, is_served, height, self._votes.missed)
        if self._schedule.take_turn(now, activity, report):
            for key in keys:
                key.chain.on_chain.ask_nodes(0)
