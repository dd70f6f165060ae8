"""Manage the privval connections to one chain's nodes.

All of the validator's keys share these connections, so a key rotation does not interrupt them.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cmkms.common.reports import SignEvent
from cmkms.config.model import Scheme, ValidatorAddress
from cmkms.core.votes.names import ChainId
from cmkms.keys.identity import Identity
from cmkms.monitoring.events import ConnectionEvent
from cmkms.monitoring.logs import Log
from cmkms.monitoring.recent_requests import RecentRequests
from cmkms.monitoring.request_log import Journal
from cmkms.monitoring.unhandled import end_jobs
from cmkms.nodes.reconnect import NodeLink
from cmkms.nodes.relay.late_copies import REPORT_SECONDS, is_late_copy
from cmkms.nodes.signer_endpoint import ChainKeys, SigningContext
from cmkms.problems import Problem, all_of, text_of
from cmkms.problems.host import FormerNodesServed, NoiseIdentityMissing
from cmkms.replica.chain.chain import Chain
from cmkms.replica.daemon.fault_isolation import Faults
from cmkms.replica.daemon.shared_links import LinkUser, SharedLinks
from cmkms.replica.home.key_loading import noise_identity
from cmkms.replica.rotation.rotation import KeyRotation
from cmkms.signing.answers import RejectedBecause

REACHED_SECONDS: Final = 5
"""A node that holds a connection open this long without sending a request already has another signer."""


class NodeServices(Struct, frozen=True):
    """Services shared by the node connections of all chains."""

    identity: Identity
    journal: Journal
    recent: RecentRequests
    log: Log
    faults: Faults
    links: SharedLinks


class _RequestRecorder:
    """The `RequestObserver` implementation for one key."""

    def __init__(self, chain: Chain, services: NodeServices, is_relay: Callable[[str], bool]) -> None:
        self._chain = chain
        self._is_relay = is_relay
        self._journal = services.journal
        self._recent = services.recent
        self.raw_bytes = services.journal.raw_bytes
        self.refusals: Final = Counter[str]()

    def signed(self, event: SignEvent) -> None:
        if event.reason == "regression" and self._is_relay(event.who):
            # The node has its response already. Only the record waits, until the peers have reported their signatures.
            asyncio.get_running_loop().call_later(REPORT_SECONDS, self._record_unless_copy, event)
        else:
            self._record(event)

    def _record_unless_copy(self, event: SignEvent) -> None:
        if not is_late_copy(event, self._recent.requests(event.chain_id), time.time()):
            self._record(event)

    def _record(self, event: SignEvent) -> None:
        if event.result == "refused":
            self.refusals[event.label] += 1
            if event.reason == RejectedBecause.SEALED.value and (sentries := all_of(self._chain.rpc_problems)):
                event = replace(event, detail=f"{event.detail}. Failing sentry: {sentries}")
        elif event.result == "gone":
            event = replace(event, reason="outage", detail=text_of(self._chain.waiting_for))
        self._journal.signed(event)
        self._recent.signed(event)


class ChainNodes:
    """Maintains a chain's node connections, and acts as their `ConnectionObserver`."""

    def __init__(self, chain_id: ChainId, rotation: KeyRotation, services: NodeServices) -> None:
        self._chain_id = chain_id
        self._rotation = rotation
        self._services = services
        self._keys = ChainKeys(services.log)
        self.served: tuple[Chain, ...] = ()
        """The chain's keys, oldest first."""
        self._recorders: dict[Chain, _RequestRecorder] = {}
        self._job: asyncio.Task[None] | None = None
        self._former: tuple[NodeLink, ...] = ()
        self._is_serving = False
        self.links: tuple[NodeLink, ...] = ()
        self.why_no_noise: Problem | None = None
        """The reason, if any, why the `noise://` nodes are not being dialed."""
        self.roster_changed: Final = asyncio.Event()
        """Set when the membership changes, or when this replica finds a key missing or gets a Noise identity."""

    def use(self, served: Sequence[Chain]) -> None:
        """Replace the keys being served. `served` must be ordered oldest first."""
        self.served = tuple(served)
        self._recorders = {
            key: self._recorders.get(key) or _RequestRecorder(key, self._services, self._is_relay) for key in served
        }
        self._keys.use([self._signing_context(key) for key in served], served[0].config.rpc if served else ())

    def _is_relay(self, address: str) -> bool:
        return any(status.relay and status.address == address for status in (link.status() for link in self.links))

    def _signing_context(self, chain: Chain) -> SigningContext:
        standing = partial(self._rotation.retirement.standing, chain)
        return SigningContext(
            self._recorders[chain], chain.key, chain.signer, chain.transport.raw_bytes, chain.observe_relay, standing
        )

    def refusals(self, chain: Chain) -> dict[str, int]:
        """Return the number of requests that a key has refused, by reason."""
        return dict(sorted(self._recorders[chain].refusals.items()))

    def connect(self) -> None:
        """Start maintaining a connection to each node. Does nothing if already started."""
        self._job = self._job or self._services.faults.start(self._chain_id, self._keep)

    def disconnect(self) -> list[asyncio.Task[None]]:
        """Detach and return the job that maintains the connections, for the caller to pass to `end_jobs`."""
        job, self._job = self._job, None
        return [] if job is None else [job]

    @property
    def _is_left_out(self) -> bool:
        """Whether the cluster signs without this replica, which may soon lose its peers and stall the nodes."""
        return self._chain_id in self._rotation.ineligible or all(chain.is_left_out for chain in self.served)

    @property
    def _may_dial(self) -> bool:
        return not self._is_left_out and self._chain_id not in self._rotation.unconfirmed

    async def _keep(self) -> None:
        """Maintain a connection to each node, except while this replica could only mislead or stall them."""
        while True:
            left_out, may_dial, noise = state = self._dial_state()
            if may_dial:
                self._dial(noise)
            elif left_out:
                self._services.log.warning("this replica is not a member, so it serves no node", chain=self._chain_id)
            try:
                while self._dial_state() == state:
                    await self.roster_changed.wait()
                    self.roster_changed.clear()
            finally:
                self.why_no_noise = None
                await end_jobs(self._leave(self.links))
            self._check_serving()

    def _dial_state(self) -> tuple[bool, bool, Identity | None]:
        return self._is_left_out, self._may_dial, self._noise_identity()

    def _leave(self, links: Sequence[NodeLink]) -> list[asyncio.Task[None]]:
        """Stop using these links, which include all former ones. Return the jobs that are no longer needed."""
        self.links, self._former = tuple(link for link in self.links if link not in links), ()
        return [job for link in links for job in self._services.links.leave(link, self._chain_id)]

    def _noise_identity(self) -> Identity | None:
        first = self.served[0]
        addresses = (*first.config.validator_addrs, *first.loaded.former_nodes)
        return noise_identity(replace(first.config, validator_addrs=addresses), first.files.home, first.key)

    def _dial(self, noise: Identity | None) -> None:
        def dialable(addresses: Sequence[ValidatorAddress]) -> list[ValidatorAddress]:
            return [address for address in addresses if noise is not None or address.scheme is not Scheme.NOISE]

        first = self.served[0]
        listed, former = dialable(first.config.validator_addrs), dialable(first.loaded.former_nodes)
        if noise is None and first.config.has_noise_node:
            self.why_no_noise = NoiseIdentityMissing(self._chain_id, first.files.home.noise_key_file(first.key_id))
            self._services.log.warning(str(self.why_no_noise))
        user = LinkUser(self._chain_id, self._keys, self, noise)
        self.links = tuple(self._services.links.join(address, user) for address in dict.fromkeys((*listed, *former)))
        self._former = self.links[len(listed) :]
        self._is_serving |= any(link.is_served for link in self.links)

    def connection(self, event: ConnectionEvent) -> None:
        """Implement `ConnectionObserver.connection`."""
        self._services.journal.connection(event)
        self._check_serving()

    def _check_serving(self) -> None:
        """Interrupt the guards if this replica has just lost its last node."""
        was_serving, self._is_serving = self._is_serving, any(link.is_served for link in self.links)
        if was_serving and not self._is_serving:
            for served in self.served:
                served.node_disconnected()

    @property
    def why_former(self) -> Problem | None:
        """The warning, if any, that we still serve nodes that were removed from the configuration."""
        if not self.served or not (former := self.served[0].loaded.former_nodes):
            return None
        listed = self.served[0].config.validator_addrs
        return FormerNodesServed(self._chain_id, tuple(map(str, listed)), tuple(map(str, former)))

    @property
    def problems(self) -> list[str]:
        """The current errors on the node connections."""
        links = (link.status() for link in self.links)
        return [
            f"{link.address}: {link.detail}" for link in links if link.state in {"dialling", "refused"} and link.detail
        ]

    @property
    def rpc_problems(self) -> list[Problem]:
        """The problems with the `rpc` endpoints, which all keys share."""
        return list(dict.fromkeys(problem for served in self.served for problem in served.rpc_problems))

    def leave_former(self) -> None:
        """Disconnect from removed nodes once a configured node is reachable.

        A connection that is merely waiting counts as reachable, because a node serves only one signer at a time.
        """
        own = [link.seen(self._chain_id) for link in self.links if link not in self._former]
        if self._former and any(
            node.state == "served" or (node.state == "waits" and node.seconds >= REACHED_SECONDS) for node in own
        ):
            for job in self._leave(self._former):
                job.cancel()
            for served in self.served:
                served.loaded = replace(served.loaded, former_nodes=())
