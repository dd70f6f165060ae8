"""Factories for vote and proposal requests on the test chain."""

from nacl.exceptions import BadSignatureError
from nacl.signing import VerifyKey

from cmkms.core.votes.hrs import Step
from cmkms.core.votes.values import NIL_BLOCK, BlockID, PartSetHeader, Proposal, SignedMsgType, Timestamp, Vote
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.privval.messages import SignProposalRequest, SignVoteRequest

CHAIN = "testnet-1"
KEY = Ed25519Key(bytes(range(32)))

BLOCK_A = BlockID(b"A" * 32, PartSetHeader(1, b"a" * 32))
BLOCK_B = BlockID(b"B" * 32, PartSetHeader(1, b"b" * 32))
NIL = NIL_BLOCK


def at(seconds):
    return Timestamp(1_700_000_000 + seconds, 5)


def prevote(height=10, round_=0, block=BLOCK_A, seconds=0, chain=CHAIN):
    vote = Vote(SignedMsgType.PREVOTE, height, round_, block, at(seconds))
    return SignVoteRequest(chain, vote, skip_extension_signing=False)


def precommit(height=10, round_=0, block=BLOCK_A, seconds=0, *, extension=b"", skip=False):
    vote = Vote(SignedMsgType.PRECOMMIT, height, round_, block, at(seconds), extension)
    return SignVoteRequest(CHAIN, vote, skip_extension_signing=skip)


def proposal(height=10, round_=0, block=BLOCK_A, seconds=0, pol_round=-1):
    return SignProposalRequest(CHAIN, Proposal(height, round_, pol_round, block, at(seconds)))


_MAKERS = {
    Step.PROPOSE: proposal,
    Step.PREVOTE: prevote,
    Step.PRECOMMIT: precommit,
}


def wanted_at(place, block, seconds=0):
    """Return a validator's request for `block` at the HRS `place`."""
    return _MAKERS[place.step](place.height, place.round, block, seconds)


def is_signature(sign_bytes, signature):
    """Return True if `signature` is the test key's signature of `sign_bytes`."""
    try:
        VerifyKey(KEY.pub_key).verify(sign_bytes, signature)
    except BadSignatureError:
        return False
    return True
