"""Choose the initial watermark for an activation from the available evidence.

`activate.py` prompts the operator and performs the activation. The rules are:

1. State files, heights requested by nodes and blocks on the chain can only raise the starting point.
2. A state is verified by its signature or by the key file next to it. Anything else is verified by a node that is
   currently waiting for its next vote. Timestamps prove nothing.
3. Unverified or contradicted evidence produces a warning, which the operator accepts by typing the chain ID.
4. If an RPC endpoint responds, no options are needed.
"""

from collections.abc import Sequence
from enum import Enum
from pathlib import Path
from shlex import quote
from typing import Final

import typer
from msgspec import Struct

from cmkms.cli.commands.cluster.activation_options import ActivationOptions
from cmkms.cli.migration.states import LastSignature, read_last_signature
from cmkms.cli.terminal import confirm_by_chain_id, printable
from cmkms.core.errors import OperatorError
from cmkms.core.guard.initial_watermark import (
    BEFORE_FIRST_BLOCK,
    NEVER_SIGNED,
    UNKNOWN,
    InitialWatermark,
    WatermarkKind,
)
from cmkms.core.votes.hrs import HRS, MAX_HEIGHT, MAX_ROUND, NEVER, Step, end_of
from cmkms.core.votes.names import KeyId, chain_of
from cmkms.keys.state_file import initial_watermark
from cmkms.problems import Problem, Verbatim
from cmkms.problems.actions import Action
from cmkms.problems.commands import (
    NodeNotStarted,
    NodeRequestsNothing,
    NodeRunsOtherChain,
    NodesUnreachable,
    NodeUsesOtherSigner,
)
from cmkms.replica.control.replies import KeyHistory

ASKING_SECONDS: Final = 10.0
"""Upper bound on the time between a node's requests. A node waits 5 s for a response and then retries."""
_MANY_HEIGHTS: Final = 1000
"""If `--above HEIGHT` skips more heights than this, it is probably a typo that would stop signing for months."""


class StartWarning(Enum):
    """A reason to warn the operator that the starting point may be wrong."""

    TOO_LOW = "the chain is ahead of the key's last known signature"
    TOO_HIGH = "a large number of heights would be skipped"
    UNPROVEN = "the key's last signature cannot be verified"
    OTHER_SIGNER = "the node is connected to another signer"


class StartingPoint(Struct, frozen=True):
    """An initial watermark, above which the key may sign, and any warnings with their explanations."""

    initial: InitialWatermark
    warnings: dict[StartWarning, str]


def find(history: KeyHistory, source: Sequence[str], above: HRS | None, *, never_signed: bool = False) -> StartingPoint:
    """Determine the starting point from the options of `cmkms cluster activate`.

    Raises OperatorError if there is no usable evidence.
    """
    unproven_point: str | None = None  # How the warnings refer to a starting point that nothing proves.
    if never_signed:
        initial = NEVER_SIGNED
    elif above is not None:
        initial = InitialWatermark(WatermarkKind.STATE, above)
        unproven_point = f"height {above.height}"
    else:
        initial, is_proven = _highest_known_state(history, source)
        if not is_proven:
            unproven_point = f"the unsigned state at {initial.hrs.words}"
    warnings = dict(_warnings(history, initial.hrs.height, unproven_point))
    if never_signed and history.requested_height > 1:
        # By accepting the warning, the operator confirms that the key is new, so no height needs to be skipped.
        initial = InitialWatermark(WatermarkKind.STATE, HRS(history.requested_height, 0, Step.NONE))
    return StartingPoint(initial, warnings)


def _highest_known_state(history: KeyHistory, source: Sequence[str]) -> tuple[InitialWatermark, bool]:
    """Return the highest known state, and whether it is proven.

    The states in the replicas' homes are compared with the one in `source` or, without a source, the one from `rpc`.
    """
    from_source = _read_source(history, source) if source else None
    candidate = _watermark_from_rpc(history) if from_source is None else initial_watermark(from_source.state)
    highest = max((*history.states.values(), candidate), key=lambda state: state.hrs)
    if highest == UNKNOWN:
        raise OperatorError(
            f"cannot look up what the key for {history.key_id} has signed: {_describe_missing_rpc(history)}. "
            "Alternatively, use --from PATH with the previous signer's state, --above HEIGHT, or --never-signed for "
            "a new key"
        )
    is_signed = highest.sign_bytes is not None
    is_proven_by_chain = from_source is None and history.rpc_responds
    is_proven_by_source = from_source is not None and from_source.is_proven and highest == candidate
    return highest, is_signed or is_proven_by_chain or is_proven_by_source


def _describe_missing_rpc(history: KeyHistory) -> str:
    if not history.has_rpc:
        return f"set `rpc` to a node's RPC endpoint in every config.toml{Action.APPLY_CONFIG.render()}"
    return "; ".join(history.rpc_problems) or "no endpoint in `rpc` has responded yet; try again in a few seconds"


def _watermark_from_rpc(history: KeyHistory) -> InitialWatermark:
    """Return a watermark at the latest block, if an RPC endpoint reports one.

    The key may have voted since, even on a chain without blocks, so the guards still need proof before they sign.
    """
    reached = max(history.latest_block, history.requested_height - 1)
    if not history.rpc_responds:
        return UNKNOWN
    if reached > 0:
        return InitialWatermark(WatermarkKind.STATE, end_of(reached))
    # An endpoint that is behind may have no blocks even though the chain does.
    return UNKNOWN if history.rpc_lag else BEFORE_FIRST_BLOCK


def _warnings(history: KeyHistory, height: int, unproven_point: str | None) -> list[tuple[StartWarning, str]]:
    """Return the warnings about starting above `height`. `unproven_point` describes it, unless it is verified."""
    warnings: list[tuple[StartWarning, str]] = []
    if history.requested_height > height + 1:
        text = (
            f"The node is {history.requested_height - height - 1} heights ahead. If this key has signed any of them, "
            f"starting here could double-sign. --above {history.requested_height - 1} starts above them"
        )
        warnings.append((StartWarning.TOO_LOW, text))
    reported_heights = [reported for reported in (history.requested_height, history.latest_block) if reported]
    reached = min(reported_heights, default=0)
    missed = height + 1 - reached if reached else 0
    if unproven_point and missed > _MANY_HEIGHTS:
        text = f"The chain is at height {reached}, so the validator would miss {missed} blocks"
        warnings.append((StartWarning.TOO_HIGH, text))
    if unproven_point and not history.is_requesting:
        text = (
            f"Cannot verify that {unproven_point} is at or above this key's last signature. Start the node so that "
            "its next request can confirm it"
        )
        warnings.append((StartWarning.UNPROVEN, text))
    if problem := other_signer(history):
        warnings.append((StartWarning.OTHER_SIGNER, str(problem)))
    return warnings


def confirm_warnings(key_id: KeyId, point: StartingPoint, options: ActivationOptions) -> None:
    if not point.warnings:
        return
    reason = ". ".join(point.warnings.values())
    if options.is_unattended:
        raise OperatorError(f"{reason}. To activate anyway, add --confirm {quote(chain_of(key_id))}")
    typer.echo(printable(reason), err=True)
    confirm_by_chain_id(key_id, options.confirm, "activate anyway")


def halts_chain(history: KeyHistory, point: StartingPoint) -> OperatorError | None:
    """Return the error, if any, that `point` blocks a requested vote. It applies if the chain needs that vote."""
    hrs = point.initial.hrs
    height = history.requested_height
    # With the sign-bytes, the guards can repeat the last vote, and a node has any earlier one in its own log.
    if not history.is_requesting or (point.initial.sign_bytes is not None and height == hrs.height):
        return None
    if (height, Step.PRECOMMIT) > (hrs.height, hrs.step) and history.requested_vote != hrs:
        return None
    chain_waits = f"The chain cannot make progress without this validator and is waiting for it at height {height}"
    if hrs.round == MAX_ROUND:  # The watermark blocks a whole height, rather than recording a vote.
        return OperatorError(
            f"{chain_waits}, so it would halt. If nothing has been signed at that height, use --above {height - 1}"
        )
    return OperatorError(
        f"{chain_waits}. The previous signer has already signed at that height, and only it can repeat that signature. "
        "Stop the replicas, run the previous signer until the next block, stop it, and try again"
    )


def other_signer(history: KeyHistory) -> Problem | None:
    """Return a problem if a node appears to be connected to another signer."""
    return NodeUsesOtherSigner(history.foreign_node) if history.foreign_node else None


def missing_request(history: KeyHistory) -> Problem:
    """Explain why no node has sent a request that reveals the chain's height."""
    if history.running_instead:
        return NodeRunsOtherChain(history.running_instead)
    if history.node_count and history.chain_node_count:
        return NodeRequestsNothing()
    if history.node_problems:
        return NodesUnreachable(tuple(map(Verbatim, history.node_problems)))
    return NodeNotStarted()


def parse_above(text: str) -> HRS:
    """Parse the value of `--above`."""
    digits = text.strip()
    if not (digits.isascii() and digits.isdigit()):
        raise OperatorError(f"--above {text!r}: expected a height, such as that of the chain's latest block")
    height = int(digits)
    if not 0 < height <= MAX_HEIGHT:
        raise OperatorError(f"--above {height}: expected a height from 1 to {MAX_HEIGHT}")
    return end_of(height)


def last_signature(history: KeyHistory, source: Sequence[str]) -> LastSignature:
    """Return the highest sign state found at the given paths."""
    return read_last_signature([Path(path) for path in source], history.key_id, bytes.fromhex(history.pub_key))


def _read_source(history: KeyHistory, source: Sequence[str]) -> LastSignature:
    last = last_signature(history, source)
    if last.state.hrs == NEVER:
        raise OperatorError(
            f"{source[0]} is at height 0, so it does not show what has been signed. A node resets its state when it "
            "starts without its key, and a replica that has never been the leader has none. Pass the state of the "
            "signer that signed last, or a copy from before the reset, or use --above HEIGHT"
        )
    return last
