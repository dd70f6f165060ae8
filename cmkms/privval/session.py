"""A node's connection from the signer's point of view: bytes in, events out. Pure.

On tcp:// a session begins with SecretConnection's handshake, on noise:// with that of Noise, on a unix socket without
any. `start` returns the first bytes to send, `receive` the events of received bytes, in order, and `reply` the bytes of
an answer. A node sends one request at a time. After an error the session is over.
"""

from __future__ import annotations

from msgspec import Struct

from cmkms.core.errors import PeerError
from cmkms.privval.errors import FramingError, UndecodableRequestError
from cmkms.privval.framing import MAX_REQUEST_BYTES, MessageReader, delimit
from cmkms.privval.messages import Request, decode_request
from cmkms.privval.noise import NoiseConnection
from cmkms.privval.secret_connection import SecretConnection

MAX_REQUESTS_AT_ONCE = 8
"""Requests in one piece. A node sends one at a time; thousands would block all other connections."""


class SendBytes(Struct, frozen=True):
    """Send these bytes of the handshake."""

    data: bytes


class HandshakeDone(Struct, frozen=True):
    """The peer has authenticated itself with this node id."""

    remote_id: str


class RequestUndecodable(Struct, frozen=True):
    """An invalid request, to be answered by an error of its kind."""

    kind: int
    reason: str


Event = SendBytes | HandshakeDone | Request | RequestUndecodable
"""Each request, also an invalid one, is answered by `reply`."""


class ValidatorSession:
    """One connection to one node: `encryption` is None for a unix socket."""

    __slots__ = ("_encryption", "_failure", "_reader")

    def __init__(self, encryption: SecretConnection | NoiseConnection | None = None) -> None:
        self._encryption = encryption
        self._reader = MessageReader(MAX_REQUEST_BYTES)
        self._failure: PeerError | None = None

    def start(self) -> bytes:
        """Return the first bytes to send; none on a plain connection."""
        return b"" if self._encryption is None else self._encryption.start()

    def receive(self, data: bytes) -> list[Event]:
        """Handle received bytes, and return their events in order.

        Raises PeerError: HandshakeError, CipherError, FramingError, or an UndecodableRequestError without a kind. Then
        the connection must be closed; all later calls raise the same error.
        """
        if self._failure is not None:
            raise self._failure
        try:
            return self._receive(data)
        except PeerError as error:
            self._failure = error
            raise

    def reply(self, message: bytes) -> bytes:
        """Return the bytes to send for an answer, which has no length prefix."""
        framed = delimit(message)
        return framed if self._encryption is None else self._encryption.seal(framed)

    def _receive(self, data: bytes) -> list[Event]:
        events: list[Event] = []
        encryption = self._encryption
        if encryption is None:
            plaintext = data
        elif encryption.remote_public_key is not None:
            plaintext = encryption.receive(data)
        else:
            plaintext = self._handshake(encryption, data, events)
        self._reader.feed(plaintext)
        requests = 0
        while (message := self._reader.next_message()) is not None:
            requests += 1
            if requests > MAX_REQUESTS_AT_ONCE:
                raise FramingError("it sent many requests at once; a node sends one at a time")
            events.append(_decode(message))
        return events

    def _handshake(self, encryption: SecretConnection | NoiseConnection, data: bytes, events: list[Event]) -> bytes:
        plaintext = encryption.receive(data)
        if outgoing := encryption.take_outgoing():
            events.append(SendBytes(outgoing))
        if encryption.remote_public_key is not None:
            events.append(HandshakeDone(encryption.remote_id))
        return plaintext


def _decode(message: bytes) -> Request | RequestUndecodable:
    try:
        return decode_request(message)
    except UndecodableRequestError as error:
        if error.kind is None:
            raise
        return RequestUndecodable(error.kind, error.reason)
