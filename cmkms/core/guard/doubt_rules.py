"""What a guard may have forgotten, and what ends that doubt. Pure: the answers of the nodes are passed in.

A guard cannot know that its disk was restored, or that another signer had the key. The chain shows it: every block has
a time, and nodes show the votes of their present height. For a vote above the watermark, the first line applies that
fits what this replica sees by itself:

| what it sees | the vote |
|---|---|
| a node shows a vote of this key there | is skipped |
| the block before was made after the doubt began, and no unknown vote was just seen | is accepted |
| a node is further | is skipped |
| a sentry has not answered yet, and was asked a moment ago | waits |
| every sentry shows none, or an operator has confirmed that | is accepted |
| the guard knows the last block, so the chain may wait for this key | is accepted |
| the same, but it may have forgotten votes, and a sentry is silent | waits, for twice as long as it was away |
| the chain continued without this key, or may have done so by now | one height is skipped |

While the chain cannot continue without this key, a vote waits without a limit. After it accepts a vote, the guard is
sure again. A node that does not answer, is behind or has another chain counts as silent. The validator's own node waits
for this very signature, so it is no sentry, and no vote waits for its answer.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum
from typing import Annotated, Final

from msgspec import Meta, Struct
from msgspec.structs import replace

from cmkms.core.votes.hrs import HRS, NEVER

PATIENCE_SECONDS: Final = 3.0
"""How long a vote waits for a sentry, if waiting only delays it."""


class ChainObservation(Struct, frozen=True):
    """What a node shows of its chain, for a vote at `height`."""

    chain_id: str
    height: int
    newest: int = 0
    """Its newest block; 0 for none."""
    made: Annotated[float, Meta(ge=0)] = 0.0
    """When the validators committed the block before `height` (Unix seconds); 0 where that is not known."""
    is_own: bool = False
    """It is the validator's own node."""
    round: int = -1
    """The round up to which it shows the votes at `height`; -1: it has not reached that height."""
    voted: HRS = NEVER
    """The last vote of this key at `height`."""
    needs_key: bool = False
    """Without this validator the others have too little voting power for a block."""


class Doubt(Struct, frozen=True):
    """Why a guard does not trust its watermark.

    `since`: blocks made later are new. `forgot`: the guard may not know its last votes; otherwise its node was only
    away for a while. `elsewhere`: another signer had the key, or the starting height has no proof. `first`: the lowest
    requested height. `repeated`: the height of the watermark, after the node requested it again. `skipped`: a height
    that was skipped because of this doubt. `seen`: the last vote above the watermark that the chain showed.
    `is_impatient`: a vote waited for a sentry in vain. Later heights do not wait for it, until it shows a vote.
    """

    since: float
    forgot: bool = True
    elsewhere: bool = False
    first: int = 0
    repeated: int = 0
    skipped: int = 0
    seen: HRS = NEVER
    is_impatient: bool = False


class Known(Struct, frozen=True):
    """What the guard knows by itself. `reached`: the last height at which the key signed, as far as it knows.

    `may_wait`: a vote may still wait for a silent sentry. `rested`: no vote has waited for as long as the guard was
    away.
    """

    mark: HRS
    reached: int
    may_wait: bool
    rested: bool


class Verdict(Enum):
    """The decision about a vote while the guard is in doubt."""

    ACCEPTED = "accepted"
    SKIPPED = "skipped"
    WAITS = "waits"


def judge(
    doubt: Doubt,
    known: Known,
    asked: HRS,
    nodes: Sequence[ChainObservation | None],
    waited: float,
    *,
    opened: bool,
) -> tuple[Verdict, Doubt]:
    """Decide a vote above the watermark by the observation of each node; None: it is silent.

    `waited`: the seconds since the nodes were asked about this height. `opened`: an operator has confirmed that nothing
    was signed there.
    """
    reported = [node for node in nodes if node is not None]
    seen = max([doubt.seen, *(node.voted for node in reported if node.voted > known.mark)])
    is_impatient = doubt.is_impatient and seen == doubt.seen
    first = min(doubt.first or asked.height, asked.height)
    doubt = replace(doubt, first=first, seen=seen, is_impatient=is_impatient)
    if any(node.voted >= asked for node in reported):
        return Verdict.SKIPPED, doubt
    # After an unknown vote, another signer may be active, and new blocks prove nothing. A vote of the other replicas is
    # known once they have raised this guard to it.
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
    # A key that has never signed has missed nothing before the first request.
    last = known.reached or doubt.first - 1
    # If another signer had the key, only a node that requests its last vote again shows that there is no later one.
    is_newest = not doubt.elsewhere or 0 < doubt.repeated == last
    needs_key = any(node.needs_key for node in reported)
    if asked.height <= last + is_newest and (not is_blind or needs_key or known.may_wait):
        return Verdict.WAITS if is_blind else Verdict.ACCEPTED, doubt
    if 0 < doubt.skipped < asked.height:
        return Verdict.ACCEPTED, doubt
    # The node may be behind the last signature: it was restored with the guard, or another node asked the other signer.
    # It has caught up after as long as the guard was away.
    may_be_behind = doubt.elsewhere or doubt.first <= last + 1
    is_early = is_blind and may_be_behind and not known.rested
    return Verdict.SKIPPED, doubt if is_early else replace(doubt, skipped=asked.height)
