"""Maintain a connection to one validator address, reconnecting whenever it ends.

The delay between dials never exceeds a second, because a starting node requests the public key once, waits 3 s and
exits if no signer has connected (see `createAndStartPrivValidatorSocketClient` in CometBFT's `node/setup.go`).
"""

import asyncio
import random
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from cmkms.common.reports import LinkReport, ListedNode, NodeSeen, NodeState
from cmkms.common.tcp import connect_unix, dial, given_to_loop
from cmkms.config.files import is_missing
from cmkms.config.model import Scheme, ValidatorAddress
from cmkms.core.votes.names import ChainId
from cmkms.monitoring.chain_status import ConnectionStatus
from cmkms.monitoring.events import ConnectionEvent, ConnectionPhase
from cmkms.monitoring.times import rfc3339
from cmkms.nodes.connection import Connector, Moment, NodeConnection
from cmkms.nodes.connection_errors import HUNG_UP, ConnectionProblem, ConnectionProblemKind, from_os_error
from cmkms.nodes.stale_socket import remove_if_stale, watch_for_exit
from cmkms.problems.network import RelayChanged, RelayRejects

REDIAL_SECONDS: Final = (0.1, 0.4)
"""The range of the random redial delay, so that replicas that lose a node do not all reconnect at once."""
SLOW_REDIAL_SECONDS: Final = (0.7, 1.0)
"""The same range for an address that is down, while more than `MANY_DOWN` are. Every failed dial costs CPU time."""
MANY_DOWN: Final = 16
DOWN_SECONDS: Final = 5.0
"""How long an address must fail to count as down. A relay that is being restarted or replaced is back sooner."""
REDIAL_TICK_SECONDS: Final = 0.05
"""Redials are aligned to multiples of this interval, so that one wake-up serves the links of many chains."""
DIAL_SECONDS: Final = 3.0
"""The connect timeout. A reachable node responds in one round trip, and the kernel resends a lost SYN after 1 s."""
_REJECTED_SECONDS: Final = 2.0
"""A connection that ends this soon without a request was rejected. One in a node's backlog stays open."""

_REPORTED_STATES: Final[Mapping[ConnectionPhase, NodeState]] = {
    ConnectionPhase.DIALING: NodeState.AWAY,
    ConnectionPhase.WRONG_CHAIN: NodeState.AWAY,
    ConnectionPhase.CONNECTED: NodeState.SERVED,
}


def redial_delay(now: float, fraction: float, bounds: tuple[float, float]) -> float:
    """Return a delay within `bounds` that ends on a multiple of `REDIAL_TICK_SECONDS`.

    `fraction`, in [0, 1), selects one of those multiples. Aligning the redials lets many links share one wake-up.
    """
    shortest, longest = bounds
    earliest = now + shortest
    rounding_up = -earliest % REDIAL_TICK_SECONDS
    until_first_tick = shortest + rounding_up
    extra_ticks = fraction * (longest - shortest) // REDIAL_TICK_SECONDS
    return min(until_first_tick + extra_ticks * REDIAL_TICK_SECONDS, longest)


def _is_usable(connection: NodeConnection) -> bool:
    """Return True if the connection has carried requests for our chain, or is a standby in the node's backlog.

    A node that rejects a connection does so quickly, so one that stays open without a response is a standby.
    """
    is_standby = connection.state == ConnectionPhase.WAITING and connection.since.age >= _REJECTED_SECONDS
    return not connection.complaint and (connection.requests > 0 or is_standby)


class NodeLink:
    """The reconnecting link to one node address."""

    def __init__(self, address: ValidatorAddress, caller: Connector, down: set[str]) -> None:
        """Create the link. `down` holds the addresses that are down, and is shared by all links of a process."""
        self.address = address
        self._name = str(address)
        self._down_addresses = down
        self.caller = caller
        self.connection: NodeConnection | None = None
        """The current connection. If one is set before `run`, the link starts with it instead of dialing."""
        self._problem: ConnectionProblem | None = None
        self._previous_connection: NodeConnection | None = None
        """The last connection that carried requests, or that outlasted a complaint as a standby.

        A node that cannot get its key exits, and the resulting "nothing is listening" error would hide the cause.
        """
        self._dialing_since = Moment.now()
        self._rejected_since: Moment | None = None
        """When the node began to reject or drop every connection, or None if the last one was usable."""
        self._past_request_count = 0
        self._last_remote_id = ""
        # Used only to add jitter to redials.
        self._random = random.Random()  # noqa: S311

    async def run(self) -> None:
        """Connect, report why the dial or the connection ended, and redial after a short delay, until canceled."""
        loop = asyncio.get_running_loop()
        try:
            while True:
                try:
                    problem = await self._connect_once()
                    had_connection = True
                except OSError as error:
                    problem = from_os_error(error)
                    had_connection = False
                self._problem = problem
                event = ConnectionEvent(
                    self.caller.chain_id, self._name, ConnectionPhase.DIALING, problem.kind.value, problem.detail
                )
                self.caller.observer.connection(event)
                seconds = redial_delay(loop.time(), self._random.random(), self._update_redial_bounds())
                if had_connection and self.address.scheme is Scheme.UNIX:
                    # The node may be exiting. Its socket file must be removed before it restarts, or it cannot listen.
                    await watch_for_exit(self.address.path, seconds)
                else:
                    await asyncio.sleep(seconds)
        finally:
            self._down_addresses.discard(self._name)
            if self.connection is not None:
                self.connection.hang_up()

    def _update_redial_bounds(self) -> tuple[float, float]:
        """Note whether this address counts as down, and return the range of the next redial delay."""
        if self._dialing_since.age >= DOWN_SECONDS:
            self._down_addresses.add(self._name)
        is_one_of_many_down = len(self._down_addresses) > MANY_DOWN and self._name in self._down_addresses
        return SLOW_REDIAL_SECONDS if is_one_of_many_down else REDIAL_SECONDS

    @property
    def is_served(self) -> bool:
        return self.connection is not None and self._state == ConnectionPhase.CONNECTED

    @property
    def remote_id(self) -> str:
        """The ID from the latest handshake, or empty if there has been none."""
        if self.connection and self.connection.remote_id:
            return self.connection.remote_id
        return self._last_remote_id

    @property
    def just_left(self) -> NodeConnection | None:
        """The last connection that carried requests, if cmkms hung up and no attempt has ended since."""
        return self._previous_connection if self._problem is HUNG_UP else None

    @property
    def last_problem(self) -> ConnectionProblem | None:
        """Why the last dial or connection ended, or None during the first one."""
        return self._problem

    @property
    def rejection(self) -> RelayRejects | None:
        """The relay's rejection of this replica, if any. It remains until a later connection proves usable."""
        if self._problem is None or self._problem.kind is not ConnectionProblemKind.NOT_LISTED:
            return None
        return None if self._has_usable_connection else RelayRejects(self.caller.relay_entry)

    @property
    def changed_relay(self) -> RelayChanged | None:
        """This replica's rejection of an unknown ID, if any.

        It remains until the old ID is forgotten or a connection is served. Waiting in a backlog proves nothing, because
        the backlog may be the stranger's.
        """
        cause = self._problem.cause if self._problem else None
        if not isinstance(cause, RelayChanged) or self.is_served or is_missing(Path(cause.file)):
            return None
        return cause

    @property
    def _has_usable_connection(self) -> bool:
        return self.connection is not None and _is_usable(self.connection) and self.changed_relay is None

    def is_served_at(self, address: ValidatorAddress) -> bool:
        """Return True if the open connection is the one that dialing `address` would give."""
        is_same_endpoint = address.endpoint == self.address.endpoint
        accepts_remote_id = address.node_id in {None, self.remote_id}  # An address without an ID accepts any.
        return self.is_served and is_same_endpoint and accepts_remote_id

    def rename(self, address: ValidatorAddress) -> None:
        """Switch to an address for which `is_served_at` holds, without reconnecting."""
        self.address = address
        self._name = str(address)
        if self.connection is not None:
            self.connection.use_address(address)

    def seen(self, chain_id: ChainId) -> NodeSeen:
        """The node's state, as reported to other replicas."""
        connection = self.connection
        since = self._dialing_since if connection is None else connection.since
        state = _REPORTED_STATES.get(self._state, NodeState.WAITING)
        # A node that rejects every connection is reported as away since the first rejection. Otherwise, each new
        # attempt would restart the age, and would look like a standby connection until it is rejected too.
        if self._rejected_since is not None and not self._has_usable_connection:
            state = NodeState.AWAY
            since = self._rejected_since
        return NodeSeen(chain_id, self._name, state, int(since.age))

    def listed(self, chain_id: ChainId) -> ListedNode:
        """The node's address, and its ID if that survives restarts, as reported to other replicas."""
        connection = self._latest_with_requests
        if connection is None or connection.node_id is None:
            return ListedNode(chain_id, self._name, node_id="")
        # Report the ID from the latest handshake even if that connection was then rejected, because it still shows
        # which node is at this address now.
        return ListedNode(chain_id, self._name, node_id=self.remote_id, previous_id=self._last_remote_id)

    @property
    def _latest_with_requests(self) -> NodeConnection | None:
        return self.connection if self.connection and self.connection.requests else self._previous_connection

    def measure(self, chain_id: ChainId) -> LinkReport | None:
        """Describe the latest connection that carried requests, if any has."""
        connection = self._latest_with_requests
        if connection is None:
            return None
        return LinkReport(chain_id, self._name, connection.round_trip, bool(connection.relay), connection.complaint)

    def status(self) -> ConnectionStatus:
        connection = self.connection
        # A relay holds an unlisted caller for a moment before each rejection, so an open connection proves nothing yet.
        if connection is None or self.rejection is not None:
            return self._dialing_status(rfc3339(self._dialing_since.unix))
        requests = self._past_request_count + connection.requests
        return ConnectionStatus(
            self._name,
            self._state,
            rfc3339(connection.since.unix),
            connection.complaint,
            connection.remote_id,
            requests,
            connection.relay,
            connection.relay_quorum,
        )

    def _dialing_status(self, since: str) -> ConnectionStatus:
        """Return the status while there is no connection, with the most informative reason that is known."""
        reason = self._problem.kind.value if self._problem else ""
        status = ConnectionStatus(
            self._name, ConnectionPhase.DIALING, since, requests=self._past_request_count, reason=reason
        )
        # A node that was refused its key exits, so that complaint is the cause of any dial error that follows it.
        previous = self._previous_connection
        if previous and previous.complaint:
            return replace(status, detail=previous.complaint, diagnosis=previous.complaint)
        if self._problem:
            return replace(status, detail=self._problem.detail, diagnosis=self._problem.diagnosis)
        return status

    @property
    def _state(self) -> ConnectionPhase:
        if self.connection is None:
            return ConnectionPhase.DIALING
        return ConnectionPhase.WRONG_CHAIN if self.connection.complaint else self.connection.state

    async def _connect_once(self) -> ConnectionProblem:
        """Dial unless there is a connection already, and return why it ended. Raises `OSError` if the dial fails."""
        connection = self.connection or await self._dial()
        self.connection = connection
        self._down_addresses.discard(self._name)
        # If this is canceled, `run` closes `self.connection`.
        problem = await connection.ended
        self._last_remote_id = self.remote_id
        self.connection = None
        self._record_ended(connection)
        return problem

    def _record_ended(self, connection: NodeConnection) -> None:
        """Keep what the status needs to know about a connection that has just ended."""
        self._past_request_count += connection.requests
        self._dialing_since = Moment.now()
        was_usable = _is_usable(connection)
        if was_usable:
            self._rejected_since = None
        elif self._rejected_since is None:
            self._rejected_since = self._dialing_since
        # A standby carries no requests, but it still replaces a connection whose complaint is now out of date.
        had_complaint = self._previous_connection is not None and bool(self._previous_connection.complaint)
        clears_complaint = had_complaint and was_usable
        if connection.requests or clears_complaint:
            self._previous_connection = connection

    async def _dial(self) -> NodeConnection:
        """Connect to the node.

        The socket is connected first, so that a failed dial creates no transport or protocol.
        """
        address = self.address
        loop = asyncio.get_running_loop()
        is_unix = address.scheme is Scheme.UNIX
        if is_unix:
            remove_if_stale(address.path)
            sock = await connect_unix(address.path)
        else:
            is_pinned = address.node_id is not None  # The handshake then verifies that we reached the right node.
            sock = await dial(address.host, address.port, DIAL_SECONDS, authenticates=is_pinned)
        open_transport = loop.create_unix_connection if is_unix else loop.create_connection
        with given_to_loop(sock):
            _, connection = await open_transport(partial(self.caller.connect, address), sock=sock)
        return connection
