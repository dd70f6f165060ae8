"""Decide how far an exported state must reach beyond the guards' watermark.

Every signer signs whatever is above its state file, whereas a guard with a doubt waits for proof. An export of the
watermark alone would therefore drop the doubt. The rule is:

    The next signer must not sign what these guards would not have signed.

A state file can express that only by blocking the heights that are known to be in question. Later ones may be in
question too, so the operator is told to wait for a new block as well.

Where the guards would sign without proof (`no-new-block` in docs/SAFETY.md), the height in progress stays open, because
blocking it would halt a chain that needs the key. This module performs no I/O and reads no clock.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import IntEnum

from msgspec import Struct

from cmkms.core.guard.roster_id import majority
from cmkms.core.votes.hrs import HRS, MAX_HEIGHT, NEVER, Step, end_of


class DoubtKind(IntEnum):
    """Why a watermark may be too low, from the least to the most serious. The values are stored and sent to peers."""

    NONE = 0
    LOST_VOTES = 1
    OTHER_SIGNER = 2
    UNSHARED = 3
    """Another signer has had the key, and the other guards may never have been told."""


class Doubt(Struct, frozen=True, omit_defaults=True):
    """The doubt of one guard, or of several together.

    Attributes:
        proven_from: The lowest height for which a new block or a confirmation has ended the doubt, or 0 if none has.
        withheld: The highest height at which a vote was held or skipped, or 0.
        shown_vote: The latest vote by this key that an endpoint has shown.
    """

    kind: DoubtKind = DoubtKind.NONE
    proven_from: int = 0
    withheld: int = 0
    shown_vote: HRS = NEVER


class ChainView(Struct, frozen=True, omit_defaults=True):
    """What the endpoints in `rpc` show at the time of an export.

    Attributes:
        has_sentry: Whether any endpoint, responsive or not, may be a node other than the validator's own.
        height: The highest height that an endpoint is voting on, or 0 if none has responded.
        shown_vote: The latest vote by this key that an endpoint shows.
        needs_key: Whether every sentry shows its votes at `height`, and that the chain cannot advance without the key.
    """

    has_sentry: bool
    height: int = 0
    shown_vote: HRS = NEVER
    needs_key: bool = False


class Cover(Struct, frozen=True):
    """The outcome of the rule.

    Attributes:
        blocked: The HRS to export. Unless it is above the watermark, the export is the same as without a doubt.
        is_proven: Whether everything above `blocked` is known to be unsigned.
        awaits_block: Whether the guards would sign nothing at the height in progress, so that `blocked` includes it.
    """

    blocked: HRS
    is_proven: bool
    awaits_block: bool = False


def merged(doubts: Collection[Doubt]) -> Doubt:
    """Return a doubt that includes all of `doubts`, such as those about each of a chain's keys."""
    standing = [doubt for doubt in doubts if doubt.kind is not DoubtKind.NONE]
    if not standing:
        return Doubt()
    proofs = [doubt.proven_from for doubt in standing]
    return Doubt(
        kind=max(doubt.kind for doubt in standing),
        proven_from=max(proofs) if all(proofs) else 0,
        withheld=max(doubt.withheld for doubt in standing),
        shown_vote=max(doubt.shown_vote for doubt in standing),
    )


def of_cluster(guards: Collection[Doubt], member_count: int) -> Doubt:
    """Return a cluster's doubt about one key, given those of the `guards` that are connected.

    As in the proof rule, a majority decides, because it includes a guard that has the last signed vote.
    """
    if any(guard.kind is DoubtKind.UNSHARED for guard in guards):
        return merged(guards)
    needed = majority(member_count)
    intact = [guard for guard in guards if guard.kind is DoubtKind.NONE]
    proven = sorted((guard for guard in guards if guard.proven_from), key=lambda guard: guard.proven_from)
    best_informed = [*intact, *proven]
    if len(best_informed) >= needed:
        return merged(best_informed[:needed])
    # A member that is not connected may have votes that the others lack.
    return merged([*guards, Doubt(DoubtKind.LOST_VOTES)])


def cover(watermark: HRS, doubt: Doubt, chain: ChainView) -> Cover:
    """Return what to export in place of `watermark`, the highest among the guards."""
    if doubt.kind is DoubtKind.NONE:
        return Cover(watermark, is_proven=True)
    known = max(watermark, doubt.shown_vote, chain.shown_vote)
    if doubt.proven_from:
        first_open = max(doubt.proven_from, doubt.withheld + 1)
        return Cover(_below(first_open, known, chain), is_proven=True)

    is_chain_waiting = chain.has_sentry and chain.needs_key and chain.height >= watermark.height
    if is_chain_waiting:
        return Cover(_below(chain.height, known, chain), is_proven=False)
    if not chain.has_sentry and _continues_record(watermark, doubt, chain):
        return Cover(known, is_proven=False)

    in_question = max(watermark.height + 1, known.height, doubt.withheld, chain.height)
    return Cover(end_of(min(in_question, MAX_HEIGHT)), is_proven=False, awaits_block=True)


def _below(height: int, known: HRS, chain: ChainView) -> HRS:
    """Return the HRS that blocks `known` and every height below `height`."""
    # A precommit at a committed height already does, and exporting it keeps the signature that a node may need.
    is_last_vote = known.height == height - 1 and known.step is Step.PRECOMMIT
    if is_last_vote and chain.height >= height:
        return known
    return max(known, end_of(height - 1))


def _continues_record(watermark: HRS, doubt: Doubt, chain: ChainView) -> bool:
    """Return True if guards without a sentry would sign the next vote, rather than skip a height (see `Case`)."""
    if doubt.withheld:
        return False
    if watermark.height == 0:
        return True  # A key that has never signed can start anywhere.
    has_gap = chain.height > watermark.height + 1
    return doubt.kind is DoubtKind.LOST_VOTES and not has_gap
