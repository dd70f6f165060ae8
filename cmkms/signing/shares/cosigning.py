"""The cosigner side of threshold signing: a guard that adds a signature share to each vote that it accepts.

Votes are signed only through `core/share.py`. An extension is signed only for a non-nil precommit that was accepted or
is already signed. Raw bytes are signed only if the local configuration allows them. This module performs no I/O; the
key shares are passed in.
"""

from collections.abc import Callable
from functools import lru_cache
from typing import Final, Protocol

from msgspec import Struct

from cmkms.common.timer import Timer
from cmkms.core.guard.decide import Accepted
from cmkms.core.guard.messages import Accept, Answered, Peek, Peeked
from cmkms.core.guard.service import GuardService
from cmkms.core.share import Electorate, GuardedShare
from cmkms.core.votes.names import KeyId
from cmkms.core.votes.signbytes import extension_sign_bytes, parse_sign_bytes
from cmkms.core.votes.values import SignedMsgType
from cmkms.privval.messages import SignRawBytesRequest, raw_sign_bytes
from cmkms.signing.shares.cosigner import Cosigner
from cmkms.signing.shares.epoch import Epoch
from cmkms.signing.shares.frost import Commitment, Signatories, signing_of

_DRAW_AFTER_SECONDS: Final = 0.002
"""The delay before generating more nonces, so that the current signature can finish first."""


class SignedPrecommit(Struct, frozen=True):
    """A non-nil precommit and its signature, which allow its extension to be signed without the guard."""

    key_id: KeyId
    sign_bytes: bytes
    signature: bytes


class Cosign(Struct, frozen=True):
    """A leader's request for signature shares, combined with a request to the guard.

    `signatories` has one entry per message to sign: a vote and possibly its extension, or an extension alone. It is
    empty if the leader has no commitments from this replica. The response echoes `attempt`.
    """

    attempt: int
    epoch: int
    signatories: tuple[Signatories, ...]
    extension: bytes | None
    about: Accept | Peek | SignedPrecommit | SignRawBytesRequest


class CosignRawBytes(Cosign, frozen=True):
    """A request for signature shares over raw bytes. Any replica may send one."""


class Cosigned(Struct, frozen=True):
    """The response to a `Cosign`: one share per message (or none at all), new commitments and the guard's response."""

    attempt: int
    key_id: KeyId
    shares: tuple[bytes, ...]
    commitments: tuple[Commitment, ...]
    answer: Answered | Peeked | None


class Epochs(Protocol):
    """This replica's share sets (epochs)."""

    @property
    def key_id(self) -> KeyId:
        """The key ID (see `core/votes/names.py`)."""

    @property
    def for_signing(self) -> Epoch | None:
        """The epoch to sign with."""

    @property
    def roster(self) -> bytes:
        """The hash of the current roster, which every share is bound to. Empty for a roster without a proof."""

    def get(self, number: int) -> Epoch | None:
        """Return the epoch with this number, or None if its share may not be used."""

    def doubt(self, number: int) -> None:
        """Record that the other replicas did not provide shares for this epoch, so that another epoch is tried."""


@lru_cache(maxsize=8)
def extension_of(sign_bytes: bytes, extension: bytes) -> bytes | None:
    """Return the sign-bytes of a precommit's extension, or None if `sign_bytes` is not a non-nil precommit."""
    message = parse_sign_bytes(sign_bytes)
    if message.type is not SignedMsgType.PRECOMMIT or message.block_id.is_nil:
        return None
    return extension_sign_bytes(message.chain_id, message.height, message.round, extension)


class CosigningGuard:
    """Serves the requests for one key's guard, adding signature shares to its responses."""

    def __init__(
        self,
        service: GuardService,
        epochs: Epochs,
        verify: Callable[[bytes, bytes], bool],
        timer: Timer,
        objection: Callable[[SignRawBytesRequest], bool],
        guards: Electorate,
    ) -> None:
        """Wrap a guard service.

        `verify(sign_bytes, signature)` checks a signature against the group key. `objection` returns True for raw bytes
        that must not be signed. For `guards`, see `GuardedShare`.
        """
        self._service = service
        self._share = GuardedShare(service, guards, self._sign)
        self._epochs = epochs
        self._verify = verify
        self._timer = timer
        self._refuses_raw_bytes = objection
        self._is_draw_scheduled = False
        self._cosigner = Cosigner()

    def answer(self, leader: str, request: Accept | Peek | Cosign) -> Answered | Peeked | Cosigned:
        """Respond to a leader. Any acceptance is already durable. Raises `SignBytesError` for invalid sign-bytes."""
        match request:
            case Accept():
                return self._share.accept(request)
            case Peek():
                return self._service.peek(request)
            case Cosign():
                return self._cosign(leader, request)

    def peer_down(self, leader: str) -> None:
        """Discard the nonces reserved for a leader whose session has ended."""
        self._cosigner.forget(leader)

    def _draw_ahead(self) -> None:
        self._is_draw_scheduled = False
        if (epoch := self._epochs.for_signing) is not None:
            self._cosigner.draw_ahead(epoch)

    def _cosign(self, leader: str, cosign: Cosign) -> Cosigned:
        """Consult the guard, sign whatever it allows, and replace the commitments that the leader has used up."""
        answer, messages = self._decide(cosign)
        epoch = self._epochs.get(cosign.epoch)
        key_id = self._epochs.key_id
        if epoch is None:
            return Cosigned(cosign.attempt, key_id, shares=(), commitments=(), answer=answer)

        shares: tuple[bytes, ...] = ()
        if not cosign.signatories:
            self._cosigner.forget(leader)  # The leader has run out of our commitments, so it gets a full new set.
        elif len(messages) == len(cosign.signatories):  # We sign all of the requested messages, or none.
            shares = self._share.sign(messages, epoch.threshold, (leader, epoch, cosign.signatories))

        commitments = self._cosigner.deal(leader, epoch)
        if commitments and not self._is_draw_scheduled:
            self._is_draw_scheduled = True
            self._timer(_DRAW_AFTER_SECONDS, self._draw_ahead)
        return Cosigned(cosign.attempt, key_id, shares, commitments, answer)

    def _decide(self, cosign: Cosign) -> tuple[Answered | Peeked | None, tuple[bytes, ...]]:
        """Return the guard's response, if it was consulted, and the messages to sign."""
        match cosign.about:
            case Accept() as accept:
                answer = self._share.accept(accept)
                if not isinstance(answer.decision, Accepted):
                    return answer, ()
                return answer, (accept.sign_bytes, *_extension(accept.sign_bytes, cosign.extension))
            case SignedPrecommit(sign_bytes=sign_bytes, signature=signature):
                if not self._verify(sign_bytes, signature):
                    return None, ()
                return None, _extension(sign_bytes, cosign.extension)
            case SignRawBytesRequest() as request:
                if self._refuses_raw_bytes(request):
                    return None, ()
                return None, (raw_sign_bytes(request),)
            case Peek() as peek:
                return self._service.peek(peek), ()

    def _sign(
        self, messages: tuple[bytes, ...], roster: bytes, using: tuple[str, Epoch, tuple[Signatories, ...]]
    ) -> tuple[bytes, ...]:
        """Compute the signature shares once `GuardedShare` has allowed them. Return none if the request is invalid."""
        leader, epoch, signatories = using
        try:
            signings = tuple(
                signing_of(epoch.group_key, message, signers, roster)
                for message, signers in zip(messages, signatories, strict=True)
            )
        except ValueError:
            return ()
        return self._cosigner.shares(leader, epoch, signings)


def _extension(sign_bytes: bytes, extension: bytes | None) -> tuple[bytes, ...]:
    """Return the extension's sign-bytes as the only item, or no items if there is no extension to sign."""
    message = None if extension is None else extension_of(sign_bytes, extension)
    return () if message is None else (message,)
