"""The signer's interface to the consensus key, whether it is whole or split into shares.

An `UnsharedKey` signs locally, after checking that a majority of guards has accepted the vote (`core/key.py`). With key
shares (`signing/shares/shared_key.py`), the signature is aggregated from the replicas' responses.
"""

from typing import ClassVar

from cmkms.common.reports import Stage
from cmkms.core.guard.roster_id import key_hash
from cmkms.core.key import Granted, GuardedKey, OnSignature
from cmkms.core.votes.hrs import HRS
from cmkms.core.votes.signbytes import extension_sign_bytes
from cmkms.keys.consensus import ConsensusKey, signing_function_of
from cmkms.privval.messages import SignProposalRequest, SignRawBytesRequest, SignVoteRequest, raw_sign_bytes

SignRequest = SignVoteRequest | SignProposalRequest


class SigningKey:
    """Base class for the key that signs for one chain."""

    is_whole: ClassVar[bool] = False
    """Whether this replica can sign without other replicas' key shares."""
    stage: ClassVar[Stage] = Stage.GUARDS
    """What a granted vote is waiting for. Signature shares come with the guards' responses."""

    def sign(self, granted: Granted, on_signature: OnSignature) -> None:
        """Sign a vote or proposal that a majority of guards has accepted."""
        raise NotImplementedError

    def sign_extension(
        self, request: SignVoteRequest, granted: bytes, signature: bytes, on_signature: OnSignature
    ) -> None:
        """Sign the extension of a non-nil precommit whose sign-bytes are `granted`."""
        raise NotImplementedError

    def sign_raw_bytes(self, request: SignRawBytesRequest, on_signature: OnSignature) -> None:
        """Sign raw bytes that the configuration allows (see `raw_sign_bytes`)."""
        raise NotImplementedError

    def expect(self, hrs: HRS, request: SignRequest) -> None:
        """Prepare for a request that is about to be sent to the guards."""

    def forget(self, hrs: HRS) -> None:
        """Discard any state for `hrs`, which no longer has a pending request."""


class UnsharedKey(SigningKey):
    """A whole key that this replica holds."""

    is_whole = True
    stage = Stage.KEY_STORE

    def __init__(self, key: ConsensusKey) -> None:
        self.use(key)

    def use(self, key: ConsensusKey) -> None:
        """Sign with `key`, which may be the same key in another store."""
        self._key = GuardedKey(key_hash(key.type_name, key.pub_key), signing_function_of(key))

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
