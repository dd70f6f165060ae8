"""Where signing starts with a key, by what is known of the key. `begin.py` asks the operator and activates the cluster.

1. States, heights that nodes ask for and blocks of the chain can only raise the starting point.
2. A state is proven by its signature, or by the key beside it. Anything else is proven by a node that waits for its
   next vote at this moment. A clock proves nothing.
3. What is not proven, or contradicted, is a doubt. The operator sees it, and accepts it by typing the chain id.
4. If a node's RPC answers, the operator needs no option.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum
from pathlib import Path
from typing import Final

from msgspec import Struct

from cmkms.cli.migration.states import LastSignature, read_last_signature
from cmkms.core.errors import OperatorError
from cmkms.core.guard.initial_watermark import NEVER_SIGNED, UNKNOWN, InitialWatermark, WatermarkKind
from cmkms.core.votes.hrs import HRS, MAX_HEIGHT, NEVER, Step, end_of
from cmkms.keys.state_file import initial_watermark
from cmkms.problems import Problem, Verbatim
from cmkms.problems.commands import NodeNotStarted, NodeRequestsNothing, NodesUnreachable, NodeUsesOtherSigner
from cmkms.replica.control.replies import KeyHistory

NOW: Final = "now"
MARGIN: Final = 20
"""Heights that `--above now` leaves unsigned. Another signer cannot be further ahead of the node that asks."""
FRESH_SECONDS: Final = 8.0
"""The margin covers what another signer can sign in this time, at 0.4 s a block."""
UNATTENDED_MARGIN: Final = 50
UNATTENDED_SECONDS: Final = 20.0
"""The same for `--yes`, where nobody confirms when the old signer was stopped. The defaults of the Cosmos SDK allow a
validator to miss 50 blocks in a row (x/slashing/types/params.go)."""
_MANY_HEIGHTS: Final = 1000
"""If --above HEIGHT skips more, it probably has a digit too many: nothing would be signed for months."""


class Doubt(Enum):
    """Why a starting point may be wrong."""

    TOO_LOW = "the chain is ahead of what the key is known to have signed"
    TOO_HIGH = "many heights would stay unsigned"
    UNPROVEN = "nothing proves what the key signed last"
    BEHIND = "the node does not know the end of the chain"
    OLD = "the node asked long ago"
    IN_USE = "another signer has the node"
    NEEDED = "the chain needs this validator"


class StartingPoint(Struct, frozen=True):
    """The initial watermark, above which the key signs, and the doubts, each with a sentence."""

    initial: InitialWatermark
    doubts: dict[Doubt, str]

    @property
    def height(self) -> int:
        return self.initial.hrs.height


def find(
    history: KeyHistory,
    source: Sequence[str],
    above: str | None,
    *,
    never_signed: bool = False,
    unattended: bool = False,
) -> StartingPoint:
    """Find the starting point, by the options of `cmkms cluster begin`. Raises OperatorError.

    `unattended`: nobody confirms that the old signer was stopped before the node asked.
    """
    is_late = unattended and history.request_age > FRESH_SECONDS
    unproven: str | None = None
    if never_signed:
        initial = NEVER_SIGNED
    elif above is not None:
        margin = UNATTENDED_MARGIN if is_late else MARGIN
        initial = InitialWatermark(
            WatermarkKind.STATE, parse_above(above, max(history.requested_height, history.latest_block), margin)
        )
        unproven = f"height {above}"
    else:
        last = _read_source(history, source) if source else None
        given = _by_chain(history) if last is None else initial_watermark(last.state)
        initial = max((*history.states.values(), given), key=lambda state: state.hrs)
        if initial == UNKNOWN:
            raise OperatorError(
                f"no replica can ask a node what the key of {history.key_id} has signed: "
                f"{_describe_missing_rpc(history)}. Alternatively, give --from PATH with the old signer's state, "
                f"--above now, or, for a new key, --never-signed"
            )
        is_by_chain = last is None and history.rpc_responds
        is_proven = initial.sign_bytes is not None or (last is not None and last.is_proven and initial == given)
        is_proven = is_proven or is_by_chain
        unproven = None if is_proven else f"the state without a signature, {initial.hrs.words},"
    doubts = dict(_doubts(history, initial.hrs.height, above, unproven))
    if is_late and history.request_age <= UNATTENDED_SECONDS:
        doubts.pop(Doubt.OLD, None)
    if never_signed and history.requested_height > 1:
        # An operator who accepts that doubt confirms that the key is new there, so no height is skipped.
        initial = starting_at(history.requested_height)
    return StartingPoint(initial, doubts)


def _describe_missing_rpc(history: KeyHistory) -> str:
    if not history.has_rpc:
        return "write a node's RPC into `rpc` of every config.toml"
    return "; ".join(history.rpc_problems) or "no node in `rpc` has answered yet; try again in a few seconds"


def _by_chain(history: KeyHistory) -> InitialWatermark:
    """Return the newest block, if the RPC of a node reports it. The guards ask that node before they sign."""
    reached = max(history.latest_block, history.requested_height - 1)
    if not history.rpc_responds or (history.rpc_lag and not reached):
        return UNKNOWN
    return InitialWatermark(WatermarkKind.STATE, end_of(reached)) if reached > 0 else NEVER_SIGNED


def starting_at(height: int) -> InitialWatermark:
    """Return the watermark of a key that signs this height and skips none."""
    return InitialWatermark(WatermarkKind.STATE, HRS(height, 0, Step.NONE))


def _doubts(history: KeyHistory, height: int, above: str | None, unproven: str | None) -> list[tuple[Doubt, str]]:
    doubts: list[tuple[Doubt, str]] = []
    if history.requested_height > height + 1:
        why = (
            f"The node is {history.requested_height - height - 1} heights further. If any signer has signed there "
            f"with this key, starting here would sign twice. --above now is safe"
        )
        doubts.append((Doubt.TOO_LOW, why))
    reached = min(filter(None, (history.requested_height, history.latest_block)), default=0)
    if unproven and reached and (unsigned := height + 1 - reached) > _MANY_HEIGHTS:
        why = f"The chain is at height {reached}: {unsigned} blocks would stay unsigned"
        doubts.append((Doubt.TOO_HIGH, f"{why}. --above now leaves only {MARGIN} unsigned"))
    if unproven and not history.is_requesting:
        why = (
            f"Nothing proves that {unproven} is what this key signed last, or higher. Start the node: its next request "
            f"proves it"
        )
        doubts.append((Doubt.UNPROVEN, why))
    if above == NOW and history.rpc_lag:
        doubts.append((Doubt.BEHIND, f"{history.rpc_lag}. A node that is behind asks for heights that may be signed"))
    if above == NOW and history.request_age > FRESH_SECONDS:
        why = (
            f"The node asked for height {history.requested_height} {history.request_age:.0f} s ago, and has waited "
            f"since. A signer that was stopped later may have signed more, for another node. Then restart the node, "
            f"and run this again"
        )
        doubts.append((Doubt.OLD, why))
    if problem := other_signer(history):
        doubts.append((Doubt.IN_USE, str(problem)))
    return doubts


def other_signer(history: KeyHistory) -> Problem | None:
    """Return the problem if a node appears to use another signer."""
    return NodeUsesOtherSigner(history.foreign_node) if history.foreign_node else None


def missing_request(history: KeyHistory) -> Problem:
    """Return why no node has sent the request that would show the height of the chain."""
    if history.node_count and history.chain_node_count:
        return NodeRequestsNothing(MARGIN)
    return NodesUnreachable(tuple(map(Verbatim, history.node_problems))) if history.node_problems else NodeNotStarted()


def parse_above(text: str, reached: int, margin: int = MARGIN) -> HRS:
    """Parse the value of --above. `reached`: the height of the chain. Raises OperatorError."""
    if text != NOW and not (text.isascii() and text.isdigit()):
        raise OperatorError(f"--above {text!r}: expected a height, or `now`")
    height = reached + margin if text == NOW else int(text)
    if not 0 < height <= MAX_HEIGHT:
        raise OperatorError(f"--above {height}: expected a height from 1 to {MAX_HEIGHT}")
    return end_of(height)


def last_signature(history: KeyHistory, source: Sequence[str]) -> LastSignature:
    """Read the highest state at these paths. Raises OperatorError."""
    return read_last_signature([Path(path) for path in source], history.key_id, bytes.fromhex(history.pub_key))


def _read_source(history: KeyHistory, source: Sequence[str]) -> LastSignature:
    last = last_signature(history, source)
    if last.state.hrs == NEVER:
        raise OperatorError(
            f"{source[0]}: it has height 0, so it does not show what was signed. A node with a remote signer "
            f"writes such a file, and so does a replica that never led. Give the state of the signer that signed last, "
            f"or --above now"
        )
    return last
