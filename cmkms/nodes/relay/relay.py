"""Wire up the relay from its parts: the node connection, the replica listener and the dispatcher."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from cmkms.common.tcp import listen, loopback_problem
from cmkms.config.model import ValidatorAddress
from cmkms.core.votes.names import ChainId, KeyId
from cmkms.keys.identity import Identity
from cmkms.keys.types import address_of
from cmkms.monitoring.events import ConnectionEvent
from cmkms.monitoring.logs import Log
from cmkms.monitoring.retry import retry
from cmkms.nodes.connection import Connector, NodeConnection
from cmkms.nodes.reconnect import NodeLink
from cmkms.nodes.relay.answers import ValidatorKey
from cmkms.nodes.relay.config import RelayConfig
from cmkms.nodes.relay.dispatch import Dispatcher
from cmkms.nodes.relay.listener import ReplicaListener
from cmkms.nodes.relay.reporting import RelayMonitor
from cmkms.nodes.rpc.background import run_detached
from cmkms.nodes.rpc.client import NodeRpc
from cmkms.nodes.rpc_observer import RpcObserver, pack
from cmkms.privval.messages import Request

PING_SECONDS: Final = 1.0
RETRY_SECONDS: Final = 1.0
"""How often to retry listening. The address may be released by another process or become available later."""
TAKEOVER_SECONDS: Final = 3.0
"""How long to retry quickly and without logging, because a relay that is handing over may still have the address."""
TAKEOVER_RETRY_SECONDS: Final = 0.02
OBSERVE_SECONDS: Final = 30.0
"""How often to send the chain state to the replicas while no vote needs it."""


class Relay:
    """A relay between one node and the replicas that sign for it."""

    def __init__(
        self, config: RelayConfig, identity: Identity, log: Log, fatal: Callable[[BaseException], None]
    ) -> None:
        loop = asyncio.get_running_loop()
        self._listen_at = config.listen
        self._log = log
        self._changed = asyncio.Event()
        """Set whenever the node connection changes state."""
        self._chain_state_wanted = asyncio.Event()
        self.monitor: Final = RelayMonitor(
            log, str(config.node), config.replicas.values(), lambda: self._dispatcher.order
        )
        self._dispatcher = Dispatcher(
            ValidatorKey.of(config.pub_key),
            len(config.replicas),
            time.monotonic,
            loop.call_later,
            self.monitor,
            self._chain_state_wanted.set,
        )
        self._listener = ReplicaListener(identity.seed, config.replicas, self._dispatcher, self.monitor, fatal)
        self._node_rpc = NodeRpc(config.node_rpc, patience=0) if config.node_rpc else None
        self._link = NodeLink(
            config.node, RelayCaller(ChainId(""), self, identity.seed, identity, fatal, self._dispatcher), set()
        )

    async def run(self) -> None:
        """Serve the node until canceled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                for job in (self._link.run, self._keep_listening, self._keep_pinging, self._keep_observing_chain):
                    tasks.create_task(job())
        finally:
            self._listener.disconnect_all("the relay is shutting down")
            self._listener.close()

    def connection(self, event: ConnectionEvent) -> None:
        self.monitor.connection(event)
        if event.state == "connected":
            self._listener.start_handshakes()
        else:
            # The node may use another signer from now on, so the guards must know at once.
            self._listener.disconnect_all("the node has disconnected")
        self._changed.set()

    async def _keep_listening(self) -> None:
        """Listen for replicas for as long as the node is listening."""
        while True:
            self._changed.clear()
            has_node = self.monitor.node_state != "dialling"
            if self._listener.is_open and not has_node:
                self._listener.close()
            elif has_node and not self._listener.is_open:
                sock = await self._listen()
                problem = loopback_problem(self._listen_at, sock)
                self.monitor.trouble = "" if problem is None else f"listen {problem}"
                await self._listener.open(sock)
            await self._changed.wait()

    async def _listen(self) -> socket.socket:
        def failed(why: str, times: int) -> None:
            self.monitor.trouble = f"listen {why}"
            if times:
                what = "cannot listen for replicas; retrying"
                self._log.error(what, reason=self.monitor.trouble, times=times)

        attempt = partial(listen, self._listen_at)
        with suppress(TimeoutError):
            async with asyncio.timeout(TAKEOVER_SECONDS):
                return await retry(attempt, lambda why, _: failed(why, 0), TAKEOVER_RETRY_SECONDS)
        return await retry(attempt, failed, RETRY_SECONDS)

    async def _keep_observing_chain(self) -> None:
        """Send the chain state to the replicas periodically, and whenever a vote needs it."""
        observers: dict[str, RpcObserver] = {}
        while self._node_rpc is not None:
            # The state includes whether the chain can advance without the key, so it must follow a rotation.
            if (address := address_of(self._dispatcher.key.pub_key)) not in observers:
                observers = {address: RpcObserver(self._node_rpc, KeyId(""), address)}
            if observed := await run_detached(observers[address].show_own_node):
                self._dispatcher.announce(pack(observed))
            with suppress(TimeoutError):
                async with asyncio.timeout(OBSERVE_SECONDS):
                    await self._chain_state_wanted.wait()
            self._chain_state_wanted.clear()

    async def _keep_pinging(self) -> None:
        while True:
            await asyncio.sleep(PING_SECONDS)
            if self._listener.is_serving:
                self._dispatcher.ping()


class RelayCaller(Connector, frozen=True):
    """Creates the relay's connections to the node."""

    dispatcher: Dispatcher

    def connect(self, address: ValidatorAddress) -> NodeConnection:
        return RelayedConnection(address, self)


class RelayedConnection(NodeConnection):
    """A node connection whose requests are forwarded to the replicas."""

    def __init__(self, address: ValidatorAddress, caller: RelayCaller) -> None:
        super().__init__(address, caller)
        self._dispatcher = caller.dispatcher

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self._dispatcher.withdraw()

    def _serve(self, request: Request) -> None:
        self._pending = request
        self._dispatcher.ask(request, self._answered)

    def _answered(self, answer: bytes) -> None:
        self._answer_pending(answer)
        self._handle_queued()

    def _drop_pending(self) -> None:
        self._pending = None
