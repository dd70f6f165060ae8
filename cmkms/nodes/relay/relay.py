"""Wire up the relay from its parts: the node connection, the replica listener and the dispatcher."""

import asyncio
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from cmkms.common.tcp import given_to_loop, listen, loopback_problem
from cmkms.config.model import ValidatorAddress
from cmkms.core.votes.names import ChainId, KeyId
from cmkms.keys.identity import Identity
from cmkms.keys.types import address_of
from cmkms.monitoring.events import ConnectionEvent, ConnectionPhase
from cmkms.monitoring.logs import Log
from cmkms.monitoring.retry import retry, wait_until
from cmkms.nodes.connection import Connector, NodeConnection
from cmkms.nodes.link import NodeLink
from cmkms.nodes.relay.answers import ValidatorKey
from cmkms.nodes.relay.config import RelayConfig
from cmkms.nodes.relay.dispatcher import MAX_RESPONSE_SECONDS, Dispatcher
from cmkms.nodes.relay.handover import ConnectionState, Handover, OpenConnection, export
from cmkms.nodes.relay.list_keeper import ListKeeper
from cmkms.nodes.relay.listener import ListenerConnection, ReplicaListener
from cmkms.nodes.relay.monitor import RelayMonitor
from cmkms.nodes.response_limit import response_limit
from cmkms.nodes.rpc.background import run_detached
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc_observer import RpcObserver, pack
from cmkms.privval.messages import Request

PING_SECONDS: Final = 1.0
RETRY_SECONDS: Final = 1.0
"""How often to retry listening, or querying the node. Either address may become available later."""
TAKEOVER_SECONDS: Final = 3.0
"""How long to retry quickly and without logging, because a relay that is handing over may still have the address."""
TAKEOVER_RETRY_SECONDS: Final = 0.02
FLUSH_SECONDS: Final = 0.1
"""How long a handover keeps the node waiting for a replica's connection that is partway through a message."""
_POLL_SECONDS: Final = 0.001
OBSERVE_SECONDS: Final = 30.0
"""How often to send the chain state to the replicas while no vote needs it."""


class Relay:
    """A relay between one node and the replicas that sign for it."""

    def __init__(
        self,
        config: RelayConfig,
        identity: Identity,
        handover: Handover,
        log: Log,
        fatal: Callable[[BaseException], None],
    ) -> None:
        loop = asyncio.get_running_loop()
        self._listen_at = config.listen
        self._log = log
        self._node_state_changed = asyncio.Event()
        """Set whenever the node connection changes state."""
        self._chain_state_wanted = asyncio.Event()
        self.replica_list: Final = ListKeeper(config, log, self._use_list)
        replicas = self.replica_list.names
        self.monitor: Final = RelayMonitor(log, str(config.node), replicas, lambda: self._dispatcher.order)
        self._dispatcher = Dispatcher(
            ValidatorKey.of(config.pub_key),
            replicas,
            time.monotonic,
            loop.call_later,
            self.monitor,
            self._chain_state_wanted.set,
        )
        self._dispatcher.response_limit = response_limit(config.node.scheme, versions=())
        self._listener = ReplicaListener(identity.seed, self.replica_list, self._dispatcher, self.monitor, fatal)
        self._node_rpc = NodeRpc(config.node_rpc, patience=0) if config.node_rpc else None
        # The chain ID only labels events, and a relay does not know it.
        self._connector = RelayCaller(ChainId(""), self, identity.seed, identity, fatal, self._dispatcher)
        self._link = NodeLink(config.node, self._connector, down=set())
        self._handover = handover

    async def run(self) -> None:
        """Serve the node until canceled, starting once any relay with the same settings has stopped."""
        try:
            await self._take_over()
            async with asyncio.TaskGroup() as tasks:
                for job in (self._link.run, self._keep_listening, self._keep_pinging, self._keep_observing_chain):
                    tasks.create_task(job())
                tasks.create_task(self.replica_list.keep_storing())
        finally:
            self._listener.disconnect_all("the relay is shutting down")
            self._listener.close()
            self._handover.close()

    def _use_list(self) -> None:
        """Accept exactly the listed replicas from now on."""
        replicas = self.replica_list.names
        self._dispatcher.list_digest = self.replica_list.durable_digest
        self.monitor.use_replicas(replicas)
        self._listener.use_replicas(replicas)
        self._dispatcher.use_replicas(replicas)
        self._listener.accept_newly_listed()

    async def _take_over(self) -> None:
        """Wait for any running relay to stop, and resume the connections that it hands over."""
        if self._handover.is_waiting:
            self._log.info("waiting to take over from the relay that is running")
        inherited = await self._handover.inherit()
        if not inherited:
            self.replica_list.resume(None)
            return
        node, *replicas = inherited
        self.replica_list.resume(node.state.replica_list)
        self._link.connection = await _adopt(node, partial(RelayedConnection, self._link.address, self._connector))
        for replica in replicas:
            await _adopt(replica, partial(ListenerConnection, self._listener))

    async def hand_over(self) -> None:
        """Leave the connections to a relay that is waiting, if there is one. `run` must be canceled next."""
        successor = self._handover.next_successor()
        if successor is None:
            return
        node = self._link.connection
        if isinstance(node, RelayedConnection) and await node.drain():
            # A replica that is partway through a message cannot be exported. Wait briefly until all of them can be,
            # which makes the export one longer than the list of replicas, since it includes the node.
            await wait_until(lambda: len(self._export()) > len(self._dispatcher.order), FLUSH_SECONDS, _POLL_SECONDS)
        connections = self._export()
        if self._handover.hand_over(successor, connections):
            self._log.info("handed over to another relay", connections=len(connections))
        else:
            self._log.warning("the other relay did not take over, so the node and the replicas must reconnect")
        # Close our own descriptors. A successor that took over has its own, which keep the connections open.
        for replica in self._listener.by_name.values():
            replica.close_descriptor()
        if self._link.connection is not None:
            self._link.connection.hang_up()

    def _export(self) -> list[OpenConnection]:
        """Return the connections that are between two messages. Without the node's, the replicas must reconnect."""
        node = self._link.connection
        exported_node = node.export() if isinstance(node, RelayedConnection) else None
        if exported_node is None:
            return []
        exported_node = exported_node._replace(state=replace(exported_node.state, replica_list=self.replica_list.state))
        pending_responses = self._dispatcher.pending_responses
        replicas = [self._listener.by_name[name].export(count) for name, count in pending_responses.items()]
        return [exported_node, *filter(None, replicas)]  # A replica that is partway through a message is left out.

    def connection(self, event: ConnectionEvent) -> None:
        self.monitor.connection(event)
        if event.state == ConnectionPhase.CONNECTED:
            self._listener.start_handshakes()
        else:
            # The node may use another signer from now on, so the guards must know at once.
            self._listener.disconnect_all("the node has disconnected")
        self._node_state_changed.set()

    async def _keep_listening(self) -> None:
        """Listen for replicas for as long as the node is listening."""
        while True:
            await self._wait_for_node(is_listening=True)
            sock = await self._listen()
            problem = loopback_problem(self._listen_at, sock)
            self.monitor.trouble = "" if problem is None else f"listen {problem}"
            await self._listener.open(sock)
            await self._wait_for_node(is_listening=False)
            self._listener.close()

    async def _wait_for_node(self, *, is_listening: bool) -> None:
        """Wait until the node is listening, or until it is not. It counts as listening once a dial has succeeded."""
        while True:
            has_reached_node = self.monitor.node_state != ConnectionPhase.DIALING
            if has_reached_node == is_listening:
                return
            self._node_state_changed.clear()
            await self._node_state_changed.wait()

    async def _listen(self) -> socket.socket:
        """Open the listening socket for the replicas, retrying until that succeeds."""

        def report_failure(reason: str, times: int) -> None:
            self.monitor.trouble = f"listen {reason}"
            if times:  # It is 0 for a failure that should not be logged.
                message = "cannot listen for replicas; retrying"
                self._log.error(message, reason=self.monitor.trouble, times=times)

        attempt = partial(listen, self._listen_at)
        # Retry quietly at first, because a relay that is handing over may still have the address.
        with suppress(TimeoutError):
            async with asyncio.timeout(TAKEOVER_SECONDS):
                return await retry(attempt, lambda reason, _: report_failure(reason, times=0), TAKEOVER_RETRY_SECONDS)
        return await retry(attempt, report_failure, RETRY_SECONDS)

    async def _keep_observing_chain(self) -> None:
        """Send the chain state to the replicas periodically, and whenever a vote needs it."""
        observers: dict[str, RpcObserver] = {}  # Only the current key's observer is kept.
        while self._node_rpc is not None:
            # The state says whether the chain can advance without the key, so a rotated key needs a new observer.
            if (address := address_of(self._dispatcher.key.pub_key)) not in observers:
                observers = {address: RpcObserver(self._node_rpc, KeyId(""), address)}
            observer = observers[address]
            if observed := await run_detached(observer.show_own_node):
                self._dispatcher.announce(pack(observed))
            if versions := observer.backends.versions:
                self._dispatcher.response_limit = response_limit(self._link.address.scheme, versions)
            with suppress(TimeoutError):
                # A node that is starting opens its RPC port only after it has connected to us.
                async with asyncio.timeout(OBSERVE_SECONDS if observed else RETRY_SECONDS):
                    await self._chain_state_wanted.wait()
            self._chain_state_wanted.clear()

    async def _keep_pinging(self) -> None:
        while True:
            await asyncio.sleep(PING_SECONDS)
            if self._listener.is_serving:
                self._dispatcher.ping()


async def _adopt[Protocol: asyncio.Protocol](
    connection: OpenConnection, resume: Callable[[ConnectionState], Protocol]
) -> Protocol:
    """Attach an inherited socket to the event loop, with the protocol that `resume` creates from its state."""
    loop = asyncio.get_running_loop()
    sock = socket.socket(fileno=connection.descriptor)
    sock.settimeout(0)
    with given_to_loop(sock):
        _, protocol = await loop.connect_accepted_socket(partial(resume, connection.state), sock)
    return protocol


class RelayCaller(Connector, frozen=True):
    """Creates the relay's connections to the node."""

    dispatcher: Dispatcher

    def connect(self, address: ValidatorAddress) -> NodeConnection:
        return RelayedConnection(address, self)


class RelayedConnection(NodeConnection):
    """A node connection whose requests are forwarded to the replicas. It may be `inherited` from another relay."""

    def __init__(
        self, address: ValidatorAddress, caller: RelayCaller, inherited: ConnectionState | None = None
    ) -> None:
        super().__init__(address, caller)
        self._dispatcher = caller.dispatcher
        self._inherited = inherited
        self._is_draining = False

    async def drain(self) -> bool:
        """Finish any pending request, and stop reading so that the next one is left for a successor.

        Until the pending request is answered, reading continues, so that a lost node is noticed at once. Return False
        if the node is not connected, or does not become idle in time.
        """
        if self.state == ConnectionPhase.CONNECTED:
            self._is_draining = True
            await wait_until(lambda: self.ended.done() or self._pause_if_idle(), MAX_RESPONSE_SECONDS, _POLL_SECONDS)
        return self._pause_if_idle()

    def _pause_if_idle(self) -> bool:
        """Stop reading and return True if the node is between two requests."""
        if self._transport is None or self.export() is None:
            return False
        self._transport.pause_reading()
        return True

    def export(self) -> OpenConnection | None:
        """Describe this connection for a successor, or return None unless the node is between two requests."""
        if (
            self.state != ConnectionPhase.CONNECTED
            or self._pending is not None
            or (session := self._session.export()) is None
        ):
            return None
        return export(self._transport, ConnectionState(session, node=self._dispatcher.export()))

    def _start(self) -> None:
        if self._inherited is None:
            super()._start()
        else:
            self._session.resume(self._inherited.session)
            self._dispatcher.resume(self._inherited.node)
            self._set_connected()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self._dispatcher.withdraw()

    def _serve(self, request: Request) -> None:
        self._pending = request
        self._dispatcher.ask(request, self._send_answer)

    def _send_answer(self, answer: bytes) -> None:
        self._answer_pending(answer)
        self._handle_queued()
        if self._is_draining:
            self._pause_if_idle()  # The next request may arrive before `drain` looks again.

    def _drop_pending(self) -> None:
        self._pending = None
