"""Convert the signer's answer into a privval response for the node and an event for the log."""

from typing import Final

from msgspec.structs import replace

from cmkms.common.binary import inert
from cmkms.common.reports import EMPTY_EXTENSION, FULL_EXTENSION, RejectedBecause, SignEvent, SignKind, SignResult
from cmkms.core.votes.names import ChainId
from cmkms.core.votes.signbytes import parse_sign_bytes
from cmkms.core.votes.values import Proposal, SignedMsgType, Vote
from cmkms.privval.errors import RequestKind
from cmkms.privval.messages import (
    COMMON_RESPONSE_BYTES,
    SignProposalRequest,
    SignVoteRequest,
    encode_error_response,
    encode_signed_proposal_response,
    encode_signed_vote_response,
)
from cmkms.signing.answers import Answer, Rejected, Signed

ERROR_CODE: Final = 0
"""The error code that CometBFT's own signer sends (`privval/signer_requestHandler.go`).

Nodes only check for an error.
"""
OTHER_NODE_CODE: Final = 1
"""Tells a relay that another of the validator's nodes came first, which is no cause for a warning."""

_MAX_SHOWN_CHAIN_ID: Final = 50
"""`MaxChainIDLen` in CometBFT's `types/genesis.go`. A peer may send a longer chain ID, which we truncate."""

_STEPS: Final[dict[SignKind, int]] = {SignKind.PROPOSAL: 1, SignKind.PREVOTE: 2, SignKind.PRECOMMIT: 3}


def encode_answer(
    request: SignVoteRequest | SignProposalRequest,
    sign_bytes: bytes,
    answer: Answer,
    limit: int = COMMON_RESPONSE_BYTES,
) -> bytes:
    """Encode the response to a request with these sign-bytes, without a length prefix.

    Every signed vote takes this path, wherever its signature came from. It echoes its extension within `limit` bytes.
    """
    if isinstance(answer, Rejected):
        kind = RequestKind.SIGN_VOTE if isinstance(request, SignVoteRequest) else RequestKind.SIGN_PROPOSAL
        code = OTHER_NODE_CODE if answer.because is RejectedBecause.OTHER_NODE else ERROR_CODE
        return encode_error_response(kind, code, answer.description)
    if isinstance(request, SignProposalRequest):
        return encode_signed_proposal_response(request.proposal, answer.signature)
    vote = request.vote
    if answer.sign_bytes != sign_bytes:  # The same vote was signed with another timestamp, which the node must adopt.
        vote = replace(vote, timestamp=parse_sign_bytes(answer.sign_bytes).timestamp)
    return encode_signed_vote_response(request, vote, answer.signature, answer.extension_signature, limit)


def describe_wrong_chain(chain_id: str, served: str) -> str:
    """Return the error message for a node that asks for a different chain than its address is configured for."""
    requested_chain = inert(chain_id[:_MAX_SHOWN_CHAIN_ID])
    return f"the node is asking for chain {requested_chain!r}, but its address is configured for {served!r}"


def sign_event(
    request: SignVoteRequest | SignProposalRequest, answer: Answer | None, chain_id: ChainId, who: str, seconds: float
) -> SignEvent:
    """Return the event for a finished request. `answer` is None if the node disconnected first."""
    message: Vote | Proposal
    if isinstance(request, SignVoteRequest):
        message = request.vote
        kind = SignKind.PREVOTE if request.vote.type is SignedMsgType.PREVOTE else SignKind.PRECOMMIT
    else:
        message = request.proposal
        kind = SignKind.PROPOSAL
    reason = ""
    detail = ""
    match answer:
        case Signed(replayed=replayed):
            result = SignResult.REPLAYED if replayed else SignResult.SIGNED
            if answer.extension_signature and isinstance(message, Vote):
                reason = FULL_EXTENSION if message.extension else EMPTY_EXTENSION
        case Rejected():
            result = SignResult.REFUSED
            reason = answer.because.value
            detail = answer.description
            if answer.because is RejectedBecause.UNKNOWN_CHAIN:
                detail = describe_wrong_chain(request.chain_id, chain_id)
        case _:
            result = SignResult.ABANDONED
    return SignEvent(
        chain_id=chain_id,
        kind=kind,
        height=message.height,
        round=message.round,
        step=_STEPS[kind],
        block_hash=message.block_id.hash,
        who=who,
        result=result,
        reason=reason,
        detail=detail,
        seconds=seconds,
    )
