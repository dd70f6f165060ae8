"""Merge what several endpoints show about a validator's keys into one view of the chain.

Monitoring must not follow an endpoint that is on a fork, or on a testnet's previous run. One that is merely behind
contradicts nothing.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from cmkms.monitoring.on_chain import Block, OnChain, Presence, estimate_block_seconds
from cmkms.nodes.rpc.validator import MAX_LAG_BLOCKS

_MAX_SPEEDUP: Final = 4
"""How much faster than usual a chain can plausibly produce blocks."""


def find_contradicted(blocks_by_endpoint: Mapping[str, Mapping[int, Block]], node_height: int) -> dict[str, str]:
    """Return the endpoints to ignore, each mapped to a more credible endpoint that contradicts it.

    Of two endpoints that disagree, the more credible is the one that fewer others contradict, then the one whose tip is
    closer to the validator's node, and then the one that shows more misses.
    """
    tips = {name: max(blocks) for name, blocks in blocks_by_endpoint.items() if blocks}
    opponents: dict[str, list[str]] = {}
    for name in tips:
        opponents[name] = [
            other for other in tips if other != name and _disagree(blocks_by_endpoint[name], blocks_by_endpoint[other])
        ]

    def credibility_rank(name: str) -> tuple[int, int, int, str]:
        misses = sum(block.presence is Presence.MISSED for block in blocks_by_endpoint[name].values())
        # Round the distance down, so that an ordinary lag of a few blocks does not decide the ranking.
        coarse_distance = abs(tips[name] - node_height) // (2 * MAX_LAG_BLOCKS)
        return len(opponents[name]), coarse_distance, -misses, name

    contradicted_by = {}
    for name in tips:
        for other in opponents[name]:
            if credibility_rank(other) < credibility_rank(name):  # A lower rank is more credible.
                contradicted_by[name] = other
    return contradicted_by


def _disagree(first: Mapping[int, Block], second: Mapping[int, Block]) -> bool:
    """Return True if two endpoints have different commits at one height, or tips that cannot be on one chain."""
    return _have_different_commits(first, second) or _are_tips_incompatible(_times(first), _times(second))


def _have_different_commits(first: Mapping[int, Block], second: Mapping[int, Block]) -> bool:
    """Return True if, at some height, the block hashes differ or only one commit has our precommit."""
    for height in first.keys() & second.keys():
        pair = first[height], second[height]
        versions = {(block.hash, block.presence is Presence.SIGNED) for block in pair if not block.is_hearsay}
        if len(versions) > 1:
            return True
    return False


def _are_tips_incompatible(first: dict[int, float], second: dict[int, float]) -> bool:
    """Return True if one endpoint is more blocks ahead than the chain could have produced in the time between.

    Each argument maps an endpoint's heights to their block times.
    """
    behind, ahead = sorted((first, second), key=lambda times: max(times, default=0))
    if not behind:
        return False
    behind_tip = max(behind)
    ahead_tip = max(ahead)
    gap_blocks = ahead_tip - behind_tip
    if gap_blocks <= MAX_LAG_BLOCKS:
        return False
    gap_seconds = ahead[ahead_tip] - behind[behind_tip]
    min_seconds = gap_blocks * estimate_block_seconds(behind) / _MAX_SPEEDUP
    return gap_seconds < min_seconds


def _times(blocks: Mapping[int, Block]) -> dict[int, float]:
    return {height: block.time for height, block in blocks.items() if block.time is not None}


def combine_blocks(by_key: Iterable[Mapping[int, Block]]) -> dict[int, Block]:
    """Merge the blocks that were read for each of one validator's keys. At each height, the highest `Presence` wins."""

    def presence_of(entry: tuple[int, Block]) -> Presence:
        _height, block = entry
        return block.presence

    entries = [*blocks.items() for blocks in by_key]
    return dict(sorted(entries, key=presence_of))  # At the same height, a later entry overwrites an earlier one.


def combine(reports: Sequence[OnChain]) -> OnChain:
    """Merge the reports for one validator's keys. The current key's report must come first.

    The missed blocks and jail status come from whichever key the chain has a slashing record for. During a key
    rotation, the chain moves that record to the new key one block after it changes the validator set, whether or not
    the new key has voted.
    """
    if len(reports) == 1 or any(report.trouble for report in reports):
        return reports[0]
    # Prefer a report with the record, and then one that may have it because its query failed.
    with_record = max(reports, key=lambda report: (report.has_record, report.is_jail_unknown))
    is_any_in_set = any(not report.is_set_unknown and not report.is_outside for report in reports)
    return replace(
        with_record,
        signed=max(report.signed for report in reports),
        is_outside=all(report.is_outside for report in reports),
        is_set_unknown=not is_any_in_set and any(report.is_set_unknown for report in reports),
    )
