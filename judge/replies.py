"""Decode an observation into its request, its reply and the bytes that the signature actually covers.

The recorder, the oracle and the guard file check share this module. It interprets observations but does not check them.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import Enum

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from judge.errors import BadReplyError
from judge.observation import Observation
from judge.signbytes import proposal_sign_bytes, vote_sign_bytes
from judge.values import HRS, MessageType, Proposal, Vote
from judge.wire import (
    ErrorReply,
    ProposalReply,
    Reply,
    SignProposalRequest,
    SignVoteRequest,
    VoteReply,
    decode_reply,
    decode_request,
)

__all__ = ["IssuedSignature", "Outcome", "Signed", "Unsigned", "describe", "read_answer", "verify_signature"]


class Outcome(Enum):
    """The reason a sign request produced no signature."""

    UNANSWERED = "unanswered"
    REFUSED = "refused"
    UNREADABLE = "unreadable"


@dataclass(frozen=True, slots=True)
class IssuedSignature:
    """An issued signature, with its HRS and the exact sign-bytes that it verifies against."""

    hrs: HRS
    sign_bytes: bytes
    signature: bytes


@dataclass(frozen=True, slots=True)
class Signed:
    """A sign request and its signed reply.

    `skips_extension` is True if the node asked the signer not to sign the vote extension.
    """

    seen: Observation
    chain_id: str
    asked: Vote | Proposal
    answered: Vote | Proposal
    skips_extension: bool

    @property
    def highest(self) -> HRS:
        """The highest HRS that the signature could cover."""
        return max(self.asked.hrs, self.answered.hrs)

    def claimed(self) -> bytes:
        """Return the sign-bytes a node would verify: the requested message with the reply's timestamp."""
        return _sign_bytes(self.chain_id, self.asked, self.answered)

    def released(self) -> list[IssuedSignature]:
        """Return every message that the signature verifies against, or an empty list if it is invalid.

        The candidates are the claimed sign-bytes, the message as requested and the message in the reply.
        """
        meanings = {
            _sign_bytes(self.chain_id, self.answered, self.answered): self.answered.hrs,
            _sign_bytes(self.chain_id, self.asked, self.asked): self.asked.hrs,
            self.claimed(): self.asked.hrs,
        }
        signature = self.answered.signature
        return [
            IssuedSignature(hrs, sign_bytes, signature)
            for sign_bytes, hrs in meanings.items()
            if verify_signature(self.seen.pub_key, sign_bytes, signature)
        ]


@dataclass(frozen=True, slots=True)
class Unsigned:
    """A sign request that received no signed reply.

    For an error reply, `leaked` holds any signatures it contained and `said` holds its description.
    """

    seen: Observation
    chain_id: str
    asked: Vote | Proposal
    outcome: Outcome
    leaked: bytes = b""
    said: str = ""

    @property
    def highest(self) -> HRS:
        """The requested HRS."""
        return self.asked.hrs

    def sign_bytes(self) -> bytes:
        """Return the sign-bytes of the requested message."""
        return _sign_bytes(self.chain_id, self.asked, self.asked)

    def released(self) -> list[IssuedSignature]:
        """Return the requested message if the first leaked signature verifies against it, or an empty list."""
        sign_bytes = self.sign_bytes()
        signature = self.leaked[:64]
        if not signature or not verify_signature(self.seen.pub_key, sign_bytes, signature):
            return []
        return [IssuedSignature(self.asked.hrs, sign_bytes, signature)]


def read_answer(seen: Observation) -> Signed | Unsigned | None:
    """Decode an observation, or return None if its request is not a sign request."""
    try:
        request = decode_request(seen.request)
    except BadReplyError:
        return None
    match request:
        case SignVoteRequest(chain_id, vote, skips):
            return _read_reply(seen, chain_id, vote, skips_extension=skips)
        case SignProposalRequest(chain_id, proposal):
            return _read_reply(seen, chain_id, proposal, skips_extension=False)
        case _:
            return None


def describe(seen: Observation) -> dict[str, object]:
    """Return a searchable, JSON-compatible summary of an observation, with bytes in hex.

    It contains the chain, message type, HRS, sign-bytes, signatures and outcome. The sign-bytes are those that the
    reply claims, or those requested if there is no signature.
    """
    answer = read_answer(seen)
    if answer is None:
        return {"outcome": Outcome.UNREADABLE.value}
    words: dict[str, object] = {
        "chain": answer.chain_id,
        "type": _type_name(answer.asked.type),
        "hrs": str(answer.asked.hrs),
    }
    if isinstance(answer, Unsigned):
        said = {"error": answer.said} if answer.outcome is Outcome.REFUSED else {}
        return {**words, "sign_bytes": answer.sign_bytes().hex(), "outcome": answer.outcome.value, **said}
    extension = answer.answered.extension_signature if isinstance(answer.answered, Vote) else b""
    return {
        **words,
        "sign_bytes": answer.claimed().hex(),
        "signature": answer.answered.signature.hex(),
        "extension_signature": extension.hex(),
        "outcome": "signed",
    }


def verify_signature(pub_key: bytes, sign_bytes: bytes, signature: bytes) -> bool:
    """Return True if `signature` is a valid Ed25519 signature of `sign_bytes` under `pub_key`."""
    try:
        Ed25519PublicKey.from_public_bytes(pub_key).verify(signature, sign_bytes)
    except (InvalidSignature, ValueError):
        return False
    return True


def _read_reply(
    seen: Observation, chain_id: str, asked: Vote | Proposal, *, skips_extension: bool
) -> Signed | Unsigned:
    if seen.reply is None:
        return Unsigned(seen, chain_id, asked, Outcome.UNANSWERED)
    match _decoded(seen.reply):
        case VoteReply(vote):
            return Signed(seen, chain_id, asked, vote, skips_extension)
        case ProposalReply(proposal):
            return Signed(seen, chain_id, asked, proposal, skips_extension)
        case ErrorReply() as error:
            return Unsigned(seen, chain_id, asked, Outcome.REFUSED, error.leaked, error.description)
        case _:
            return Unsigned(seen, chain_id, asked, Outcome.UNREADABLE)


def _decoded(reply: bytes) -> Reply | None:
    try:
        return decode_reply(reply)
    except BadReplyError:
        return None


def _sign_bytes(chain_id: str, message: Vote | Proposal, time_of: Vote | Proposal) -> bytes:
    if isinstance(message, Vote):
        return vote_sign_bytes(chain_id, replace(message, time=time_of.time))
    return proposal_sign_bytes(chain_id, replace(message, time=time_of.time))


def _type_name(number: int) -> str:
    return next((known.name.lower() for known in MessageType if known == number), str(number))
