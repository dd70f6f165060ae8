"""Manage the privval connections to one chain's nodes.

All of the validator's keys share these connections, so a key rotation does not interrupt them. Nor does a reload,
unless it changes a connection's own address or identity.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import product
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cmkms.common.reports import NodeState, RejectedBecause, SignEvent, SignResult
from cmkms.config.model import Scheme, ValidatorAddress
from cmkms.core.votes.names import ChainId
from cmkms.daemon.faults import Faults
from cmkms.daemon.shared_links import LinkUser, SharedLinks
from cmkms.keys.identity import Identity
from cmkms.monitoring.events import ConnectionEvent, ConnectionPhase
from cmkms.monitoring.logs import Log
from cmkms.monitoring.recent_activity import RecentActivity
from cmkms.monitoring.request_log import RequestLog
from cmkms.monitoring.timeline import STALL_SECONDS
from cmkms.nodes.link import NodeLink
from cmkms.nodes.relay.late_copies import REPORT_SECONDS, is_late_copy
from cmkms.nodes.replacement import NodeReplacement, can_replace
from cmkms.nodes.signer_endpoint import ChainKeys, SignerEndpoint, SigningContext
from cmkms.problems import Problem, all_of, text_of
from cmkms.problems.host import FormerNodesServed, NewNodeNotVoting, NodeLeftToOldSigner, NoiseIdentityMissing
from cmkms.replica.home.key_loading import noise_identity
from cmkms.replica.key.deferral import RECHECK_SECONDS, must_defer
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.key.queries import is_left_out, rpc_problems, waiting_for
from cmkms.replica.rotation.rotation import KeyRotation

REACHED_SECONDS: Final = 5
"""A node that holds a connection open this long without sending a request already has another signer."""
_FAREWELL_SECONDS: Final = 2.0
"""How long a removed replica stays with a relay, which may need its report for a majority. Hanging up could lose it."""


class NodeServices(Struct, frozen=True):
    """Services shared by the node connections of all chains."""

    identity: Identity
    request_log: RequestLog
    recent: RecentActivity
    log: Log
    faults: Faults
    links: SharedLinks


class _RequestRecorder:
    """The `RequestObserver` implementation for one key."""

    def __init__(self, key: OpenKey, services: NodeServices, is_relay: Callable[[str], bool]) -> None:
        self._key = key
        self._is_relay = is_relay
        self._request_log = services.request_log
        self._recent = services.recent
        self.raw_bytes = services.request_log.raw_bytes
        self.held_seconds = services.recent.held_seconds
        self.refusals: Final = Counter[str]()

    def signed(self, event: SignEvent) -> None:
        if event.is_signed and event.seconds < STALL_SECONDS:
            self._recent.backlog.add(partial(self._record_prompt_signature, event, self._recent.clock()))
        elif event.reason == RejectedBecause.REGRESSION and self._is_relay(event.who):
            # A relay sends each request to several replicas, so this may be a late copy of one that a peer has signed.
            # The node has its response already. We only put off recording it until the peers have reported.
            asyncio.get_running_loop().call_later(REPORT_SECONDS, self._record_unless_copy, event)
        else:
            self._record(event)

    def _record_prompt_signature(self, event: SignEvent, signed_at: float) -> None:
        self._request_log.signed(event)
        self._recent.record_request(event, age=self._recent.clock() - signed_at)

    def _record_unless_copy(self, event: SignEvent) -> None:
        """Record a refused request, unless it was only a relay's late copy of one that has been signed."""
        if not is_late_copy(event, self._recent.requests.of(event.chain_id), self._recent.clock()):
            self._record(event)

    def _record(self, event: SignEvent) -> None:
        """Log and count a request. If it was not signed, add whatever this replica knows about the cause."""
        self._recent.backlog.flush()  # Keep the requests in order.
        if event.result == SignResult.REFUSED:
            self.refusals[event.label] += 1
            is_blocked = event.reason == RejectedBecause.BLOCKED
            sentry_problem = all_of(rpc_problems(self._key)) if is_blocked else None
            if sentry_problem:
                event = replace(event, detail=f"{event.detail}. Failing sentry: {sentry_problem}")
        elif event.result == SignResult.ABANDONED:  # The node disconnected while its request was being held.
            event = replace(event, reason=RejectedBecause.OUTAGE, detail=text_of(waiting_for(self._key)))
        was_held = event.seconds >= STALL_SECONDS and self._recent.was_held_on_purpose(event)
        self._request_log.signed(event, was_held=was_held)
        self._recent.record_request(event)


class ChainNodes:
    """Maintains a chain's node connections, and acts as their `ConnectionObserver`."""

    def __init__(self, chain_id: ChainId, rotation: KeyRotation, services: NodeServices) -> None:
        self._chain_id = chain_id
        self._rotation = rotation
        self._services = services
        self._keys = ChainKeys(services.log)
        self.served: tuple[OpenKey, ...] = ()
        """The chain's keys, oldest first."""
        self._recorders: dict[OpenKey, _RequestRecorder] = {}
        self._job: asyncio.Task[None] | None = None
        self._noise_identity: Identity | None = None
        self._noise_problem: Problem | None = None
        self._was_left_out = False
        self._farewell_until = 0.0
        self._defers_to_old_signer = False
        self._requeued_for = NodeReplacement()
        """The last replacement for which we hung up on the old nodes. That is done only once for each."""
        self._served_links: list[NodeLink] = []
        self.links: tuple[NodeLink, ...] = ()
        self.changed: Final = asyncio.Event()
        """Set when the keys, their settings, the membership, the Noise identity or the home may have changed."""

    def use(self, served: Sequence[OpenKey]) -> None:
        """Replace the keys being served. `served` must be ordered oldest first."""
        self.served = tuple(served)
        self._recorders = {
            key: self._recorders.get(key) or _RequestRecorder(key, self._services, self._is_relay) for key in served
        }
        self._keys.use([self._signing_context(key) for key in served], served[0].config.rpc if served else ())
        self.changed.set()

    def drop_requests(self, key: OpenKey) -> None:
        """Make the nodes that are waiting for a key that is being reopened send their requests again."""
        for link in self.links:
            if isinstance(link.connection, SignerEndpoint) and link.connection.is_waiting_for(key.signer):
                link.connection.hang_up()

    def _is_relay(self, address: str) -> bool:
        statuses = (link.status() for link in self.links)
        return any(status.relay and status.address == address for status in statuses)

    def _signing_context(self, key: OpenKey) -> SigningContext:
        standing = partial(self._rotation.retirement.standing, key)
        return SigningContext(
            self._recorders[key],
            key.consensus_key,
            key.signer,
            key.transport.raw_bytes,
            key.observe_relay,
            standing,
            lambda: key.roster,
            lambda: key.rpc.own_node_versions,
        )

    def refusals(self, key: OpenKey) -> dict[str, int]:
        """Return the number of requests that a key has refused, by reason."""
        return dict(sorted(self._recorders[key].refusals.items()))

    def connect(self) -> None:
        """Start maintaining a connection to each node. Does nothing if already started."""
        if self._job is None:
            self._job = self._services.faults.start(self._chain_id, self._maintain_links)

    def disconnect(self) -> list[asyncio.Task[None]]:
        """Leave all nodes, and return the jobs that the caller must pass to `end_jobs`."""
        job = self._job
        self._job = None
        self._noise_problem = None
        link_jobs = self._leave(self.links)
        return link_jobs if job is None else [*link_jobs, job]

    @property
    def _is_left_out(self) -> bool:
        """Whether the cluster signs without this replica, which may soon lose its peers and stall the nodes."""
        return self._chain_id in self._rotation.ineligible_chains or all(is_left_out(key) for key in self.served)

    @property
    def _was_removed(self) -> bool:
        return all(key.is_active and is_left_out(key) for key in self.served)

    async def _maintain_links(self) -> None:
        while True:
            self.changed.clear()
            self._update_links()
            for link in self.links:
                if isinstance(link.connection, SignerEndpoint):
                    link.connection.report_members()
            is_leaving_relays = self._was_left_out and bool(self.links)
            recheck_seconds = RECHECK_SECONDS if self._defers_to_old_signer or is_leaving_relays else None
            with suppress(TimeoutError):
                await asyncio.wait_for(self.changed.wait(), recheck_seconds)

    def _update_links(self) -> None:
        """Open and close links so that they match the configured nodes. A link that is still needed stays open."""
        oldest_key = self.served[0]
        is_left_out = self._is_left_out
        if is_left_out and not self._was_left_out:
            self._services.log.warning("this replica is not a member, so it serves no node", chain=self._chain_id)
            self._farewell_until = time.monotonic() + _FAREWELL_SECONDS if self._was_removed else 0.0
        self._was_left_out = is_left_out

        # Choose the nodes to dial: the configured ones, and any that they replace but that are still being served. Dial
        # none if we could only stall them, might offer them a retired key, or would displace their signer.
        self._defers_to_old_signer = all(must_defer(key, time.time()) for key in self.served)
        is_unconfirmed = self._chain_id in self._rotation.unconfirmed_chains
        may_dial = not (is_left_out or is_unconfirmed or self._defers_to_old_signer)
        addresses = (*oldest_key.config.validator_addrs, *oldest_key.loaded.replacement.old) if may_dial else ()
        if not may_dial and time.monotonic() < self._farewell_until:
            addresses = tuple(link.address for link in self.links if link.connection and link.connection.relay_list)
        noise = noise_identity(
            replace(oldest_key.config, validator_addrs=addresses), oldest_key.files.home, oldest_key.consensus_key
        )
        needs_noise = may_dial and oldest_key.config.has_noise_node
        self._update_noise_problem(oldest_key, lacks_identity=needs_noise and noise is None)
        self._rename_links(addresses)

        # Close the links that are no longer needed. A Noise link can stay open only if our Noise identity is unchanged.
        without_noise = {address for address in addresses if address.scheme is not Scheme.NOISE}
        may_stay_open = addresses if noise is not None and noise == self._noise_identity else without_noise
        for job in self._leave([link for link in self.links if link.address not in may_stay_open]):
            job.cancel()

        # Join a link to each distinct address. A Noise address cannot be dialed until we have an identity.
        self._noise_identity = noise
        user = LinkUser(self._chain_id, self._keys, self, noise)
        dialable = (address for address in dict.fromkeys(addresses) if noise is not None or address in without_noise)
        self.links = tuple(self._services.links.join(address, user) for address in dialable)
        self._publish_node_list()
        self._check_serving()

    def _update_noise_problem(self, key: OpenKey, *, lacks_identity: bool) -> None:
        if not lacks_identity:
            self._noise_problem = None
        elif self._noise_problem is None:
            self._noise_problem = NoiseIdentityMissing(self._chain_id, key.files.home.noise_key_file(key.key_id))
            self._services.log.warning(str(self._noise_problem))

    def _rename_links(self, addresses: Sequence[ValidatorAddress]) -> None:
        """Keep the links whose nodes are now listed under another address, so that they need not reconnect."""
        for link, address in product(self.links, addresses):
            is_renamed = link.address not in addresses and link.is_served_at(address)
            if is_renamed and self._services.links.find(address) is None:
                link.rename(address)

    def _leave(self, links: Sequence[NodeLink]) -> list[asyncio.Task[None]]:
        """Stop using these links, and return the jobs that are no longer needed."""
        self.links = tuple(link for link in self.links if link not in links)
        return [*self._services.links.leave(link, self._chain_id) for link in links]

    def connection(self, event: ConnectionEvent) -> None:
        """Implement `ConnectionObserver.connection`."""
        self._services.request_log.connection(event)
        self._publish_node_list()
        self._check_serving()

    def _publish_node_list(self) -> None:
        if self.served:
            self.served[0].list_nodes([link.listed(self._chain_id) for link in self.links])

    def _check_serving(self) -> None:
        """Record the nodes that this replica has just lost, and interrupt the guards if none is left."""
        previously_served = self._served_links
        self._served_links = [link for link in self.links if link.is_served]
        for link in previously_served:
            if link not in self._served_links:
                self._services.recent.requests.node_disconnected(self._chain_id, str(link.address))
        if previously_served and not self._served_links:
            for key in self.served:
                key.node_disconnected()

    @property
    def problems(self) -> list[str]:
        """The current errors on the node connections."""
        statuses = (link.status() for link in self.links)
        return [
            f"{status.address}: {status.detail}"
            for status in statuses
            if status.state in {ConnectionPhase.DIALING, ConnectionPhase.WRONG_CHAIN} and status.detail
        ]

    @property
    def not_dialing(self) -> Problem | None:
        """The reason, if any, why some or all of the nodes are not being dialed."""
        return NodeLeftToOldSigner(self._chain_id) if self._defers_to_old_signer else self._noise_problem

    @property
    def old_membership(self) -> Problem | None:
        """The problem, if any, that a relay is turning this replica away because it has missed a membership change."""
        connections = (link.connection for link in self.links if isinstance(link.connection, SignerEndpoint))
        problems = (self._keys.outdated_by(connection.newer_memberships) for connection in connections)
        return next(filter(None, problems), None)

    @property
    def rpc_problems(self) -> list[Problem]:
        """The problems with the `rpc` endpoints, which all keys share."""
        return list(dict.fromkeys(problem for key in self.served for problem in rpc_problems(key)))

    # --------------------------------------------------------------------------------------------------- replaced nodes

    @property
    def _replacement(self) -> NodeReplacement:
        return self.served[0].loaded.replacement if self.served else NodeReplacement()

    def _links_that_reached(self, addresses: Sequence[ValidatorAddress]) -> list[NodeLink]:
        """Return the links that have reached their node. Waiting counts, because a node serves one signer at a time."""
        reached: list[NodeLink] = []
        for link in self.links:
            if link.address not in addresses:
                continue
            node = link.seen(self._chain_id)
            is_queued = node.state == NodeState.WAITING and node.seconds >= REACHED_SECONDS
            if node.state == NodeState.SERVED or is_queued:
                reached.append(link)
        return reached

    @property
    def replaced_nodes_warning(self) -> Problem | None:
        """The warning, if any, that we still serve nodes that were replaced in the configuration."""
        replacement = self._replacement
        if not replacement.old:
            return None
        problem_type = NewNodeNotVoting if self._links_that_reached(replacement.new) else FormerNodesServed
        return problem_type(self._chain_id, tuple(map(str, replacement.new)), tuple(map(str, replacement.old)))

    def leave_replaced_nodes(self) -> None:
        """Disconnect from the replaced nodes once a new one works."""
        replacement = self._replacement
        new_links = self._links_that_reached(replacement.new)
        if not new_links:
            return
        old_links = [link for link in self.links if link.address in replacement.old]
        if any(can_replace(link, old_links, self._chain_id, self._services.recent.requests) for link in new_links):
            self._services.log.info("leaving the replaced nodes", chain=self._chain_id)
            for key in self.served:
                key.loaded = replace(key.loaded, replacement=NodeReplacement())
            self.changed.set()
        elif self._requeued_for is not replacement and not self._is_served_by_any_replica(new_links):
            # The new address may lead to the same node, which serves one connection at a time. Hang up the old one,
            # once, so that the node can accept the new one.
            self._requeued_for = replacement
            for link in old_links:
                if link.connection and not link.connection.relay:
                    link.connection.hang_up()

    def _is_served_by_any_replica(self, links: Sequence[NodeLink]) -> bool:
        served_addresses = set[str]()
        for nodes in self.served[0].nodes.by_replica.values():
            served_addresses.update(node.address for node in nodes if node.state == NodeState.SERVED)
        return any(link.is_served or str(link.address) in served_addresses for link in links)
