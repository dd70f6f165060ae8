"""Deliver the peer messages on the signing path: guard requests, their responses and forwarded sign requests."""

from __future__ import annotations

from collections.abc import Mapping

from cmkms.cluster.peer_state import OtherReplica
from cmkms.config.ids import chain_named
from cmkms.core.errors import PeerError
from cmkms.core.guard.messages import Accept, Answered, Peek, Peeked
from cmkms.core.guard.record_format import RecordTooLargeError
from cmkms.core.votes.errors import SignBytesError
from cmkms.core.votes.names import KeyId
from cmkms.privval.messages import SignRawBytesRequest
from cmkms.replica.chain.chain import Chain
from cmkms.replica.chain.on_chain_signatures import NO_TERM
from cmkms.replica.peers.rollback_alerts import RollbackAlerts
from cmkms.replica.ports import Send
from cmkms.replica.rotation.rotation import KeyRotation
from cmkms.signing.messages import Forward, Forwarded, NotLeader
from cmkms.signing.shares.cosigning import Cosign, Cosigned


class SigningMessages:
    """Finds the key that a message concerns, and passes the message to that key's guard, quorum or signer."""

    def __init__(
        self, chains: Mapping[KeyId, Chain], key_rotation: KeyRotation, rollbacks: RollbackAlerts, send: Send
    ) -> None:
        self._chains = chains
        self._key_rotation = key_rotation
        self._rollbacks = rollbacks
        self._send = send

    def serve_guard(self, member: str, message: Accept | Peek | Cosign) -> None:
        about = message.about if isinstance(message, Cosign) else message
        if isinstance(about, SignRawBytesRequest):  # It carries the node's chain ID, not a key ID.
            keys = self._key_rotation.keys(chain_named(about.chain_id))
            chain = None if keys is None else keys.in_use
        else:
            chain = self._chains.get(about.chain_id)
        if chain is None:
            return
        try:
            answer = chain.transport.answer(member, message)
        except (SignBytesError, RecordTooLargeError) as error:
            raise PeerError(f"{member} asked to accept bytes that are not a vote or proposal: {error}") from error
        if answer is not None:
            self._send(member, answer)

    def handle_guard_answer(self, other: OtherReplica, answer: Answered | Peeked | Cosigned) -> None:
        chain = self._chains.get(answer.chain_id)
        if chain is None:
            return
        reported = answer.answer if isinstance(answer, Cosigned) else answer
        if reported is not None and not self._rollbacks.counts(other.member, chain, reported):
            return
        if isinstance(answer, Peeked) and answer.term == NO_TERM:
            chain.on_chain.observe_watermark(other.member, answer)
        else:
            chain.transport.answered(other.member, other.identity, answer)

    def handle_forward(self, member: str, message: Forward | Forwarded) -> None:
        chain = self._chains.get(message.chain_id)
        if isinstance(message, Forwarded):
            if chain is not None:
                chain.signer.answered(member, message)
        elif chain is None:
            self._send(member, Forwarded(message.rpc, message.chain_id, NotLeader("", 0)))
        else:
            chain.signer.serve(member, message)
