"""The relay's core logic, without I/O: send a node's requests to the replicas, with hedging, and pick a response.

A request goes first to the replica that responded last, and `HEDGE_SECONDS` later to all the others, which bounds the
delay caused by a host losing power. The node receives the first valid response.

A node never retries a refused request. The relay therefore holds a single refusal for `LONE_REFUSAL_SECONDS` in case
another replica signs, but forwards a refusal immediately if a majority agrees or there is no other replica to ask. A
request with no response stays open until the node retries it.

The validator's key may be rotated (`cmkms key rotate`), so the configured key is not necessarily the node's. The relay
establishes the node's key before it forwards a request (`node_key.py`), and verifies the signature against it. It adds
the key's address to every proposal, because not every replica was asked for the key.

A replica that signs under an old membership is not asked to sign, and its signatures and refusals are discarded
(`membership_rule.py`). It stays connected, so that its guards are not interrupted, and is used again once it has caught
up. It reports its membership in response to every ping, and a ping precedes the first request on a connection.

A replica responds in order, so a hung request also delays the next one. The relay therefore disconnects a replica that
is still holding a request long after the node got a response, and the replica reconnects. That interrupts its guards,
so the limit grows with the measured delays, up to `MAX_RESPONSE_SECONDS`. A ping, or a response that is still needed,
always gets that long.

A request may be held on purpose, by the replicas or by the relay itself. That time does not count toward a replica's
latency. Only a replica knows why it has waited, so it says in its response how much of that was deliberate.
"""

from collections import deque
from collections.abc import Callable, Collection
from functools import partial
from typing import Final, Protocol

from msgspec import Struct, field
from msgspec.structs import replace

from cmkms.common.timer import Handle, Timer
from cmkms.core.errors import PeerError
from cmkms.core.guard.roster_id import majority
from cmkms.nodes.key_choice import named_key
from cmkms.nodes.node_progress import NodeProgress
from cmkms.nodes.relay.answers import ReplicaRefusal, ValidatorKey, encode_refusal, read_answer, read_pub_key
from cmkms.nodes.relay.membership_reports import GATHER_SECONDS, MembershipReports, SavedReports
from cmkms.nodes.relay.node_key import KeyReports, NodeKey
from cmkms.privval.errors import RequestKind
from cmkms.privval.memberships import KeyMembership
from cmkms.privval.messages import (
    COMMON_RESPONSE_BYTES,
    PingRequest,
    PubKeyRequest,
    Request,
    SignProposalRequest,
    SignRawBytesRequest,
    SignVoteRequest,
    decode_response,
    encode_request,
    read_held_seconds,
)

HEDGE_SECONDS: Final = 0.01
"""How long to wait for the first replica before asking all of them.

A signature takes 1 ms within one site. Over longer distances every replica is asked, and those that already have the
signature simply repeat it.
"""
HEDGE_SECONDS_PER_BYTE: Final = 0.05 / 2**20
"""The time added for a large request. Copies of a 1 MiB vote extension would only slow down the first replica."""
LONE_REFUSAL_SECONDS: Final = 3.0
"""How long to hold a refusal from a minority of replicas. A node waits 5 s for a response."""
STUCK_SECONDS: Final = 1.0
"""The minimum timeout for a request that was already answered elsewhere."""
_DELAY_FACTOR: Final = 2
"""How often a request's duration or a replica's round trip is added to that timeout. A follower needs two hops."""
KEY_SECONDS: Final = 1.0
"""How long to wait for the replicas to agree on a key before assuming that it has not changed."""
MAX_RESPONSE_SECONDS: Final = 5.0
"""The longest that a replica may take to respond before it is disconnected.

This equals CometBFT's signer timeout, on which replicas rely to detect a vote that is not being signed.
"""

_TIMEOUT_REASON: Final = "it did not respond in time"
_UNSIGNED_REASON: Final = (
    "the request is still unsigned, and may be held on purpose; `cmkms status` on a replica says why"
)
_NO_AGREED_KEY: Final = ReplicaRefusal("too few replicas agree on the validator's key; check `cmkms status` on each")
_PING: Final = PingRequest()

Respond = Callable[[bytes], None]
"""A callback that receives the response for the node."""
_SignRequest = SignVoteRequest | SignProposalRequest | SignRawBytesRequest


class ReplicaConnection(Protocol):
    """A connection from an authenticated replica."""

    @property
    def name(self) -> str:
        """The replica's unique name."""

    @property
    def identity(self) -> bytes:
        """The replica's identity, as a roster has it."""

    def send(self, message: bytes, /) -> None:
        """Send a request. The response is delivered later to `Dispatcher.handle_answer`."""

    def hang_up(self, reason: str, /) -> None:
        """Close the connection."""


class DispatchObserver(Protocol):
    """Receives the outcomes of the node's requests."""

    def answered(self, replica: str, seconds: float) -> None:
        """Record that the node received this replica's response after `seconds`, not counting deliberate waits."""

    def refused(self, replica: str, refusal: ReplicaRefusal) -> None:
        """Record that a replica refused a request."""

    def refusal_sent(self, refusal: ReplicaRefusal) -> None:
        """Record that a refusal was sent to the node."""

    def turned_away(self, replica: bytes, own: KeyMembership, newer: int) -> None:
        """Record that the replica with this identity is not used, because a majority has reached membership `newer`."""


class NodeState(Struct, frozen=True):
    """What the relay has learned in serving the node: its `NodeProgress`, its key if known, and the memberships."""

    height: int = 0
    unvoted: int = 0
    pub_key: bytes | None = None
    memberships: SavedReports = SavedReports()


class _Call(Struct, eq=False):
    """A request from the node. `respond` is None while the node is disconnected; it may still retry the request."""

    request: Request
    message: bytes
    since: float
    respond: Respond | None
    answer: bytes = b""
    """The valid response, or empty until there is one."""
    wait_seconds: float = 0.0
    """How long the node waited for the response."""
    sent_to: set[ReplicaConnection] = field(default_factory=set)
    withheld_seconds: dict[bytes, float] = field(default_factory=dict)
    """How long the relay kept the request from each replica that was barred, by the replica's identity."""
    barred: set[bytes] = field(default_factory=set)
    """The replicas from which it is being kept."""
    refusals: dict[bytes, ReplicaRefusal] = field(default_factory=dict)
    """The refusals so far, by the replica's identity."""
    reports: KeyReports = field(default_factory=dict)
    timers: list[Handle] = field(default_factory=list)

    def cancel_timers(self) -> None:
        for timer in self.timers:
            timer.cancel()


class _PendingAnswer(Struct, eq=False):
    """A response that the relay is waiting for. `call` is None for a ping."""

    call: _Call | None
    since: float


class Dispatcher:
    """Serves one node from several replicas."""

    def __init__(
        self,
        key: ValidatorKey,
        replicas: Collection[bytes],
        clock: Callable[[], float],
        timer: Timer,
        observer: DispatchObserver,
        refresh_chain_state: Callable[[], None],
    ) -> None:
        """Create a dispatcher. `replicas` has the identities of the listed replicas, connected or not."""
        self._node_key = NodeKey(key, majority(len(replicas)))
        self._memberships = MembershipReports(replicas)
        self._gather_timer: Handle | None = None
        """Ends the wait for the replicas' reports. It is None until a replica has followed the node in connecting."""
        self._progress = NodeProgress()
        self._clock = clock
        self._timer = timer
        self._observer = observer
        self._connections: dict[ReplicaConnection, deque[_PendingAnswer]] = {}
        """The connections and their pending responses. The replica that responded last comes first."""
        self._round_trips: dict[str, float] = {}
        """How long each replica took to respond to its latest ping."""
        self._current_call: _Call | None = None
        self._chain_state = b""
        self.response_limit = COMMON_RESPONSE_BYTES
        """The largest response that the node is known to read."""
        self.list_digest = b""
        """What each ping says about the relay's list."""
        self._refresh_chain_state = refresh_chain_state
        """Called when a guard may be looking for a new block: a replica connects, or a request is slow or refused."""

    @property
    def order(self) -> list[str]:
        """The connected replicas, in the order in which they are tried."""
        return [connection.name for connection in self._connections]

    @property
    def pending_responses(self) -> dict[str, int]:
        """How many responses each connected replica has yet to send, in the same order."""
        return {connection.name: len(pending) for connection, pending in self._connections.items()}

    @property
    def key(self) -> ValidatorKey:
        """The key that the node was last known to use, or else the configured one."""
        return self._node_key.latest

    # --------------------------------------------------------------------------------------------------------- the node

    def ask(self, request: Request, respond: Respond) -> None:
        """Handle any request except a ping. `respond` receives the response, possibly before this method returns."""
        self._progress.follow(request)
        if isinstance(request, PubKeyRequest):
            self._dispatch(self._key_request(request.chain_id), respond)
        elif not isinstance(request, PingRequest):
            named_address = named_key(request) if isinstance(request, SignVoteRequest) else None
            is_key_known = self._node_key.recognize(named_address)
            if is_key_known or self._is_retry(request):
                self._forward(request, respond)
            else:
                # Without the node's key, the signature could not be verified, so ask the replicas for that first.
                key_request = self._key_request(request.chain_id, named_address)
                self._dispatch(key_request, partial(self._resume_with_key, request, respond))

    def _key_request(self, chain_id: str, named_address: bytes | None = None) -> PubKeyRequest:
        """Return a request for the key that a vote names or, by default, for the key at the node's height."""
        if named_address is not None:
            return PubKeyRequest(chain_id, named_address, self._progress.height, unvoted=0)
        # Replicas take `unvoted=0` to mean "the key with exactly this address", so report at least 1 here.
        unvoted = max(1, self._progress.unvoted)
        return PubKeyRequest(chain_id, self._node_key.address, self._progress.height, unvoted)

    def _resume_with_key(self, request: _SignRequest, respond: Respond, key_answer: bytes) -> None:
        """Continue with a request that had to wait for the node's key."""
        error = decode_response(RequestKind.PUB_KEY, key_answer).error
        if error is None:
            self._forward(request, respond)
        else:
            respond(encode_refusal(request, ReplicaRefusal(error)))

    def _forward(self, request: _SignRequest, respond: Respond) -> None:
        self._dispatch(self._with_key_address(request), respond)

    def _with_key_address(self, request: _SignRequest) -> _SignRequest:
        """Add the key's address to a proposal, which does not name its key as a vote does."""
        return replace(request, validator=self.key.address) if isinstance(request, SignProposalRequest) else request

    def _is_retry(self, request: _SignRequest) -> bool:
        return self._current_call is not None and self._current_call.request == self._with_key_address(request)

    def _dispatch(self, request: Request, respond: Respond) -> None:
        """Make a request the current call, and send it to the preferred replica now and to the others shortly."""
        previous = self._current_call
        if previous is not None and previous.request == request:
            # The node disconnected before the response arrived and is retrying the request.
            previous.respond = respond
            if previous.answer:
                respond(previous.answer)
            return
        if previous is not None:
            previous.cancel_timers()
        call = _Call(request, encode_request(request), self._clock(), respond)
        self._current_call = call
        # Ask the first replica that is not stuck.
        for connection in tuple(self._connections):
            if self._send_to(call, connection):
                patience = HEDGE_SECONDS + HEDGE_SECONDS_PER_BYTE * len(call.message)
                call.timers.append(self._timer(patience, partial(self._hedge, call)))
                break
        # If the node has used a key before, it can keep that one should the replicas not agree in time.
        if isinstance(request, PubKeyRequest) and self._node_key.was_used:
            call.timers.append(self._timer(KEY_SECONDS, lambda: self._fall_back_to_last_key(call)))

    def _fall_back_to_last_key(self, call: _Call) -> None:
        """Assume that the key is unchanged because the replicas have not settled on one, if that is plausible."""
        if self._is_open(call) and self._node_key.keep(call.request, call.reports):
            call.answer = self.key.message
            self._finish_call(call, call.answer)

    def export(self) -> NodeState:
        key = self._node_key.current
        pub_key = None if key is None else key.pub_key
        return NodeState(self._progress.height, self._progress.unvoted, pub_key, self._memberships.export())

    def resume(self, node: NodeState) -> None:
        """Continue where the previous relay stopped, which matters if the key is about to be rotated."""
        self._progress.height = node.height
        self._progress.unvoted = node.unvoted
        self._memberships.resume(node.memberships)
        if node.pub_key is not None:
            self._node_key.use(ValidatorKey.of(node.pub_key))

    def withdraw(self) -> None:
        """Record that the node has disconnected. Its request stays open, because the node may reconnect and retry."""
        self._progress = NodeProgress()
        self._node_key.node_disconnected()
        if self._current_call is not None:
            self._current_call.respond = None

    # ----------------------------------------------------------------------------------------------------- the replicas

    def use_replicas(self, replicas: Collection[bytes]) -> None:
        """Switch to the list of replicas with these identities. The others must have been disconnected."""
        self._node_key.majority = majority(len(replicas))
        self._memberships.use_replicas(replicas)
        self._review_current_call()

    def connected(self, connection: ReplicaConnection, inherited_pending: int = 0) -> None:
        """Register a replica's new connection, closing any earlier one.

        On a connection that was inherited from the previous relay, the replica still has `inherited_pending` responses
        to send for that relay's requests. They are discarded.
        """
        for old in [other for other in self._connections if other.name == connection.name]:
            self._hang_up(old, "the replica has reconnected")
        # Attribute those responses to a call that is not the current one, so that `handle_answer` ignores them. Its
        # long wait gives the replica the maximum time to send them.
        placeholder = _Call(_PING, message=b"", since=self._clock(), respond=None, wait_seconds=MAX_RESPONSE_SECONDS)
        self._connections[connection] = deque(
            _PendingAnswer(placeholder, self._clock()) for _ in range(inherited_pending)
        )
        if self._gather_timer is None:
            self._gather_timer = self._timer(GATHER_SECONDS, self._stop_gathering)
        # The ping tells the replica that it is talking to a relay, which may send a request that another replica has
        # already answered.
        self._ping(connection)
        self._refresh_chain_state()
        if self._current_call is not None and self._is_open(self._current_call):
            self._send_to(self._current_call, connection)

    def disconnected(self, connection: ReplicaConnection) -> None:
        """Forget a replica's connection, and send any open call to the remaining replicas at once."""
        was_connected = self._connections.pop(connection, None) is not None
        if was_connected and self._current_call is not None:
            self._ask_remaining(self._current_call)

    def handle_answer(self, connection: ReplicaConnection, message: bytes) -> None:
        """Match a replica's response to its oldest pending request, and disconnect the replica if it is invalid."""
        pending = self._connections.get(connection)
        if pending is None:
            return
        if not pending:
            self._hang_up(connection, "it sent an unsolicited response")
            return
        oldest = pending.popleft()
        if oldest.call is None:
            self._handle_ping_answer(connection, message, sent_at=oldest.since)
        elif self._is_open(oldest.call):
            self._handle_call_answer(oldest.call, connection, message)

    def _handle_ping_answer(self, connection: ReplicaConnection, message: bytes, sent_at: float) -> None:
        self._round_trips[connection.name] = self._clock() - sent_at
        try:
            response = decode_response(RequestKind.PING, message)
        except PeerError as error:
            self._hang_up(connection, str(error))
            return
        previously_barred = self._memberships.barred
        self._memberships.record(connection.identity, response.memberships)
        if self._memberships.barred != previously_barred:
            self._review_current_call()

    def _handle_call_answer(self, call: _Call, connection: ReplicaConnection, message: bytes) -> None:
        """Verify a replica's response to the open call and act on it. A false response disconnects the replica."""
        if self._memberships.barred and self._is_barred(call, connection.identity):
            call.sent_to.discard(connection)  # It is asked again if it catches up in time.
            self._send_to_all(call)
            return
        try:
            needs_more_reports = self._count_key_report(call, connection, message)
            if needs_more_reports:
                return
            answer = read_answer(call.request, message, self.key, self.response_limit)
        except PeerError as error:
            self._hang_up(connection, str(error))
            return
        if isinstance(answer, ReplicaRefusal):
            self._count_refusal(call, connection, answer)
        else:
            self._accept_answer(call, connection, answer)
            seconds = call.wait_seconds
            if seconds > HEDGE_SECONDS:  # A prompt response was not held, so it need not be parsed again.
                held_seconds = call.withheld_seconds.get(connection.identity, 0.0) + read_held_seconds(message)
                seconds = max(0.0, seconds - held_seconds)
            self._observer.answered(connection.name, seconds)

    def _count_key_report(self, call: _Call, connection: ReplicaConnection, message: bytes) -> bool:
        """Count the key in a replica's response, if any, and return True if more replicas must report it.

        In that case, this asks the other replicas too, and limits how long the node has to wait for them.
        """
        if not isinstance(call.request, PubKeyRequest):
            return False
        key = read_pub_key(message)
        if key is None:
            return False
        is_first_report = not call.reports
        call.reports.setdefault(key.address, set()).add(connection.name)
        is_voting = not self._progress.skipped
        is_accepted = self._node_key.accept(key, call.request, call.reports, self.order, is_voting=is_voting)
        if is_accepted:
            return False
        if is_first_report:
            call.timers.append(self._timer(KEY_SECONDS, lambda: self._fall_back_to_last_key(call)))
            # If no key is settled on, refuse rather than stall the node. Its next vote will name its key anyway.
            call.timers.append(self._timer(LONE_REFUSAL_SECONDS, lambda: self._refuse_to_node(call)))
        self._send_to_all(call)
        return True

    def ping(self) -> None:
        """Ping idle replicas and disconnect stuck ones. Call this every second."""
        for outdated in self._memberships.confirm():
            self._observer.turned_away(*outdated)
        for connection, pending in tuple(self._connections.items()):
            if self._is_stuck(connection):
                oldest = pending[0].call
                is_unsigned = oldest is not None and self._is_open(oldest)
                self._hang_up(connection, _UNSIGNED_REASON if is_unsigned else _TIMEOUT_REASON)
            elif not pending:
                self._ping(connection)

    def announce(self, packed: bytes) -> None:
        """Send the chain state to all connected replicas, and to any that connect later."""
        self._chain_state = packed
        for connection in tuple(self._connections):
            self._ping(connection)

    def hang_up(self, reason: str) -> None:
        """Disconnect all replicas, and expect a new report from each when they return."""
        for connection in tuple(self._connections):
            self._hang_up(connection, reason)
        self._memberships.await_all()
        if self._gather_timer is not None:
            self._gather_timer.cancel()
            self._gather_timer = None

    # --------------------------------------------------------------------------------------------------------- one call

    def _send_to_all(self, call: _Call) -> None:
        if self._is_open(call):
            for connection in tuple(self._connections):
                self._send_to(call, connection)

    def _hedge(self, call: _Call) -> None:
        """Send a call to all replicas, because the first one has not responded promptly."""
        if self._is_open(call):
            self._send_to_all(call)
            self._refresh_chain_state()

    def _send_to(self, call: _Call, connection: ReplicaConnection) -> bool:
        """Send a call to a replica unless already sent. Return False if it is stuck, disconnected or barred."""
        if connection in call.sent_to:
            return True
        if self._is_stuck(connection):
            self._hang_up(connection, _TIMEOUT_REASON)
        if connection not in self._connections:
            return False
        if self._memberships.barred and self._is_barred(call, connection.identity):
            if not self._connections[connection]:
                self._ping(connection)  # It may have caught up since its last report.
            call.barred.add(connection.identity)
            return False
        if connection.identity in call.barred:
            call.barred.remove(connection.identity)
            call.withheld_seconds[connection.identity] = self._clock() - call.since
        call.sent_to.add(connection)
        self._connections[connection].append(_PendingAnswer(call, self._clock()))
        connection.send(call.message)
        return True

    def _accept_answer(self, call: _Call, connection: ReplicaConnection, answer: bytes) -> None:
        """Pass a verified response to the node, and prefer its replica for the next request."""
        is_preferred = next(iter(self._connections)) is connection
        if not is_preferred:  # Move it to the front.
            self._connections = {connection: self._connections.pop(connection)} | self._connections
        call.answer = answer
        self._finish_call(call, answer)

    def _count_refusal(self, call: _Call, connection: ReplicaConnection, refusal: ReplicaRefusal) -> None:
        """Refuse the node's request once a majority has. Until then, give the other replicas some time to sign it."""
        call.refusals[connection.identity] = refusal
        self._observer.refused(connection.name, refusal)
        if len(call.refusals) >= self._node_key.majority:
            self._refuse_to_node(call)
            return
        call.timers.append(self._timer(LONE_REFUSAL_SECONDS, lambda: self._refuse_if_standing(call, connection)))
        self._ask_remaining(call)

    def _ask_remaining(self, call: _Call) -> None:
        """Send a call to the replicas that have not refused it, or refuse it if there are none to wait for."""
        self._send_to_all(call)
        if not call.refusals or self._memberships.is_waiting:
            return
        replicas = (connection.identity for connection in self._connections)
        if all(replica in call.refusals or self._is_barred(call, replica) for replica in replicas):
            self._refuse_to_node(call)

    def _refuse_if_standing(self, call: _Call, connection: ReplicaConnection) -> None:
        """Send the node a minority's refusal, unless its replica has been barred in the meantime."""
        if connection.identity in call.refusals:
            self._refuse_to_node(call)

    def _refuse_to_node(self, call: _Call) -> None:
        """End an open call by sending the node the first refusal."""
        if self._is_open(call):
            # Forget the request, because a retry may succeed.
            self._current_call = None
            # If no replica has refused, the call has timed out while they disagreed about the key.
            refusal = next(iter(call.refusals.values()), _NO_AGREED_KEY)
            self._observer.refusal_sent(refusal)
            if not refusal.is_routine:
                self._refresh_chain_state()
            self._finish_call(call, encode_refusal(call.request, refusal))

    def _is_open(self, call: _Call) -> bool:
        """Return True if this is the node's current request and it has not been answered."""
        return call is self._current_call and not call.answer

    def _finish_call(self, call: _Call, answer: bytes) -> None:
        """Send the node its response, if it is still connected, and stop the call's timers."""
        call.cancel_timers()
        call.wait_seconds = self._clock() - call.since
        was_hedged = len(call.sent_to) > 1
        if was_hedged and not isinstance(call.request, PubKeyRequest):
            self._restart_timeouts(call)
        if call.respond is not None:
            call.respond(answer)

    def _restart_timeouts(self, call: _Call) -> None:
        """Restart the timeouts of the replicas that have yet to answer a call that has just finished.

        If the guards held the vote, every replica waited for it and will respond about now. Counting that wait against
        them would disconnect them, which interrupts their guards.
        """
        for queue in self._connections.values():
            # A replica that still has not answered an earlier request gets no more time.
            has_earlier_request = bool(queue) and queue[0].since < call.since
            if not has_earlier_request:
                for pending in queue:
                    pending.since = self._clock()

    # ------------------------------------------------------------------------------------------------------ memberships

    def _is_barred(self, call: _Call, replica: bytes) -> bool:
        """Return True if a replica's membership rules it out for this call. Any replica may supply a public key."""
        if isinstance(call.request, PubKeyRequest | PingRequest):
            return False
        return (replica, call.request.chain_id, self._node_key.address) in self._memberships.barred

    def _stop_gathering(self) -> None:
        previously_barred = self._memberships.barred
        self._memberships.stop_waiting()
        if self._memberships.barred != previously_barred:
            self._review_current_call()

    def _review_current_call(self) -> None:
        """Discard the refusals of the replicas that are now barred, and ask those that no longer are."""
        call = self._current_call
        if call is not None:
            call.refusals = {who: why for who, why in call.refusals.items() if not self._is_barred(call, who)}
            self._send_to_all(call)

    # ------------------------------------------------------------------------------------------------------ connections

    def _ping(self, connection: ReplicaConnection) -> None:
        if connection in self._connections:
            self._connections[connection].append(_PendingAnswer(call=None, since=self._clock()))
            preferred_replica = self.order[0]
            newer = self._memberships.notice_for(connection.identity)
            ping = PingRequest(preferred_replica, self._chain_state, self._node_key.majority, newer, self.list_digest)
            connection.send(encode_request(ping))

    def _is_stuck(self, connection: ReplicaConnection) -> bool:
        """Return True if a replica's oldest pending response is overdue."""
        pending = self._connections.get(connection)
        if not pending:
            return False
        oldest = pending[0]
        timeout = MAX_RESPONSE_SECONDS
        if oldest.call is not None and not self._is_open(oldest.call):
            # The node no longer needs this response, which only blocks the replica's next one, so allow less time.
            normal_delay = max(oldest.call.wait_seconds, self._round_trips.get(connection.name, 0.0))
            timeout = min(timeout, STUCK_SECONDS + _DELAY_FACTOR * normal_delay)
        return self._clock() - oldest.since >= timeout

    def _hang_up(self, connection: ReplicaConnection, reason: str) -> None:
        connection.hang_up(reason)
        self.disconnected(connection)
