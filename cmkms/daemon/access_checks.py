"""Check this replica's access to a chain's nodes and blocks, for as long as a command keeps asking about it.

The checks go by the configuration, because a new replica has no key to open until it has received its share. Each
answer is what is known at that moment, and starts any check that is missing, so a later answer is more complete.
"""

import asyncio
import time
from collections.abc import Collection
from functools import partial
from typing import Final

from msgspec.structs import replace

from cmkms.common.access import ChainAccess, NodeAccess
from cmkms.config.model import Scheme, ValidatorAddress
from cmkms.core.errors import UnavailableError
from cmkms.core.votes.names import ChainId, KeyId, signs_for
from cmkms.daemon.chain_nodes import NodeServices
from cmkms.daemon.live_config import LiveConfig
from cmkms.monitoring.events import ConnectionEvent
from cmkms.monitoring.unhandled import end_jobs
from cmkms.nodes.access import Probe, access_over
from cmkms.nodes.link import NodeLink
from cmkms.nodes.rpc.background import run_detached
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.node_rpc import NodeRpc

_IDLE_SECONDS: Final = 5.0
"""How long a check continues after the last question."""
_POLL_SECONDS: Final = 0.05
"""Shorter than any redial delay, so that a probe ends before it can displace this replica's real link at a relay."""
_RPC_SECONDS: Final = 1.0
"""The pause between two queries to an endpoint."""
_SUBJECT: Final = "checking the access to a chain"


class AccessChecks:
    """The checks that are running, each for one node's address or one `rpc` endpoint."""

    def __init__(self, live: LiveConfig, services: NodeServices) -> None:
        self._live = live
        self._services = services
        self._asked_at: dict[ValidatorAddress | str, float] = {}
        self._jobs: dict[ValidatorAddress | str, asyncio.Task[None]] = {}
        self._probes: dict[ValidatorAddress, NodeLink] = {}
        self._networks: dict[str, str | RpcError] = {}
        """The chain ID that each endpoint reports, or why it reports none."""

    def access(self, chain_id: ChainId, voted_height: int, *, may_probe: bool) -> ChainAccess:
        """Implement `NodeView.access`."""
        config = self._live.current
        chain = next((key for key in config.chains if key.chain_id == chain_id), None)
        if chain is None:
            return ChainAccess(chain_id)
        chain_ids = {chain_id, *(*config.chains_at(address) for address in chain.validator_addrs)}
        nodes: list[NodeAccess] = []
        for address in chain.validator_addrs:
            link = self._services.links.find(address)
            if link is None and may_probe:
                link = self._probe(chain_id, address)
            if link is not None:
                known_relay = self._services.links.known_relays.id_at(address) or ""
                nodes.append(replace(access_over(link, chain_ids, voted_height, known_relay), address=str(address)))
        rpc_problems = []
        for url in chain.rpc:
            try:
                self._require_blocks(url, chain_ids)
            except UnavailableError as error:
                rpc_problems.append(str(error))
        if chain.sign_without_proof or len(rpc_problems) < len(chain.rpc):
            return ChainAccess(chain_id, tuple(nodes), has_own_proof=True)
        return ChainAccess(chain_id, tuple(nodes), rpc_problem="; ".join(rpc_problems))

    async def stop(self) -> None:
        await end_jobs([*self._jobs.values()])

    def connection(self, event: ConnectionEvent) -> None:
        """Implement `ConnectionObserver`. A probe's events are not logged, because the command shows the result."""

    def _must_start(self, target: ValidatorAddress | str) -> bool:
        """Note a question about `target`, and return True if no check is running for it."""
        self._asked_at[target] = time.monotonic()
        return target not in self._jobs or self._jobs[target].done()

    def _is_wanted(self, target: ValidatorAddress | str) -> bool:
        return time.monotonic() - self._asked_at[target] < _IDLE_SECONDS

    # ------------------------------------------------------------------------------------------------------------ nodes

    def _probe(self, chain_id: ChainId, address: ValidatorAddress) -> NodeLink:
        if self._must_start(address):
            faults = self._services.faults
            probe = Probe(chain_id, self, self._services.identity.seed, None, faults.reporter(_SUBJECT))
            # A new replica may lack the Noise identity. It needs none to wait in the node's backlog.
            dialed = replace(address, scheme=Scheme.TCP, node_id=None) if address.scheme is Scheme.NOISE else address
            self._probes[address] = NodeLink(dialed, probe, down=set())
            self._jobs[address] = faults.start(_SUBJECT, partial(self._keep_probing, address))
        return self._probes[address]

    async def _keep_probing(self, address: ValidatorAddress) -> None:
        """Keep one connection open, since every closed one that is left in a node's backlog delays its failover."""
        async with asyncio.TaskGroup() as tasks:
            dialing = tasks.create_task(self._probes[address].run())
            while self._is_wanted(address) and self._services.links.find(address) is None:  # noqa: ASYNC110 - no event
                await asyncio.sleep(_POLL_SECONDS)
            dialing.cancel()

    # -------------------------------------------------------------------------------------------------------- endpoints

    def _require_blocks(self, url: str, chain_ids: Collection[ChainId]) -> None:
        """Raise UnavailableError unless an endpoint is known to follow one of these chains."""
        if self._must_start(url):
            self._networks.pop(url, None)
            self._jobs[url] = self._services.faults.start(_SUBJECT, partial(self._keep_querying, url))
        network = self._networks.get(url)
        if network is None:
            raise UnavailableError("an endpoint has not responded yet")
        if isinstance(network, RpcError):
            raise UnavailableError(network)
        if not any(signs_for(KeyId(chain_id), network) for chain_id in chain_ids):
            raise UnavailableError("an endpoint follows another chain")

    async def _keep_querying(self, url: str) -> None:
        rpc = NodeRpc(url)
        while self._is_wanted(url):
            try:
                self._networks[url] = (await run_detached(rpc.status)).node_info.network
            except RpcError as error:
                self._networks[url] = error
            await asyncio.sleep(_RPC_SECONDS)
