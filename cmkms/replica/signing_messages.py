"""Deliver the peer messages on the signing path: guard requests, their responses and forwarded sign requests."""

from collections.abc import Mapping

from cmkms.cluster.other_replicas import OtherReplica
from cmkms.config.ids import chain_named
from cmkms.core.errors import PeerError
from cmkms.core.guard.messages import Accept, Answered, Peek, Peeked
from cmkms.core.guard.record_format import RecordTooLargeError
from cmkms.core.votes.errors import SignBytesError
from cmkms.core.votes.names import KeyId
from cmkms.privval.messages import SignRawBytesRequest
from cmkms.replica.key.on_chain_signatures import NO_TERM
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.peers.rollback_alerts import RollbackAlerts
from cmkms.replica.ports import Send
from cmkms.replica.rotation.rotation import KeyRotation
from cmkms.signing.messages import Forward, Forwarded, NotLeader
from cmkms.signing.shares.cosigning import Cosign, Cosigned


class SigningMessages:
    """Finds the key that a message concerns, and passes the message to that key's guard, quorum or signer."""

    def __init__(
        self, keys: Mapping[KeyId, OpenKey], key_rotation: KeyRotation, rollbacks: RollbackAlerts, send: Send
    ) -> None:
        self._keys = keys
        self._key_rotation = key_rotation
        self._rollbacks = rollbacks
        self._send = send

    def serve_guard(self, member: str, message: Accept | Peek | Cosign) -> None:
        """Pass a leader's request to the local guard of the key that it concerns, and send back the response."""
        request = message.about if isinstance(message, Cosign) else message
        if isinstance(request, SignRawBytesRequest):  # It carries the node's chain ID, not a key ID.
            keys = self._key_rotation.keys(chain_named(request.chain_id))
            key = None if keys is None else keys.in_use
        else:
            key = self._keys.get(request.key_id)
        if key is None:
            return
        try:
            answer = key.transport.answer(member, message)
        except (SignBytesError, RecordTooLargeError) as error:
            raise PeerError(f"{member} asked to accept bytes that are not a vote or proposal: {error}") from error
        if answer is not None:
            self._send(member, answer)

    def handle_guard_answer(self, other: OtherReplica, answer: Answered | Peeked | Cosigned) -> None:
        """Deliver the response of a peer's guard to whoever requested it, unless that guard has been rolled back."""
        key = self._keys.get(answer.key_id)
        if key is None:
            return
        guard_response = answer.answer if isinstance(answer, Cosigned) else answer
        if guard_response is not None and not self._rollbacks.check_response(other.member, key, guard_response):
            return
        # A `Peek` without a term comes from the search for conflicting signers, not from the quorum.
        if isinstance(answer, Peeked) and answer.term == NO_TERM:
            key.on_chain.observe_watermark(other.member, answer)
        else:
            key.transport.answered(other.member, other.identity, answer)

    def handle_forward(self, member: str, message: Forward | Forwarded) -> None:
        key = self._keys.get(message.key_id)
        if isinstance(message, Forwarded):
            if key is not None:
                key.signer.answered(member, message)
        elif key is None:  # We do not serve this key, so the sender must try elsewhere.
            self._send(member, Forwarded(message.rpc, message.key_id, NotLeader(leader="", term=0)))
        else:
            key.signer.serve(member, message)
