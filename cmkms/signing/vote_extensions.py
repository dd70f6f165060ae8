"""Decide which sign requests need a signature for a vote extension in addition to the one for the vote."""

from cmkms.core.votes.values import SignedMsgType
from cmkms.privval.messages import SignVoteRequest
from cmkms.signing.signing_key import SignRequest


def wants_extension(request: SignRequest) -> bool:
    """Return True if a request needs an extension signature: it is a non-nil precommit that does not opt out."""
    if not isinstance(request, SignVoteRequest):
        return False
    vote = request.vote
    return vote.type is SignedMsgType.PRECOMMIT and not vote.block_id.is_nil and not request.skip_extension_signing


def extension_of(request: SignRequest) -> bytes | None:
    """Return the extension that a request needs signed, which may be empty, or None if it needs no such signature."""
    return request.vote.extension if isinstance(request, SignVoteRequest) and wants_extension(request) else None
