"""Handlers that take an operator's confirmation that a height is unsigned, and report whether a quorum has it."""

from collections.abc import Sequence

from cmkms.core.errors import OperatorError
from cmkms.core.votes.hrs import HRS
from cmkms.problems import Problem, text_of
from cmkms.problems.commands import (
    HeightImplausible,
    NothingToConfirm,
    TooFewToConfirm,
    UnrecordedVoteShown,
)
from cmkms.replica.commands.context import Context
from cmkms.replica.commands.served_keys import current_keys
from cmkms.replica.control.replies import ConfirmationReply
from cmkms.replica.control.requests import GetConfirmation, OpenHeight
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.key.queries import unrecorded_vote


def get_confirmation(context: Context, request: GetConfirmation) -> ConfirmationReply:
    return _progress(_waiting_keys(context, request), request.height)


def confirm_height(context: Context, request: OpenHeight) -> ConfirmationReply:
    """Pass the confirmation to each of the chain's keys that can use it, or refuse it for all of them."""
    keys = _waiting_keys(context, request)
    if obstacle := _obstacle(keys, request.height):
        raise OperatorError(obstacle)
    for key in keys:
        key.skipped_heights.confirm_unsigned(request.height)
    context.replica.broadcast.announce()
    return _progress(keys, request.height)


def _waiting_keys(context: Context, request: GetConfirmation | OpenHeight) -> list[OpenKey]:
    keys = current_keys(context.replica, context.key(request))
    return [key for key in keys if key.skipped_heights.is_confirmable]


def _progress(keys: Sequence[OpenKey], height: int) -> ConfirmationReply:
    return ConfirmationReply(
        obstacle=text_of(_obstacle(keys, height)),
        needs_second_replica=any(key.skipped_heights.needs_second_confirmation for key in keys),
        has_quorum=all(len(key.skipped_heights.members_allowing(height)) >= key.availability.needed for key in keys),
    )


def _obstacle(keys: Sequence[OpenKey], height: int) -> Problem | None:
    """Return why a confirmation of `height` would be useless or is known to be false, or None."""
    if not keys:
        return NothingToConfirm(height)
    for key in keys:
        heights = key.skipped_heights
        if not heights.is_plausible(height):
            return HeightImplausible(height, key.guards.highest_vote.height)
        vote = unrecorded_vote(key)
        if vote is not None and _rules_out(vote, key, height):
            return UnrecordedVoteShown(height, vote.height)
        if len(heights.members) < key.availability.needed:
            return TooFewToConfirm(height, len(heights.members), key.availability.needed)
    return None


def _rules_out(vote: HRS, key: OpenKey, height: int) -> bool:
    """Return True if an unrecorded vote is in the current round of `height`, or later."""
    if vote.height > height:
        return key.guards.membership.reset is None  # After a reset, an endpoint may still follow the old chain.
    return vote.height == height and vote.round >= key.filters.round_at(height)
