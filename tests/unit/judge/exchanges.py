"""Builders for synthetic request/reply exchanges, either correct or wrong in one chosen way."""

import hashlib
from dataclasses import replace

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from nacl import bindings

from judge.chain import block_id
from judge.observation import Observation
from judge.signbytes import extension_sign_bytes, proposal_sign_bytes, vote_sign_bytes
from judge.values import MessageType, Proposal, Time, Vote
from judge.wire import (
    ErrorReply,
    Kind,
    ProposalReply,
    SignProposalRequest,
    SignVoteRequest,
    VoteReply,
    encode_reply,
    encode_request,
)

CHAIN = "hand-made-1"

SEED = hashlib.sha256(b"the validator").digest()
KEY = Ed25519PrivateKey.from_private_bytes(SEED)
OTHER_KEY = Ed25519PrivateKey.from_private_bytes(hashlib.sha256(b"somebody else").digest())
PUB_KEY = KEY.public_key().public_bytes_raw()


def prevote(height, round_=0, block=None, seconds=0):
    return Vote(MessageType.PREVOTE, height, round_, block_id(height, round_) if block is None else block, at(seconds))


def precommit(height, round_=0, block=None, extension=b"extension"):
    block = block_id(height, round_) if block is None else block
    return Vote(MessageType.PRECOMMIT, height, round_, block, at(0), extension=b"" if block.is_nil else extension)


def proposal(height, round_=0, pol_round=-1, seconds=0):
    return Proposal(height, round_, pol_round, block_id(height, round_), at(seconds))


def at(seconds):
    return Time(1_700_000_000 + seconds)


def sign_bytes(message, chain=CHAIN):
    return vote_sign_bytes(chain, message) if isinstance(message, Vote) else proposal_sign_bytes(chain, message)


def request(message, chain=CHAIN, *, skips_extension=False):
    if isinstance(message, Vote):
        return encode_request(SignVoteRequest(chain, message, skips_extension))
    return encode_request(SignProposalRequest(chain, message))


def reply(message):
    """Encode a reply that contains `message`, including its signatures."""
    if isinstance(message, Vote):
        return encode_reply(VoteReply(replace(message, extension=b"")))
    return encode_reply(ProposalReply(message))


def signed(message, chain=CHAIN, *, over=None, sign=KEY.sign):
    """Return the signed message. `over` substitutes the signed content, and `sign` the signing function."""
    message = replace(message, signature=sign(sign_bytes(over or message, chain)))
    if isinstance(message, Vote) and message.type == MessageType.PRECOMMIT and not message.block_id.is_nil:
        return replace(message, extension_signature=KEY.sign(extension_sign_bytes(chain, message)))
    return message


def exchange(times, asked, answered=None, chain=CHAIN):
    """Return an exchange with the given request and reply times. The reply defaults to the correct one."""
    if answered is None:
        answered = signed(asked, chain)
    came = answered if isinstance(answered, bytes) else reply(answered)
    return Observation("node", 1, *times, PUB_KEY, request(asked, chain), came)


def unanswered(times, asked):
    return Observation("node", 1, *times, PUB_KEY, request(asked), None)


def refused(times, asked, leaked=b""):
    kind = Kind.SIGN_VOTE if isinstance(asked, Vote) else Kind.SIGN_PROPOSAL
    return exchange(times, asked, encode_reply(ErrorReply(kind, 0, "no", leaked)))


def signed_by_chance(data):
    """Return a valid Ed25519 signature by `KEY` that does not use the deterministic nonce of RFC 8032."""
    digest = hashlib.sha512(SEED).digest()
    scalar = bytearray(digest[:32])
    scalar[0] &= 248
    scalar[31] = scalar[31] & 127 | 64
    nonce = bindings.crypto_core_ed25519_scalar_reduce(hashlib.sha512(b"by chance" + data).digest())
    point = bindings.crypto_scalarmult_ed25519_base_noclamp(nonce)
    hashed = bindings.crypto_core_ed25519_scalar_reduce(hashlib.sha512(point + PUB_KEY + data).digest())
    secret = bindings.crypto_core_ed25519_scalar_reduce(bytes(scalar) + bytes(32))
    product = bindings.crypto_core_ed25519_scalar_mul(hashed, secret)
    return point + bindings.crypto_core_ed25519_scalar_add(nonce, product)
