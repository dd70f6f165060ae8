"""Run a fault of one node, or the healthy node alone, and record what the chain and the status showed."""

from functools import cache, partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from cmkms.core.votes.values import SignedMsgType
from tests.sim.two_nodes.chain import Commit
from tests.sim.two_nodes.node import Exchange
from tests.sim.two_nodes.validator import HEALTHY, SPARE, Scrape, Validator

NAMING_SECONDS = 60.0
"""How soon the status must name a faulty node."""
_LEADER_SECONDS = 10.0
"""How long after the fault height begins the leader is lost, if it is."""
_PATIENCE = 3
"""A chain that takes this many times longer than planned has halted."""


class Trial(NamedTuple):
    """The record of one run, from the fault height on."""

    commits: dict[int, Commit]
    """The commits of the compared heights. Some are absent if the chain has halted."""
    scrapes: list[Scrape]
    """Their times count from the beginning of the fault."""
    exchanges: list[Exchange]
    """The healthy node's requests."""
    dropouts: set[int]
    """The heights at which the spare requested no precommit, although it was active at the previous one."""
    leader_lost_at: int | None
    """The chain's height when the leader was killed, or None if it was not."""

    @property
    def named_after(self):
        """The seconds after which every replica named the faulty node and went on doing so, or None."""
        since = None
        for scrape in reversed(self.scrapes):
            if not scrape.is_named_by_all(SPARE):
                break
            since = scrape.time
        return since

    @property
    def blame_on_healthy_node(self):
        """Everything that any replica said about the healthy node in a problem or in its advice."""
        verdicts = [verdict for scrape in self.scrapes for verdict in scrape.verdicts]
        texts = {text for verdict in verdicts for text in (*verdict.reasons, *verdict.others, verdict.advice)}
        return sorted(text for text in texts if HEALTHY in text)

    @property
    def false_pages(self):
        """The critical alerts that fired although the recent commits had our precommit."""
        return sorted({page for scrape in self.scrapes if not scrape.are_votes_missing for page in scrape.pages})


def run_with_spare(conditions, fault, *, awaits_name=True):
    """Run both nodes, with `fault` in one of them. If `awaits_name`, go on until it is named or that is overdue."""
    return _run(conditions, fault, awaits_name=awaits_name)


@cache
def run_alone(conditions):
    """Run the healthy node with no other node in the configuration. Many faults share the result."""
    return _run(conditions, None, awaits_name=False)


def _run(conditions, fault, *, awaits_name):
    heights = conditions.compared_heights
    with TemporaryDirectory() as directory:
        validator = Validator(Path(directory), conditions, has_spare=fault is not None)
        events = validator.events
        validator.run_to(heights.start, within=_PATIENCE * heights.start * conditions.block_seconds)
        assert validator.chain.current.height == heights.start, "the chain halted while both nodes were healthy"

        fault_time = events.now + conditions.fault_offset
        if fault is not None:
            events.later(conditions.fault_offset, partial(fault, validator.spare))
        if conditions.loses_leader:
            events.later(_LEADER_SECONDS, validator.restart_leader)
        validator.run_to(heights.stop, within=_PATIENCE * conditions.fault_seconds)
        if awaits_name:
            remaining_seconds = max(0.0, fault_time + NAMING_SECONDS - events.now)
            validator.run_until_named(SPARE, within=remaining_seconds)

    return Trial(
        {height: commit for height, commit in validator.chain.commits.items() if height in heights},
        [scrape._replace(time=scrape.time - fault_time) for scrape in validator.scrapes if scrape.time >= fault_time],
        [exchange for exchange in validator.healthy.exchanges if exchange.vote.height in heights],
        _dropouts(validator.spare) if validator.spare else set(),
        validator.leader_lost_at,
    )


def _dropouts(node):
    precommitted = {vote.height for vote in node.requested if vote.type is SignedMsgType.PRECOMMIT}
    return {vote.height + 1 for vote in node.requested} - precommitted
