"""Message transport between key servers, in which each server polls the others over HTTP.

Requests and responses are signed, and each response is bound to one request, so replays have no effect. Messages arrive
in order. After an interruption, both servers start a new link.
"""

import hashlib
import os
from collections import deque
from collections.abc import Callable, Mapping
from itertools import islice
from typing import Annotated, Final

from msgspec import Struct
from nacl.signing import SigningKey

from cmkms.common.binary import U64, Many, Record, Sized, exactly, name
from cmkms.core.errors import PeerError
from cmkms.keys.ed25519 import verify
from cmkms.secrets.config import Operator

MAX_QUESTION_BYTES: Final = 256
MAX_ANSWER_BYTES: Final = 256 * 1024
_BATCH: Final = 8
"""Maximum number of messages in one response."""
_MAX_MESSAGE_BYTES: Final = 31 * 1024
"""Upper bound on a message. A dealing plan for 64 key servers takes half of this."""
_MAX_QUEUED: Final = 64
"""Messages queued for a key server that is not polling. A DKG or resharing sends four to each server."""

_SIGNATURE_BYTES: Final = 64
_LINK_ID_BYTES: Final = 16
_NO_LINK: Final = bytes(_LINK_ID_BYTES)


class Question(Struct, frozen=True):
    """A poll for pending messages. `received` acknowledges the number of messages received on this `link`."""

    chain_id: Annotated[int, U64]
    sender: Annotated[str, name(32)]
    recipient: Annotated[str, name(32)]
    nonce: Annotated[bytes, exactly(16)]
    link: Annotated[bytes, exactly(_LINK_ID_BYTES)]
    received: Annotated[int, U64]

    def seal(self, key: SigningKey) -> bytes:
        data = _QUESTION.write(self)
        return key.sign(b"cmkms kms question v2" + data).signature + data

    def seal_answer(self, key: SigningKey, answer: Answer) -> bytes:
        data = ANSWER.write(answer)
        return key.sign(self._signed_part(data)).signature + data

    def open_answer(self, operator: Operator, data: bytes) -> Answer:
        """Verify and decode a response. Raises `PeerError` if it is from another server or for another request."""
        signature = data[:_SIGNATURE_BYTES]
        answer = data[_SIGNATURE_BYTES:]
        _check_signature(operator, self._signed_part(answer), signature)
        return ANSWER.unpack(answer, "a response")

    def _signed_part(self, data: bytes) -> bytes:
        return b"cmkms kms answer v2" + hashlib.sha256(_QUESTION.write(self)).digest() + data


_QUESTION: Final = Record(Question)


def open_question(operators: Mapping[str, Operator], data: bytes) -> Question:
    """Verify and decode a request. Raises `PeerError` unless one of `operators` signed it."""
    question = _QUESTION.unpack(data[_SIGNATURE_BYTES:], "a request")
    sender = operators.get(question.sender)
    if sender is None:
        raise PeerError(f"key server {question.sender} is not in this server's configuration file")
    _check_signature(sender, b"cmkms kms question v2" + data[_SIGNATURE_BYTES:], data[:_SIGNATURE_BYTES])
    return question


def _check_signature(operator: Operator, signed: bytes, signature: bytes) -> None:
    if not verify(operator.public_key, signed, signature):
        raise PeerError(f"not signed with the configured public_key for key server {operator.id}")


class Answer(Struct, frozen=True):
    """A batch of messages on this `link`, numbered from `first`. More may follow."""

    link: Annotated[bytes, exactly(_LINK_ID_BYTES)]
    first: Annotated[int, U64]
    messages: Annotated[tuple[bytes, ...], Many("B", _BATCH, Sized[bytes]("H", _MAX_MESSAGE_BYTES))]


ANSWER: Final = Record(Answer)


class Link:
    """An ordered message channel to and from another key server. It is up once the other server has responded."""

    def __init__(self, up: Callable[[], None], down: Callable[[], None], handle: Callable[[bytes], None]) -> None:
        """Initialize the link. `handle` receives the other server's messages while the link is up."""
        self._on_up = up
        self._on_down = down
        self._handle = handle
        self._local_id = os.urandom(_LINK_ID_BYTES)
        self._remote_id = _NO_LINK
        self._total_received = 0
        self._queue = deque[bytes](maxlen=_MAX_QUEUED)
        self._total_sent = 0
        self.awaits_our_poll = False
        """Whether the other server polled with an unknown link ID. It gets no messages until we poll it in return."""

    def send(self, data: bytes) -> None:
        """Queue a message until the other server polls. The message is dropped if the link is down."""
        if self._remote_id != _NO_LINK:
            self._queue.append(data)
            self._total_sent += 1

    def ask(self, chain_id: int, sender: str, recipient: str) -> Question:
        """Return the next poll to send, which acknowledges the messages received so far."""
        self.awaits_our_poll = False
        return Question(chain_id, sender, recipient, os.urandom(16), self._remote_id, self._total_received)

    def answer(self, question: Question) -> Answer:
        """Respond to the other server's poll. A replayed request has no effect."""
        first_number = self._total_sent - len(self._queue)  # The number of the oldest message that is still queued.
        if question.link == self._local_id:
            # Drop the messages that the other server has acknowledged.
            while self._queue and first_number < question.received:
                self._queue.popleft()
                first_number += 1
        else:
            self.awaits_our_poll = True
        return Answer(self._local_id, first_number, tuple(islice(self._queue, _BATCH)))

    def receive(self, answer: Answer) -> None:
        """Process the other server's response. Propagates any `PeerError` from `handle`."""
        if answer.link != self._remote_id:
            # The other server has restarted or reset the link.
            self._go_down()
            self._remote_id = answer.link
            self._total_received = 0
            self._on_up()
        for number, data in enumerate(answer.messages, answer.first):
            if number >= self._total_received:  # Skip any message that an earlier response has delivered.
                self._total_received = number + 1
                self._handle(data)

    def reset(self) -> None:
        """Take the link down because the other server is unresponsive. A new link ID makes both sides start over."""
        if self._remote_id != _NO_LINK:
            self._local_id = os.urandom(_LINK_ID_BYTES)
            self._go_down()

    def _go_down(self) -> None:
        self._queue.clear()
        if self._remote_id != _NO_LINK:
            self._remote_id = _NO_LINK
            self._on_down()
