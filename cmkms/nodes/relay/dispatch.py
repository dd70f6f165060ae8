"""Distributes a node's requests to the replicas, and chooses the answer: the relay without its sockets. Pure.

A request goes to the replica that answered last, and HEDGE_SECONDS later to all others, so a machine that loses power
costs no more than that. The node gets the first valid answer.

A node never repeats a refused request. So the relay holds a single refusal for LONE_REFUSAL_SECONDS, in case another
replica signs, and passes the refusals of a majority immediately. A request without any answer stays open, and the node
repeats it.

The validator may get a new key (`cmkms key rotate`). The relay believes that once a majority of the replicas shows it,
and names the key of each proposal, because the replicas were not all asked for it.

A replica answers in order, so one that hangs also delays the next request. If it owes an answer
for STUCK_SECONDS that is not needed any more, the relay disconnects it, and it connects again. For a needed answer the
limit is HELD_SECONDS, the node's own timeout.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, Protocol

from msgspec.structs import replace

from cmkms.common.timer import Handle, Timer
from cmkms.core.errors import PeerError
from cmkms.nodes.node_progress import NodeProgress
from cmkms.nodes.relay.answers import Refusal, ValidatorKey, encode_refusal, read_answer, shown_key
from cmkms.privval.messages import (
    PingRequest,
    PubKeyRequest,
    Request,
    SignProposalRequest,
    SignVoteRequest,
    encode_request,
)

HEDGE_SECONDS: Final = 0.01
"""A signature takes 1 ms within a site. At longer distances all replicas are asked; those that have signed repeat the
answer.
"""
LONE_REFUSAL_SECONDS: Final = 3.0
"""A node waits 5 s for an answer."""
STUCK_SECONDS: Final = 1.0
"""A replica answers a ping within one round trip, and a request that another has answered within two."""
KEY_SECONDS: Final = 1.0
"""After which the node is told the same key as before."""
HELD_SECONDS: Final = 5.0
"""CometBFT's timeout for its signer. Replicas rely on it to notice a vote that nobody signs."""

_SILENT: Final = "it did not answer in time"
_PING: Final = PingRequest()

Take = Callable[[bytes], None]
"""Receives the node's answer."""


class ReplicaConnection(Protocol):
    """The connection of an authenticated replica."""

    @property
    def name(self) -> str:
        """The replica's unique name."""

    def send(self, message: bytes, /) -> None:
        """Send a request. The answer arrives later, by `Dispatcher.heard`."""

    def hang_up(self, why: str, /) -> None:
        """End the connection."""


class DispatchObserver(Protocol):
    """Receives the results of the node's requests."""

    def answered(self, replica: str, seconds: float) -> None:
        """The node got this replica's answer."""

    def refused(self, replica: str, why: str) -> None:
        """This replica refused a request."""

    def passed(self, why: str) -> None:
        """The node got a refusal."""


@dataclass(eq=False, slots=True)
class _Question:
    """A request of the node. `take` is None while the node is disconnected; it may repeat the request."""

    request: Request
    message: bytes
    since: float
    take: Take | None
    answer: bytes = b""
    asked: set[ReplicaConnection] = field(default_factory=set)
    refusals: dict[str, Refusal] = field(default_factory=dict)
    key: ValidatorKey | None = None
    """The key that a replica has shown last."""
    shown: dict[bytes, set[str]] = field(default_factory=dict)
    """Which replicas show a new key, by its address."""
    timers: list[Handle] = field(default_factory=list)


@dataclass(eq=False, slots=True)
class _PendingAnswer:
    """An answer that a replica owes: to a request of the node, or to a ping (None)."""

    question: _Question | None
    since: float


class Dispatcher:
    """Answers one node with several replicas."""

    def __init__(
        self, key: ValidatorKey, replicas: int, clock: Callable[[], float], timer: Timer, observer: DispatchObserver
    ) -> None:
        """`replicas`: their number, connected or not."""
        self._keys = {key.address: key}
        """The validator's keys: the configured one, and those that a majority has shown."""
        self._told = b""
        """The address of the key that the node was told last."""
        self._progress = NodeProgress()
        self._majority = replicas // 2 + 1
        self._clock = clock
        self._timer = timer
        self._observer = observer
        self._connections: dict[ReplicaConnection, deque[_PendingAnswer]] = {}
        """The connections with their pending answers; the replica that answered last comes first."""
        self._question: _Question | None = None
        self._shown = b""
        self.on_slow: Callable[[Request], None] = lambda _request: None
        """Called with a request that the first replica did not answer at once: it may need to know the state of the
        chain.
        """

    @property
    def order(self) -> list[str]:
        """The connected replicas in the order in which they are asked."""
        return [connection.name for connection in self._connections]

    # ------------------------------------------------------------------------------------------------------- the node

    def ask(self, request: Request, take: Take) -> None:
        """Handle a request of the node, except pings. `take` gets the answer, perhaps before this returns."""
        self._progress.follow(request)
        if isinstance(request, PubKeyRequest):
            request = self._key_request(request.chain_id)
        if isinstance(request, SignProposalRequest):
            request = replace(request, validator=self._told)
        if isinstance(request, SignVoteRequest | SignProposalRequest) and request.validator not in {b"", *self._keys}:
            # The relay was restarted since the validator has this key.
            self._dispatch(self._key_request(request.chain_id), lambda _: self._dispatch(request, take))
        else:
            self._dispatch(request, take)

    def _key_request(self, chain_id: str) -> PubKeyRequest:
        return PubKeyRequest(chain_id, self._told, self._progress.height, max(1, self._progress.unvoted))

    def _dispatch(self, request: Request, take: Take) -> None:
        question = self._question
        if question is not None and question.request == request:
            # The node hung up before the answer, and repeats its request.
            question.take = take
            if question.answer:
                take(question.answer)
            return
        if question is not None:
            self._cancel_timers(question)
        self._question = question = _Question(request, encode_request(request), self._clock(), take)
        # Ask the first replica that is not stuck.
        if any(self._ask(question, connection) for connection in tuple(self._connections)):
            question.timers.append(self._timer(HEDGE_SECONDS, lambda: self._hedge(question)))
        if isinstance(request, PubKeyRequest) and self._told:
            question.timers.append(self._timer(KEY_SECONDS, lambda: self._repeat_key(question)))

    def _repeat_key(self, question: _Question) -> None:
        """No replica answers: the node needs its key all the same, or it takes no part in this height."""
        if self._is_open(question):
            question.answer = self._keys[self._told].message
            self._conclude(question, question.answer)

    def withdraw(self) -> None:
        """The node is disconnected, and may come back for its answer."""
        self._progress = NodeProgress()
        if self._question is not None:
            self._question.take = None

    # --------------------------------------------------------------------------------------------------- the replicas

    def joined(self, connection: ReplicaConnection) -> None:
        """A replica connected. Its earlier connection is dead."""
        for old in [other for other in self._connections if other.name == connection.name]:
            self._hang_up(old, "the replica has connected again")
        self._connections[connection] = deque()
        if self._question is not None and self._is_open(self._question):
            self._ask(self._question, connection)
        else:
            self._ping(connection)

    def left(self, connection: ReplicaConnection) -> None:
        if self._connections.pop(connection, None) is not None and self._question is not None:
            self._ask_all(self._question)

    def heard(self, connection: ReplicaConnection, message: bytes) -> None:
        pending = self._connections.get(connection)
        if pending is None:
            return
        if not pending:
            self._hang_up(connection, "it sent an answer without a request")
            return
        question = pending.popleft().question
        if question is not None and not self._is_open(question):
            return
        try:
            if question is not None and self._waits_for_others(question, connection, message):
                return
            answer = read_answer(_PING if question is None else question.request, message, self._key_of(question))
        except PeerError as error:
            self._hang_up(connection, str(error))
            return
        if question is None:
            return
        if isinstance(answer, Refusal):
            self._refused(question, connection, answer)
        else:
            self._answered(question, connection, answer)

    def _waits_for_others(self, question: _Question, connection: ReplicaConnection, message: bytes) -> bool:
        """Whether a replica shows a new key of the validator, and no majority does so yet."""
        key = shown_key(message) if isinstance(question.request, PubKeyRequest) else None
        if key is None:
            return False
        question.key = key
        if key.address in self._keys:
            return False
        question.shown.setdefault(key.address, set()).add(connection.name)
        if len(question.shown[key.address]) >= self._majority:
            self._keys[key.address] = key
            return False
        self._ask_all(question)
        return True

    def _key_of(self, question: _Question | None) -> ValidatorKey:
        """Return the key that has to answer a question."""
        if question is not None and question.key is not None:
            return question.key
        named = getattr(None if question is None else question.request, "validator", b"") or self._told
        return self._keys.get(named) or next(reversed(self._keys.values()))

    def ping(self) -> None:
        """Ping idle replicas and disconnect stuck ones; to be called every second."""
        for connection, pending in tuple(self._connections.items()):
            if self._is_stuck(connection):
                self._hang_up(connection, _SILENT)
            elif not pending:
                self._ping(connection)

    def announce(self, shown: bytes) -> None:
        """Send the state of the chain to all replicas, now and when they connect."""
        self._shown = shown
        for connection in tuple(self._connections):
            self._ping(connection)

    def hang_up(self, why: str) -> None:
        for connection in tuple(self._connections):
            self._hang_up(connection, why)

    # ---------------------------------------------------------------------------------------------------- one question

    def _ask_all(self, question: _Question) -> None:
        if self._is_open(question):
            for connection in tuple(self._connections):
                self._ask(question, connection)

    def _hedge(self, question: _Question) -> None:
        if self._is_open(question):
            self._ask_all(question)
            self.on_slow(question.request)

    def _ask(self, question: _Question, connection: ReplicaConnection) -> bool:
        """Ask a replica once. Returns whether it was asked."""
        if connection in question.asked:
            return True
        if self._is_stuck(connection):
            self._hang_up(connection, _SILENT)
        if connection not in self._connections:
            return False
        question.asked.add(connection)
        self._connections[connection].append(_PendingAnswer(question, self._clock()))
        connection.send(question.message)
        return True

    def _answered(self, question: _Question, connection: ReplicaConnection, answer: bytes) -> None:
        if isinstance(question.request, PubKeyRequest):
            self._told = self._key_of(question).address
        if next(iter(self._connections)) is not connection:
            self._connections = {connection: self._connections.pop(connection)} | self._connections
        self._observer.answered(connection.name, self._clock() - question.since)
        question.answer = answer
        self._conclude(question, answer)

    def _refused(self, question: _Question, connection: ReplicaConnection, refusal: Refusal) -> None:
        question.refusals[connection.name] = refusal
        self._observer.refused(connection.name, refusal.description)
        if len(question.refusals) >= self._majority:
            self._refuse(question)
            return
        if len(question.refusals) == 1:
            question.timers.append(self._timer(LONE_REFUSAL_SECONDS, lambda: self._refuse(question)))
        self._ask_all(question)

    def _refuse(self, question: _Question) -> None:
        if self._is_open(question):
            # Forget the request: a repeated one may succeed.
            self._question = None
            refusal = next(iter(question.refusals.values()))
            self._observer.passed(refusal.description)
            self._conclude(question, encode_refusal(question.request, refusal))

    def _is_open(self, question: _Question) -> bool:
        return question is self._question and not question.answer

    def _conclude(self, question: _Question, answer: bytes) -> None:
        self._cancel_timers(question)
        if question.take is not None:
            question.take(answer)

    def _cancel_timers(self, question: _Question) -> None:
        for timer in question.timers:
            timer.cancel()

    # ------------------------------------------------------------------------------------------------------ connections

    def _ping(self, connection: ReplicaConnection) -> None:
        if connection in self._connections:
            self._connections[connection].append(_PendingAnswer(None, self._clock()))
            connection.send(encode_request(PingRequest(self.order[0], self._shown)))

    def _is_stuck(self, connection: ReplicaConnection) -> bool:
        oldest = next(iter(self._connections.get(connection, ())), None)
        if oldest is None:
            return False
        is_needed = oldest.question is not None and self._is_open(oldest.question)
        return self._clock() - oldest.since >= (HELD_SECONDS if is_needed else STUCK_SECONDS)

    def _hang_up(self, connection: ReplicaConnection, why: str) -> None:
        connection.hang_up(why)
        self.left(connection)
