"""The result of a sign request: either a signature or the reason there is none."""

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from cmkms.common.reports import RejectedBecause
from cmkms.core.votes.signbytes import differ_only_in_timestamp, extension_sign_bytes
from cmkms.privval.messages import SignVoteRequest
from cmkms.signing.signing_key import SignRequest
from cmkms.signing.vote_extensions import wants_extension


class Signed(Struct, frozen=True):
    """A signature over `sign_bytes`, whose timestamp may be earlier than the requested one.

    `replayed` is True if the signature had already been issued. A replica verifies any signature that is forwarded to
    it.
    """

    sign_bytes: bytes
    signature: bytes
    extension_signature: bytes
    replayed: bool


class Rejected(Struct, frozen=True):
    """An error response. A node never retries after an error, so this is used only if a retry would also fail."""

    because: RejectedBecause
    description: str


Answer = Signed | Rejected

UNSIGNABLE: Final = Rejected(RejectedBecause.INTERNAL, "the signer's key store rejected this message")
"""The error for a message that the key store rejects. Details would name the store, so only the status has them."""


def is_answer_to(request: SignRequest, asked: bytes, signed: Signed, verify: Callable[[bytes, bytes], bool]) -> bool:
    """Return True if a signature from another replica is valid, and answers `request`, whose sign-bytes are `asked`.

    `verify(sign_bytes, signature)` checks a signature against the validator's key.
    """
    if signed.sign_bytes != asked:
        # The bytes may differ only in the timestamp, and only for a vote. A node keeps its own timestamp in a proposal.
        is_same_vote = isinstance(request, SignVoteRequest) and differ_only_in_timestamp(signed.sign_bytes, asked)
        if not is_same_vote:
            return False
    if not verify(signed.sign_bytes, signed.signature):
        return False
    if isinstance(request, SignVoteRequest) and wants_extension(request):
        vote = request.vote
        extension = extension_sign_bytes(request.chain_id, vote.height, vote.round, vote.extension)
        return verify(extension, signed.extension_signature)
    return not signed.extension_signature
