"""Decode an observation into its request, its reply and the bytes that the signature actually covers.

The recorder, the oracle and the guard file check share this module. It interprets observations but does not check them.
"""

from dataclasses import dataclass, replace
from enum import Enum
from typing import Final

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

__all__ = ["IssuedSignature", "Outcome", "Signed", "Unsigned", "decode_observation", "describe", "verify_signature"]

_SIGNATURE_BYTES: Final = 64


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

    `requested` and `returned` are the vote or proposal in the request and in the reply. `skips_extension` is True
    if the node asked the signer not to sign the vote extension.
    """

    observation: Observation
    chain_id: str
    requested: Vote | Proposal
    returned: Vote | Proposal
    skips_extension: bool

    @property
    def highest_hrs(self) -> HRS:
        """The highest HRS that the signature could cover."""
        return max(self.requested.hrs, self.returned.hrs)

    def claimed_sign_bytes(self) -> bytes:
        """Return the sign-bytes a node would verify: the requested message with the reply's timestamp."""
        return _sign_bytes(self.chain_id, self.requested, self.returned)

    def issued_signatures(self) -> list[IssuedSignature]:
        """Return every message that the signature verifies against, or an empty list if it is invalid.

        The candidates are the claimed sign-bytes, the message as requested and the message in the reply.
        """
        candidates = {
            _sign_bytes(self.chain_id, self.returned, self.returned): self.returned.hrs,
            _sign_bytes(self.chain_id, self.requested, self.requested): self.requested.hrs,
            self.claimed_sign_bytes(): self.requested.hrs,
        }
        signature = self.returned.signature
        return [
            IssuedSignature(hrs, sign_bytes, signature)
            for sign_bytes, hrs in candidates.items()
            if verify_signature(self.observation.pub_key, sign_bytes, signature)
        ]


@dataclass(frozen=True, slots=True)
class Unsigned:
    """A sign request that received no signed reply.

    For an error reply, `leaked` holds any signatures it contained and `error` holds its description.
    """

    observation: Observation
    chain_id: str
    requested: Vote | Proposal
    outcome: Outcome
    leaked: bytes = b""
    error: str = ""

    @property
    def highest_hrs(self) -> HRS:
        """The requested HRS."""
        return self.requested.hrs

    def sign_bytes(self) -> bytes:
        """Return the sign-bytes of the requested message."""
        return _sign_bytes(self.chain_id, self.requested, self.requested)

    def issued_signatures(self) -> list[IssuedSignature]:
        """Return the requested message if the first leaked signature verifies against it, or an empty list."""
        sign_bytes = self.sign_bytes()
        signature = self.leaked[:_SIGNATURE_BYTES]
        if not signature or not verify_signature(self.observation.pub_key, sign_bytes, signature):
            return []
        return [IssuedSignature(self.requested.hrs, sign_bytes, signature)]


def decode_observation(observation: Observation) -> Signed | Unsigned | None:
    """Decode an observation, or return None if its request is not a sign request."""
    try:
        request = decode_request(observation.request)
    except BadReplyError:
        return None
    match request:
        case SignVoteRequest(chain_id, vote, skips_extension):
            return _pair_with_reply(observation, chain_id, vote, skips_extension=skips_extension)
        case SignProposalRequest(chain_id, proposal):
            return _pair_with_reply(observation, chain_id, proposal, skips_extension=False)
        case _:
            return None


def describe(observation: Observation) -> dict[str, object]:
    """Return a searchable, JSON-compatible summary of an observation, with bytes in hex.

    It contains the chain, message type, HRS, sign-bytes, signatures and outcome. The sign-bytes are those that the
    reply claims, or those requested if there is no signature.
    """
    exchange = decode_observation(observation)
    if exchange is None:
        return {"outcome": Outcome.UNREADABLE.value}
    summary: dict[str, object] = {
        "chain": exchange.chain_id,
        "type": _type_name(exchange.requested.type),
        "hrs": str(exchange.requested.hrs),
    }
    if isinstance(exchange, Unsigned):
        summary["sign_bytes"] = exchange.sign_bytes().hex()
        summary["outcome"] = exchange.outcome.value
        if exchange.outcome is Outcome.REFUSED:
            summary["error"] = exchange.error
        return summary
    returned = exchange.returned
    summary["sign_bytes"] = exchange.claimed_sign_bytes().hex()
    summary["signature"] = returned.signature.hex()
    summary["extension_signature"] = returned.extension_signature.hex() if isinstance(returned, Vote) else ""
    summary["outcome"] = "signed"
    return summary


def verify_signature(pub_key: bytes, sign_bytes: bytes, signature: bytes) -> bool:
    """Return True if `signature` is a valid Ed25519 signature of `sign_bytes` under `pub_key`."""
    try:
        Ed25519PublicKey.from_public_bytes(pub_key).verify(signature, sign_bytes)
    except InvalidSignature, ValueError:
        return False
    return True


def _pair_with_reply(
    observation: Observation, chain_id: str, requested: Vote | Proposal, *, skips_extension: bool
) -> Signed | Unsigned:
    if observation.reply is None:
        return Unsigned(observation, chain_id, requested, Outcome.UNANSWERED)
    match _try_decode(observation.reply):
        case VoteReply(vote):
            return Signed(observation, chain_id, requested, vote, skips_extension)
        case ProposalReply(proposal):
            return Signed(observation, chain_id, requested, proposal, skips_extension)
        case ErrorReply() as error:
            return Unsigned(observation, chain_id, requested, Outcome.REFUSED, error.leaked, error.description)
        case _:
            return Unsigned(observation, chain_id, requested, Outcome.UNREADABLE)


def _try_decode(reply: bytes) -> Reply | None:
    try:
        return decode_reply(reply)
    except BadReplyError:
        return None


def _sign_bytes(chain_id: str, message: Vote | Proposal, time_source: Vote | Proposal) -> bytes:
    """Return the sign-bytes of `message` with the timestamp of `time_source`."""
    if isinstance(message, Vote):
        return vote_sign_bytes(chain_id, replace(message, time=time_source.time))
    return proposal_sign_bytes(chain_id, replace(message, time=time_source.time))


def _type_name(number: int) -> str:
    return next((known.name.lower() for known in MessageType if known == number), str(number))
