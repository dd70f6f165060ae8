"""Verification rules for a guard that may have lost votes, for example after a restore from a snapshot or backup.

A guard cannot tell that its disk was restored or that another signer used the key, but the chain can: every block has a
timestamp, and nodes expose the votes at their current height. While a guard is unverified (it has a
`VerificationState`), a vote above its watermark is decided by the first row that matches this replica's observations:

| Observation | Outcome |
|---|---|
| A node shows a vote by this key at or above the requested HRS | Skip |
| The previous block postdates the start of verification, and no unknown vote was seen recently | Accept |
| A node has already committed this height | Skip |
| A sentry was queried only moments ago and has not responded | Wait |
| No sentry shows a vote, or an operator has confirmed that there is none | Accept |
| The guard knows the last block, so the chain may be waiting for this key | Accept |
| As above, but the guard may have lost votes and a sentry is silent | Wait twice as long as the guard was away |
| The chain has advanced without this key, or may have by now | Skip one height |

The wait is unbounded while the chain cannot advance without this key. Once the guard accepts a vote, it is verified
again. A node counts as silent if it does not respond, is behind or is on another chain. A vote never waits for the
validator's own node, which is blocked on the requested signature and so does not count as a sentry.

This module performs no I/O; the nodes' responses are passed in.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum
from typing import Annotated, Final

from msgspec import Meta, Struct
from msgspec.structs import replace

from cmkms.core.votes.hrs import HRS, NEVER

PATIENCE_SECONDS: Final = 3.0
"""How long a vote waits for a sentry to respond before the remaining rules are applied without it."""


class ChainObservation(Struct, frozen=True):
    """A node's view of its chain, limited to the facts needed to decide a vote at `height`."""

    chain_id: str
    height: int
    newest: int = 0
    """The height of the node's latest block, or 0 if it has none."""
    made: Annotated[float, Meta(ge=0)] = 0.0
    """When the block before `height` was committed (Unix time), or 0 if unknown."""
    is_own: bool = False
    """Whether this is the validator's own node."""
    round: int = -1
    """The last round for which the node shows the votes at `height`, or -1 if it has not reached that height."""
    voted: HRS = NEVER
    """This key's last vote at `height`."""
    needs_key: bool = False
    """Whether the other validators have too little voting power to commit a block without this validator."""
    newest_at: float | None = None
    """The timestamp of the node's latest block (Unix time), or None if unknown."""


class VerificationState(Struct, frozen=True):
    """The verification state of a guard that cannot trust its watermark.

    Attributes:
        since: When verification started. Only blocks committed after this count as new.
        forgot: Whether the guard may have lost its latest votes, as opposed to merely having had no node for a while.
        elsewhere: Whether another signer had the key, or the starting height is unproven.
        first: The lowest height requested during verification.
        repeated: The watermark's height, once the node has requested it again.
        skipped: A height that was skipped during this verification.
        seen: The latest vote above the watermark that was observed on the chain.
        is_impatient: Whether a wait for a sentry timed out. Later heights do not wait for it until it shows a vote.
    """

    since: float
    forgot: bool = True
    elsewhere: bool = False
    first: int = 0
    repeated: int = 0
    skipped: int = 0
    seen: HRS = NEVER
    is_impatient: bool = False


class LocalKnowledge(Struct, frozen=True):
    """The guard's local state, which is available without consulting the chain.

    Attributes:
        mark: The guard's watermark.
        reached: The last height at which the key is known to have signed.
        may_wait: Whether a vote may keep waiting for a silent sentry.
        rested: Whether the time since a vote last had to wait is at least as long as the guard's absence.
    """

    mark: HRS
    reached: int
    may_wait: bool
    rested: bool


class Verdict(Enum):
    """The outcome of a vote request to an unverified guard."""

    ACCEPTED = "accepted"
    SKIPPED = "skipped"
    WAITS = "waits"


def judge(
    doubt: VerificationState,
    known: LocalKnowledge,
    asked: HRS,
    nodes: Sequence[ChainObservation | None],
    waited: float,
    *,
    opened: bool,
) -> tuple[Verdict, VerificationState]:
    """Decide a vote above the watermark, and return the verdict with the updated verification state.

    `nodes` has one observation per node, or None for a silent one. `waited` is the number of seconds since the nodes
    were queried about this height. `opened` is True if an operator has confirmed that nothing was signed at this
    height.
    """
    reported = [node for node in nodes if node is not None]
    seen = max([doubt.seen, *(node.voted for node in reported if node.voted > known.mark)])
    is_impatient = doubt.is_impatient and seen == doubt.seen
    first = min(doubt.first or asked.height, asked.height)
    doubt = replace(doubt, first=first, seen=seen, is_impatient=is_impatient)
    if any(node.voted >= asked for node in reported):
        return Verdict.SKIPPED, doubt
    # An unknown vote suggests that another signer is active, in which case new blocks prove nothing. A vote by the
    # other replicas stops being unknown once this guard has been raised to it.
    is_suspect = asked.height <= seen.height + 1 and (doubt.forgot or seen > known.mark)
    if not is_suspect and any(node.made > doubt.since for node in reported):
        return Verdict.ACCEPTED, doubt
    if any(node.newest >= asked.height for node in reported):
        return Verdict.SKIPPED, doubt
    sentries = [node for node in nodes if node is None or not node.is_own]
    is_silent = any(node is None or node.round < asked.round for node in sentries)
    if is_silent and waited < PATIENCE_SECONDS and not doubt.is_impatient:
        return Verdict.WAITS, doubt
    if opened or (sentries and not is_silent):
        return Verdict.ACCEPTED, doubt
    doubt = replace(doubt, is_impatient=is_silent)
    is_blind = is_silent and doubt.forgot
    # A key that has never signed cannot have missed anything before the first request.
    last = known.reached or doubt.first - 1
    # If another signer had the key, only a repeated request for the last vote proves that there is no later one.
    is_newest = not doubt.elsewhere or 0 < doubt.repeated == last
    needs_key = any(node.needs_key for node in reported)
    if asked.height <= last + is_newest and (not is_blind or needs_key or known.may_wait):
        return Verdict.WAITS if is_blind else Verdict.ACCEPTED, doubt
    if 0 < doubt.skipped < asked.height:
        return Verdict.ACCEPTED, doubt
    # The node may be behind the last signature, because it was restored along with the guard or because the other
    # signer served a different node. We assume that it has caught up after as much time as the guard was away.
    may_be_behind = doubt.elsewhere or doubt.first <= last + 1
    is_early = is_blind and may_be_behind and not known.rested
    return Verdict.SKIPPED, doubt if is_early else replace(doubt, skipped=asked.height)
