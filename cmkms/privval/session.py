"""The signer's side of a privval session as a sans-I/O state machine: bytes in, events out.

A session starts with the SecretConnection handshake over `tcp://`, the Noise handshake over `noise://`, and no
handshake over a Unix socket. `start` returns the first bytes to send, `receive` turns received bytes into events, and
`reply` encodes a response. A node sends one request at a time. Any error ends the session.
"""

from msgspec import Struct

from cmkms.core.errors import PeerError
from cmkms.privval.errors import FramingError, UndecodableRequestError
from cmkms.privval.message_reader import MAX_REQUEST_BYTES, MessageReader, delimit
from cmkms.privval.messages import NOT_LISTED_MESSAGE, Request, decode_request
from cmkms.privval.noise import NoiseConnection
from cmkms.privval.secret_connection import SecretConnection, SessionKeys

MAX_REQUESTS_AT_ONCE = 256
"""Upper bound on the requests in one read, since thousands would stall other connections.

A node sends one at a time, but a relay's pile up while this process is paused. One read holds fewer encrypted frames.
"""


class SendBytes(Struct, frozen=True):
    """Handshake bytes that must be sent to the peer."""

    data: bytes


class HandshakeDone(Struct, frozen=True):
    """The peer has authenticated with this node ID."""

    remote_id: str


class RequestUndecodable(Struct, frozen=True):
    """An invalid request, which should get an error response of the same kind."""

    kind: int
    reason: str


class NotListedByRelay(Struct, frozen=True):
    """The peer is a relay that does not know our identity, and is closing the connection."""


class SessionState(Struct, frozen=True):
    """A session between two messages. `keys` is None if it is not encrypted."""

    keys: SessionKeys | None


Event = SendBytes | HandshakeDone | NotListedByRelay | Request | RequestUndecodable
"""An event from `receive`. Every request, even an invalid one, must be answered through `reply`."""


class ValidatorSession:
    """A session with one node. `encryption` is None for a Unix socket."""

    __slots__ = ("_encryption", "_failure", "_reader")

    def __init__(self, encryption: SecretConnection | NoiseConnection | None = None) -> None:
        self._encryption = encryption
        self._reader = MessageReader(MAX_REQUEST_BYTES)
        self._failure: PeerError | None = None

    def start(self) -> bytes:
        """Return the first bytes to send, which are empty for an unencrypted connection."""
        return b"" if self._encryption is None else self._encryption.start()

    def receive(self, data: bytes) -> list[Event]:
        """Process received bytes and return the resulting events in order.

        Raises a `PeerError` (`HandshakeError`, `CipherError`, `FramingError` or an `UndecodableRequestError` without a
        kind) if the connection must be closed. All later calls then raise the same error.
        """
        if self._failure is not None:
            raise self._failure
        try:
            return self._receive(data)
        except PeerError as error:
            self._failure = error
            raise

    def reply(self, message: bytes) -> bytes:
        """Frame and encrypt a response, which must not have a length prefix yet."""
        framed = delimit(message)
        return framed if self._encryption is None else self._encryption.seal(framed)

    def export(self) -> SessionState | None:
        """Return the state for `resume`, or None during the handshake or partway through a message."""
        if not self._reader.is_empty:
            return None
        if self._encryption is None:
            return SessionState(keys=None)
        keys = self._encryption.export()
        return None if keys is None else SessionState(keys)

    def resume(self, state: SessionState) -> None:
        """Continue a session that another process has exported, instead of calling `start`."""
        if self._encryption is not None and state.keys is not None:
            self._encryption.resume(state.keys)

    def _receive(self, data: bytes) -> list[Event]:
        events: list[Event] = []
        encryption = self._encryption
        if encryption is None:
            plaintext = data
        elif encryption.remote_public_key is not None:  # The handshake is complete.
            plaintext = encryption.receive(data)
        else:
            plaintext = self._handshake(encryption, data, events)
        self._reader.feed(plaintext)
        requests = 0
        while (message := self._reader.next_message()) is not None:
            requests += 1
            if requests > MAX_REQUESTS_AT_ONCE:
                raise FramingError("it sent many requests at once, but a node sends only one at a time")
            events.append(_decode(message))
        return events

    def _handshake(self, encryption: SecretConnection | NoiseConnection, data: bytes, events: list[Event]) -> bytes:
        """Advance the handshake, append its events to `events`, and return any plaintext that follows it."""
        plaintext = encryption.receive(data)
        if outgoing := encryption.take_outgoing():
            events.append(SendBytes(outgoing))
        if encryption.remote_public_key is not None:
            events.append(HandshakeDone(encryption.remote_id))
        return plaintext


def _decode(message: bytes) -> Event:
    """Decode a message. An invalid request becomes an event if it can get an error response, and otherwise raises."""
    if message == NOT_LISTED_MESSAGE:
        return NotListedByRelay()
    try:
        return decode_request(message)
    except UndecodableRequestError as error:
        if error.kind is None:
            raise
        return RequestUndecodable(error.kind, error.reason)
