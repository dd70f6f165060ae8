"""Accept connections from replicas, presenting the relay to them as if it were the node.

The relay listens only while the node does, and starts handshakes only while the node is sending requests. Replicas
therefore report the node's true state: nothing is listening if it is stopped, and it is hung or using another signer if
it is silent. A caller is untrusted until it has authenticated.
"""

import asyncio
import socket
import struct
import time
from collections.abc import Callable, Mapping
from typing import Final, cast

from cmkms.core.errors import PeerError
from cmkms.monitoring.unhandled import run_callback
from cmkms.nodes.connection import HANDSHAKE_SECONDS, set_options
from cmkms.nodes.relay.dispatcher import Dispatcher
from cmkms.nodes.relay.handover import ConnectionState, OpenConnection, export
from cmkms.nodes.relay.list_keeper import ListKeeper
from cmkms.nodes.relay.monitor import RelayMonitor
from cmkms.privval.member_report import MEMBER_REPORT_TAG, decode_member_report, identity_of
from cmkms.privval.message_reader import MAX_REQUEST_BYTES, MessageReader, delimit
from cmkms.privval.messages import NOT_LISTED_MESSAGE
from cmkms.privval.secret_connection import SecretConnection
from cmkms.privval.session import SessionState

MAX_ANSWER_BYTES: Final = 10 * 1024
"""Upper bound on a replica's response, which omits a vote's extension and so takes about 300 bytes."""
MAX_UNKNOWN_CALLERS: Final = 32
"""Upper bound on unauthenticated connections. At the limit, a new connection evicts the oldest.

A real replica authenticates in about a millisecond and reconnects within half a second if it is evicted.
"""
UNREAD_BYTES: Final = 4 * MAX_REQUEST_BYTES
"""The amount of unread data at which a replica is disconnected. A single vote extension may be 1 MiB."""
UNLISTED_SECONDS: Final = 0.5
"""How long an unlisted caller waits to be rejected. A new member dials just as the others report that it has joined."""
MAX_REPORTS_A_SECOND: Final = 50
"""Upper bound on a replica's reports of the members. It sends one a second, and one for each key that changes."""
_NO_LINGER: Final = struct.pack("ii", 0, 0)
"""The default for `SO_LINGER`, with which a socket sends its remaining data and closes with a FIN."""


class ReplicaListener:
    """Accepts replica connections on one listening socket at a time."""

    def __init__(
        self,
        identity_seed: bytes,
        replica_list: ListKeeper,
        dispatcher: Dispatcher,
        monitor: RelayMonitor,
        fatal: Callable[[BaseException], None],
    ) -> None:
        self.identity_seed: Final = identity_seed
        self.replica_list: Final = replica_list
        self.replicas: Mapping[bytes, str] = replica_list.names
        """The names of the listed replicas, by identity."""
        self.dispatcher: Final = dispatcher
        self.monitor: Final = monitor
        self.fatal: Final = fatal
        self.is_serving = False
        self._server: asyncio.Server | None = None
        self._unauthenticated: dict[ListenerConnection, None] = {}
        """The connections that are not past their handshake or not listed, oldest first."""
        self.by_name: Final[dict[str, ListenerConnection]] = {}
        """Each replica's latest connection, which may have closed."""

    async def open(self, listening: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(lambda: ListenerConnection(self), sock=listening)

    def start_handshakes(self) -> None:
        """Start handshakes with waiting and future callers, because the node is sending requests."""
        self.is_serving = True
        for connection in tuple(self._unauthenticated):
            connection.start_handshake()

    def disconnect_all(self, reason: str) -> None:
        """Disconnect all replicas and keep new callers waiting, because the node has disconnected."""
        if self.is_serving:
            self.is_serving = False
            self.dispatcher.hang_up(reason)
            # A handshake that completed from now on would leave a replica connected without a node.
            for connection in tuple(self._unauthenticated):
                connection.hang_up(reason)

    def close(self) -> None:
        """Stop listening and disconnect unauthenticated callers, because the node has disconnected."""
        if self._server is not None:
            self._server.close()
            self._server = None
        for connection in tuple(self._unauthenticated):
            connection.hang_up("the node has disconnected")

    def use_replicas(self, replicas: Mapping[bytes, str]) -> None:
        """Switch to another list. A replica stays connected if its key is still listed, under whatever name."""
        # Names may change, so take each connection out of `by_name` and identify it by its key instead.
        connections_by_key = {}
        for key, name in self.replicas.items():
            if name in self.by_name:
                connections_by_key[key] = self.by_name.pop(name)
        self.replicas = replicas
        for key, connection in connections_by_key.items():
            if key in replicas:
                connection.name = replicas[key]
                self.by_name[connection.name] = connection
            else:
                connection.hang_up("it was removed from the relay's list")
                self.dispatcher.disconnected(connection)

    def accept_newly_listed(self) -> None:
        """Accept the callers that were about to be rejected, and that the list now includes."""
        for connection in tuple(self._unauthenticated):
            if connection.identity in self.replicas:
                connection.accept_if_listed()

    def accepted(self, connection: ListenerConnection) -> None:
        """Register a new caller, evicting the oldest unauthenticated one if there are too many."""
        if len(self._unauthenticated) >= MAX_UNKNOWN_CALLERS:
            oldest = next(iter(self._unauthenticated))
            oldest.hang_up(f"more than {MAX_UNKNOWN_CALLERS} unauthenticated connections")
        self._unauthenticated[connection] = None
        if self.is_serving:
            connection.start_handshake()

    def authenticated(self, connection: ListenerConnection, inherited_pending: int) -> None:
        self._unauthenticated.pop(connection, None)
        self.by_name[connection.name] = connection
        self.monitor.replica_connected(connection.name)
        self.dispatcher.connected(connection, inherited_pending)

    def disconnected(self, connection: ListenerConnection) -> None:
        self._unauthenticated.pop(connection, None)
        self.dispatcher.disconnected(connection)


class ListenerConnection(asyncio.Protocol):
    """The asyncio protocol for one inbound connection, which may be `inherited` from the previous relay."""

    def __init__(self, listener: ReplicaListener, inherited: ConnectionState | None = None) -> None:
        self.name = ""
        """The replica's name, or empty until it has authenticated."""
        self.identity = b""
        """The caller's identity as a roster would have it, or empty until its handshake is complete."""
        self._inherited = inherited
        self._listener = listener
        self._secret_connection = SecretConnection(listener.identity_seed)
        self._reader = MessageReader(MAX_ANSWER_BYTES)
        self._transport: asyncio.Transport | None = None
        self._handshake_timer: asyncio.TimerHandle | None = None
        """The handshake timeout, set when the handshake starts. For an unlisted caller, it becomes the rejection."""
        self._report_second = 0
        self._report_count = 0
        """How many reports of the members have arrived during `_report_second`."""

    # ----------------------------------------------------------------------------------------------- called by the loop

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection. The handshake is deferred until the node sends requests."""
        # uvloop's transports do not subclass `asyncio.Transport`.
        stream = cast("asyncio.Transport", transport)
        self._transport = stream
        set_options(stream)
        stream.set_write_buffer_limits(high=UNREAD_BYTES)
        run_callback(self._listener.fatal, self._start)

    def data_received(self, data: bytes) -> None:
        """Handle received bytes. A `PeerError` closes this connection, and a bug terminates the process."""
        run_callback(self._listener.fatal, self._receive, data)

    def pause_writing(self) -> None:
        self.hang_up("it has stopped reading requests")

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 - the replica reconnects in any case
        self._cancel_handshake_timer()
        run_callback(self._listener.fatal, self._listener.disconnected, self)

    # ----------------------------------------------------------------------------------------- called by the dispatcher

    def start_handshake(self) -> None:
        if self._has_started_handshake or self._transport is None:
            return
        self._transport.write(self._secret_connection.start() + self._secret_connection.take_outgoing())
        reason = f"no handshake within {HANDSHAKE_SECONDS:.0f} s"
        self._handshake_timer = asyncio.get_running_loop().call_later(HANDSHAKE_SECONDS, self.hang_up, reason)

    def send(self, message: bytes) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(self._secret_connection.seal(delimit(message)))

    def hang_up(self, reason: str) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.abort()
            self._listener.monitor.hung_up(self.name or _host_of(self._transport), reason)

    # ---------------------------------------------------------------------------------------------- called by the relay

    def accept_if_listed(self, inherited_pending: int = 0) -> None:
        if self._transport is None or self._transport.is_closing() or self.identity not in self._listener.replicas:
            return
        self._cancel_handshake_timer()
        self.name = self._listener.replicas[self.identity]
        self._listener.authenticated(self, inherited_pending)

    def export(self, pending_responses: int) -> OpenConnection | None:
        """Describe this connection for a successor, or return None unless it is between two messages."""
        keys = self._secret_connection.export()
        if keys is None or not self._reader.is_empty:
            return None
        return export(self._transport, ConnectionState(SessionState(keys), pending_responses))

    def close_descriptor(self) -> None:
        """Close our descriptor, which leaves the connection open if a successor has one too."""
        if self._transport is not None:
            self._transport.abort()

    # -------------------------------------------------------------------------------------------------------- internals

    @property
    def _has_started_handshake(self) -> bool:
        return self._handshake_timer is not None  # The timer is kept even after it has been canceled.

    def _start(self) -> None:
        """Queue a new connection for its handshake, or resume an inherited one if the node is still there."""
        if self._inherited is None or (keys := self._inherited.session.keys) is None:
            self._listener.accepted(self)
        elif self._listener.is_serving:
            self._secret_connection.resume(keys)
            self._identify(keys.remote_public_key, self._inherited.owed)
        else:
            self.hang_up("the node has disconnected")

    def _receive(self, data: bytes) -> None:
        """Decrypt received bytes, advance the handshake, and pass a replica's responses to the dispatcher."""
        try:
            plaintext = self._secret_connection.receive(data)
            self._flush_handshake()
            remote_key = self._secret_connection.remote_public_key
            if not self.identity and remote_key is not None:  # The handshake has just completed.
                self._identify(remote_key)
            if not self.name:
                if plaintext:
                    self.hang_up("it is not listed, and sent an unsolicited message")
                return
            self._reader.feed(plaintext)
            while (message := self._reader.next_message()) is not None:
                if message[:2] == MEMBER_REPORT_TAG:
                    self._handle_report(message)
                else:
                    self._listener.dispatcher.handle_answer(self, message)
        except PeerError as error:
            self.hang_up(str(error))

    def _handle_report(self, message: bytes) -> None:
        """Pass on a report of the members. No request limits their number, so a flood raises `PeerError`."""
        second = int(time.monotonic())
        self._report_count = self._report_count + 1 if second == self._report_second else 1
        self._report_second = second
        if self._report_count > MAX_REPORTS_A_SECOND:
            raise PeerError("it sent too many reports of the members")
        self._listener.replica_list.record(self.identity, decode_member_report(message))

    def _flush_handshake(self) -> None:
        """Send any handshake bytes that are due, but none before `start_handshake`."""
        if not self._has_started_handshake or self._transport is None:
            return
        if outgoing := self._secret_connection.take_outgoing():
            self._transport.write(outgoing)

    def _identify(self, public_key: bytes, inherited_pending: int = 0) -> None:
        """Accept the caller that has proven to have this key, or reject it unless it is listed soon."""
        self.identity = identity_of(public_key)
        self.accept_if_listed(inherited_pending)
        if not self.name:
            self._cancel_handshake_timer()
            self._handshake_timer = asyncio.get_running_loop().call_later(UNLISTED_SECONDS, self._reject, public_key)

    def _reject(self, public_key: bytes) -> None:
        """Tell an unlisted caller why it is being disconnected."""
        if self._transport is None or self._transport.is_closing():
            return
        # Close gracefully for once. Our sockets normally close with a reset, which would discard the message if it had
        # to be retransmitted, or if a proxy had buffered it.
        self._transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
        self.send(NOT_LISTED_MESSAGE)
        self._transport.close()
        reason = f"its fingerprint is not in the relay's list: {public_key.hex()}"
        self._listener.monitor.hung_up(_host_of(self._transport), reason)

    def _cancel_handshake_timer(self) -> None:
        if self._handshake_timer is not None:
            self._handshake_timer.cancel()


def _host_of(transport: asyncio.Transport) -> str:
    return str(transport.get_extra_info("peername", ("?",))[0])
