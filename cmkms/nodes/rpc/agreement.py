"""Merge what several endpoints show about a validator's keys into one view of the chain.

Monitoring must not follow an endpoint that is on a fork, or on a testnet's previous run. One that is merely behind
contradicts nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from cmkms.monitoring.on_chain import Block, OnChain, Presence, estimate_block_seconds
from cmkms.nodes.rpc.validator import MAX_LAG_BLOCKS

_MAX_SPEEDUP: Final = 4
"""How much faster than usual a chain can plausibly produce blocks."""


def find_contradicted(shown: Mapping[str, Mapping[int, Block]], node_height: int) -> dict[str, str]:
    """Return the endpoints not to follow, each with one that contradicts it.

    Of two that disagree, the one with fewer opponents prevails, then the one that is closer to the validator's node,
    and then the one that shows more misses.
    """
    tips = {name: max(blocks) for name, blocks in shown.items() if blocks}
    opponents = {name: [one for one in tips if one != name and _disagree(shown[name], shown[one])] for name in tips}

    def rank(name: str) -> tuple[int, int, int, str]:
        misses = sum(block.presence is Presence.MISSED for block in shown[name].values())
        return len(opponents[name]), abs(tips[name] - node_height) // (2 * MAX_LAG_BLOCKS), -misses, name

    return {name: other for name in tips for other in opponents[name] if rank(other) < rank(name)}


def _disagree(one: Mapping[int, Block], other: Mapping[int, Block]) -> bool:
    """Return True if two endpoints have different commits at one height, or tips that cannot be on one chain."""
    for height in one.keys() & other.keys():
        pair = one[height], other[height]
        versions = {(block.hash, block.presence is Presence.SIGNED) for block in pair if not block.is_hearsay}
        if len(versions) > 1:
            return True
    lower, higher = sorted((_times(one), _times(other)), key=lambda times: max(times, default=0))
    if not lower or (gap := max(higher) - max(lower)) <= MAX_LAG_BLOCKS:
        return False
    return higher[max(higher)] - lower[max(lower)] < gap * estimate_block_seconds(lower) / _MAX_SPEEDUP


def _times(blocks: Mapping[int, Block]) -> dict[int, float]:
    return {height: block.time for height, block in blocks.items() if block.time is not None}


def combine_blocks(by_key: Iterable[Mapping[int, Block]]) -> dict[int, Block]:
    """Merge the blocks that were read for each of one validator's keys."""
    blocks = sorted((item for blocks in by_key for item in blocks.items()), key=lambda item: item[1].presence)
    return dict(blocks)


def combine(reports: Sequence[OnChain]) -> OnChain:
    """Merge the reports for one validator's keys. The current key's report must come first.

    During a key rotation, the chain moves the validator's record to the new key one block after it changes the
    validator set, whether or not the new key has voted.
    """
    current = [report for report in reports if not report.trouble]
    if len(current) < len(reports) or len(current) == 1:
        return reports[0]
    return replace(
        max(current, key=lambda report: (report.has_record, report.is_jail_unknown)),
        signed=max(report.signed for report in current),
        is_outside=all(report.is_outside for report in current),
        is_set_unknown=any(report.is_set_unknown for report in current)
        and all(report.is_set_unknown or report.is_outside for report in current),
    )
