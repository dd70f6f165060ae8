"""The consensus key, as the signer uses it.

An `UnsharedKey` signs by itself, after it has checked that a majority of the guards accepted (`core/key.py`). With key
shares (`signing/shares/signing.py`), the answers of the replicas together make the signature.
"""

from __future__ import annotations

from typing import ClassVar, Final

from cmkms.core.guard.roster_id import key_hash
from cmkms.core.key import Granted, GuardedKey, OnSignature
from cmkms.core.votes.hrs import HRS
from cmkms.core.votes.signbytes import extension_sign_bytes
from cmkms.core.votes.values import SignedMsgType
from cmkms.keys.consensus import ConsensusKey, signs_of
from cmkms.privval.messages import SignProposalRequest, SignRawBytesRequest, SignVoteRequest, raw_sign_bytes

SignRequest = SignVoteRequest | SignProposalRequest


def wants_extension(request: SignRequest) -> bool:
    """Return whether the answer needs an extension signature: for a precommit for a block, unless the node skips it."""
    if not isinstance(request, SignVoteRequest):
        return False
    vote = request.vote
    return vote.type is SignedMsgType.PRECOMMIT and not vote.block_id.is_nil and not request.skip_extension_signing


class SigningKey:
    """Signs for one chain."""

    is_whole: ClassVar[bool] = False
    """Whether this replica can sign without the others' key shares."""

    def sign(self, granted: Granted, on_signature: OnSignature) -> None:
        """Sign what a majority of the guards has accepted."""
        raise NotImplementedError

    def sign_extension(
        self, request: SignVoteRequest, granted: bytes, signature: bytes, on_signature: OnSignature
    ) -> None:
        """Sign the extension of a precommit for a block, whose sign-bytes are `granted`."""
        raise NotImplementedError

    def sign_raw_bytes(self, request: SignRawBytesRequest, on_signature: OnSignature) -> None:
        """Sign raw bytes (`raw_sign_bytes`), which the configuration allows."""
        raise NotImplementedError

    def expect(self, hrs: HRS, request: SignRequest) -> None:
        """The guards will be asked about this request next."""

    def forget(self, hrs: HRS) -> None:
        """No request at this height, round and step is pending any more."""


class UnsharedKey(SigningKey):
    """A key that this replica has as a whole."""

    is_whole = True

    def __init__(self, key: ConsensusKey) -> None:
        self._key: Final = GuardedKey(key_hash(key.type_name, key.pub_key), signs_of(key))

    def sign(self, granted: Granted, on_signature: OnSignature) -> None:
        self._key.sign_vote(granted, on_signature)

    def sign_extension(
        self, request: SignVoteRequest, _granted: bytes, _signature: bytes, on_signature: OnSignature
    ) -> None:
        vote = request.vote
        self._key.sign_other(
            extension_sign_bytes(request.chain_id, vote.height, vote.round, vote.extension), on_signature
        )

    def sign_raw_bytes(self, request: SignRawBytesRequest, on_signature: OnSignature) -> None:
        self._key.sign_other(raw_sign_bytes(request), on_signature)
