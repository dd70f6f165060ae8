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
    """The peer has authenticated itself by this Ed25519 key (32 bytes). `remote_id`: its node id."""

    remote_public_key: bytes
    remote_id: str


class RequestReceived(Struct, frozen=True):
    """A valid request, to be answered by `reply`."""

    request: Request


class RequestUndecodable(Struct, frozen=True):
    """An invalid request, to be answered by an error of its kind."""

    kind: int
    reason: str


Event = SendBytes | HandshakeDone | RequestReceived | RequestUndecodable


class ValidatorSession:
    """One connection to one node: `secret` for tcp, `noise` for noise, `plain` for a unix socket."""

    __slots__ = ("_failure", "_reader", "_secret")

    def __init__(self, secret: SecretConnection | NoiseConnection | None) -> None:
        self._secret = secret
        self._reader = MessageReader(MAX_REQUEST_BYTES)
        self._failure: PeerError | None = None

    @classmethod
    def secret(cls, identity_seed: bytes, *, ephemeral_seed: bytes | None = None) -> ValidatorSession:
        """Return a session over SecretConnection. Seeds have 32 bytes; only tests pass an ephemeral one."""
        return cls(SecretConnection(identity_seed, ephemeral_seed=ephemeral_seed))

    @classmethod
    def noise(cls, identity_seed: bytes, node_id: str) -> ValidatorSession:
        return cls(NoiseConnection(identity_seed, node_id))

    @classmethod
    def plain(cls) -> ValidatorSession:
        return cls(None)

    def start(self) -> bytes:
        """Return the first bytes to send; none on a plain connection."""
        return b"" if self._secret is None else self._secret.start()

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
        return framed if self._secret is None else self._secret.seal(framed)

    def _receive(self, data: bytes) -> list[Event]:
        events: list[Event] = []
        secret = self._secret
        if secret is None:
            plaintext = data
        elif secret.remote_public_key is not None:
            plaintext = secret.receive(data)
        else:
            plaintext = self._shake_hands(secret, data, events)
        self._reader.feed(plaintext)
        requests = 0
        while (message := self._reader.next_message()) is not None:
            requests += 1
            if requests > MAX_REQUESTS_AT_ONCE:
                raise FramingError("it sent many requests at once; a node sends one at a time")
            events.append(_decode(message))
        return events

    def _shake_hands(self, secret: SecretConnection | NoiseConnection, data: bytes, events: list[Event]) -> bytes:
        plaintext = secret.receive(data)
        if outgoing := secret.take_outgoing():
            events.append(SendBytes(outgoing))
        if secret.remote_public_key is not None:
            events.append(HandshakeDone(secret.remote_public_key, secret.remote_id))
        return plaintext


def _decode(message: bytes) -> RequestReceived | RequestUndecodable:
    try:
        return RequestReceived(decode_request(message))
    except UndecodableRequestError as error:
        if error.kind is None:
            raise
        return RequestUndecodable(error.kind, error.reason)
