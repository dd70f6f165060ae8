"""The messages between key servers: each polls the others by HTTP for its messages.

Questions and answers are signed, and an answer belongs to one question, so a replay has no effect. Messages arrive in
order. After an interruption, both servers start a new link.
"""

from __future__ import annotations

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
"""Messages in one answer."""
_MAX_MESSAGE_BYTES: Final = 31 * 1024
"""A plan for 64 key servers takes half of it."""
_MAX_QUEUED: Final = 64
"""Messages that are kept for a key server that does not ask. A session has four for each server."""

_SIGNATURE_BYTES: Final = 64
_NAME_BYTES: Final = 16
_NO_LINK: Final = bytes(_NAME_BYTES)


class Question(Struct, frozen=True):
    """A server asks another one for its messages. `received`: how many messages of this `link` it has."""

    chain_id: Annotated[int, U64]
    sender: Annotated[str, name(32)]
    recipient: Annotated[str, name(32)]
    nonce: Annotated[bytes, exactly(16)]
    link: Annotated[bytes, exactly(_NAME_BYTES)]
    received: Annotated[int, U64]

    def seal(self, key: SigningKey) -> bytes:
        data = _QUESTION.write(self)
        return key.sign(b"cmkms kms question v2" + data).signature + data

    def seal_answer(self, key: SigningKey, answer: Answer) -> bytes:
        data = ANSWER.write(answer)
        return key.sign(self._signed_part(data)).signature + data

    def open_answer(self, operator: Operator, data: bytes) -> Answer:
        """Return the answer of a key server. Raises PeerError if it is from another server, or to another question."""
        signature, answer = data[:_SIGNATURE_BYTES], data[_SIGNATURE_BYTES:]
        _check(operator, self._signed_part(answer), signature)
        return ANSWER.unpack(answer, "an answer")

    def _signed_part(self, data: bytes) -> bytes:
        return b"cmkms kms answer v2" + hashlib.sha256(_QUESTION.write(self)).digest() + data


_QUESTION: Final = Record(Question)


def open_question(operators: Mapping[str, Operator], data: bytes) -> Question:
    """Return a question, if one of these key servers signed it. Raises PeerError."""
    question = _QUESTION.unpack(data[_SIGNATURE_BYTES:], "a question")
    sender = operators.get(question.sender)
    if sender is None:
        raise PeerError(f"key server {question.sender} is not in the file here")
    _check(sender, b"cmkms kms question v2" + data[_SIGNATURE_BYTES:], data[:_SIGNATURE_BYTES])
    return question


def _check(operator: Operator, signed: bytes, signature: bytes) -> None:
    if not verify(operator.public_key, signed, signature):
        raise PeerError(f"not signed with the public_key that the file has for key server {operator.id}")


class Answer(Struct, frozen=True):
    """Messages of this `link`. `first`: the number of the first one. More may follow."""

    link: Annotated[bytes, exactly(_NAME_BYTES)]
    first: Annotated[int, U64]
    messages: Annotated[tuple[bytes, ...], Many("B", _BATCH, Sized[bytes]("H", _MAX_MESSAGE_BYTES))]


ANSWER: Final = Record(Answer)


class Link:
    """The messages to and from another key server. The link is up after the other server answered."""

    def __init__(self, up: Callable[[], None], down: Callable[[], None], handle: Callable[[bytes], None]) -> None:
        """`handle` receives the other's messages while the link is up."""
        self._up, self._down, self._handle = up, down, handle
        self._name = os.urandom(_NAME_BYTES)
        self._their_name = _NO_LINK
        self._received = 0
        self._queue = deque[bytes](maxlen=_MAX_QUEUED)
        self._sent = 0
        self.is_unknown = False
        """Whether the other server does not know this link yet. It gets no messages until this server asks it, too."""

    def send(self, data: bytes) -> None:
        """Keep a message until the other server asks. It is lost while the link is down."""
        if self._their_name != _NO_LINK:
            self._queue.append(data)
            self._sent += 1

    def ask(self, chain_id: int, sender: str, recipient: str) -> Question:
        self.is_unknown = False
        return Question(chain_id, sender, recipient, os.urandom(16), self._their_name, self._received)

    def answer(self, question: Question) -> Answer:
        """Answer the other's question. A replayed question changes nothing."""
        self.is_unknown |= question.link != self._name
        first = self._sent - len(self._queue)
        while question.link == self._name and self._queue and first < question.received:
            self._queue.popleft()
            first += 1
        return Answer(self._name, first, tuple(islice(self._queue, _BATCH)))

    def receive(self, answer: Answer) -> None:
        """Process the other's answer. Raises PeerError as `handle` does."""
        if answer.link != self._their_name:
            # The other server was restarted, or has reset the link.
            self._end()
            self._their_name, self._received = answer.link, 0
            self._up()
        for number, data in enumerate(answer.messages, answer.first):
            if number >= self._received:
                self._received = number + 1
                self._handle(data)

    def reset(self) -> None:
        """The other server does not answer. A new name of the link starts it again."""
        if self._their_name != _NO_LINK:
            self._name = os.urandom(_NAME_BYTES)
            self._end()

    def _end(self) -> None:
        self._queue.clear()
        if self._their_name != _NO_LINK:
            self._their_name = _NO_LINK
            self._down()
