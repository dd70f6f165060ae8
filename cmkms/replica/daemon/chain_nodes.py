"""The connections to the nodes of one chain. All keys of the validator share them, so a new key interrupts none."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cmkms.common.reports import SignEvent
from cmkms.core.guard.doubt_rules import ChainObservation
from cmkms.core.votes.names import ChainId
from cmkms.keys.identity import Identity
from cmkms.monitoring.events import ConnectionEvent
from cmkms.monitoring.logs import Log
from cmkms.monitoring.recent_requests import RecentRequests
from cmkms.monitoring.request_log import Journal
from cmkms.monitoring.unhandled import end_jobs
from cmkms.nodes.reconnect import Link
from cmkms.nodes.signer_endpoint import ChainKeys, ConnectionContext, SigningContext
from cmkms.problems import Problem, text_of
from cmkms.problems.machine import FormerNodesServed
from cmkms.replica.chain.chain import Chain
from cmkms.replica.daemon.faults import Faults
from cmkms.replica.home.key_loading import noise_identity
from cmkms.replica.rotation.rotation import KeyRotation

REACHED_SECONDS: Final = 5
"""A node that keeps a connection for this long without a request has another signer already."""


class NodeServices(Struct, frozen=True):
    """What the connections of all chains share."""

    identity: Identity
    journal: Journal
    recent: RecentRequests
    log: Log
    faults: Faults


class _RequestRecorder:
    """The `RequestObserver` of one key."""

    def __init__(self, chain: Chain, services: NodeServices) -> None:
        self._chain = chain
        self._journal = services.journal
        self._recent = services.recent
        self.raw_bytes = services.journal.raw_bytes
        self.refusals: Final = Counter[str]()

    def signed(self, event: SignEvent) -> None:
        if event.result == "refused":
            self.refusals[event.label] += 1
        elif event.result == "gone":
            event = replace(event, reason="outage", detail=text_of(self._chain.waiting_for))
        self._journal.signed(event)
        self._recent.signed(event)


class ChainNodes:
    """Keeps the connections, and observes them (`ConnectionObserver`)."""

    def __init__(self, chain_id: ChainId, rotation: KeyRotation, services: NodeServices) -> None:
        self._chain_id = chain_id
        self._rotation = rotation
        self._services = services
        self._keys = ChainKeys(services.log)
        self.served: tuple[Chain, ...] = ()
        """The keys of the chain, the oldest first."""
        self._recorders: dict[Chain, _RequestRecorder] = {}
        self._job: asyncio.Task[None] | None = None
        self._former: list[asyncio.Task[None]] = []
        self.links: tuple[Link, ...] = ()
        self.roster_changed: Final = asyncio.Event()
        """Set when the members have changed, or this replica has found that it lacks a key."""

    def use(self, served: Sequence[Chain]) -> None:
        """Serve these keys from now on, the oldest first."""
        self.served = tuple(served)
        self._recorders = {key: self._recorders.get(key) or _RequestRecorder(key, self._services) for key in served}
        self._keys.use([self._signing_context(key) for key in served], served[0].config.rpc if served else ())

    def _signing_context(self, chain: Chain) -> SigningContext:
        def observe(node: str, shown: ChainObservation) -> None:
            chain.guard.doubts.observe(node, replace(shown, is_own=True))  # A relay runs beside its node.

        standing = partial(self._rotation.retirement.standing, chain)
        return SigningContext(
            self._recorders[chain], chain.key, chain.signer, chain.transport.raw_bytes, observe, standing
        )

    def refusals(self, chain: Chain) -> dict[str, int]:
        """Return how many requests a key has refused, by reason."""
        return dict(sorted(self._recorders[chain].refusals.items()))

    def connect(self) -> None:
        """Keep a connection to each node from now on, unless that is already so."""
        self._job = self._job or self._services.faults.start(self._chain_id, self._keep)

    def disconnect(self) -> list[asyncio.Task[None]]:
        """Return the job that keeps the connections, for `end_jobs`."""
        job, self._job = self._job, None
        return [] if job is None else [job]

    @property
    def _is_left_out(self) -> bool:
        """Whether the other replicas sign without this one. Soon it may reach none, and nodes would wait."""
        return self._chain_id in self._rotation.ineligible or all(chain.is_left_out for chain in self.served)

    async def _keep(self) -> None:
        """Keep a connection to each node, except while the other replicas sign the chain without this one."""
        while True:
            left_out = self._is_left_out
            jobs = [] if left_out else self._dial()
            if left_out:
                self._services.log.warning(
                    "the others sign without this replica, and it serves no node",
                    chain=self._chain_id,
                )
            try:
                while self._is_left_out == left_out:
                    await self.roster_changed.wait()
                    self.roster_changed.clear()
            finally:
                await end_jobs(jobs)
                self.links = ()

    def _dial(self) -> list[asyncio.Task[None]]:
        first = self.served[0]
        config = first.config
        addresses = (*config.validator_addrs, *first.loaded.former_nodes)
        noise = noise_identity(replace(config, validator_addrs=addresses), first.files.home, first.key)
        report = self._services.faults.reporter(self._chain_id)
        context = ConnectionContext(self._chain_id, self, self._services.identity.seed, noise, report, self._keys)
        self.links = tuple(Link(address, context) for address in addresses)
        jobs = [self._services.faults.start(self._chain_id, link.run) for link in self.links]
        self._former = jobs[len(config.validator_addrs) :]
        return jobs

    def connection(self, event: ConnectionEvent) -> None:
        """See `ConnectionObserver.connection`. A node that was away for a moment may have used another signer."""
        self._services.journal.connection(event)
        if event.state != "dialling":
            return
        # The check cannot be deferred until a dial succeeds: the node may connect to another replica first, whose
        # requests reach this guard.
        is_served_here = any(link.is_served for link in self.links)
        for served in self.served:
            served.guard.check_for_doubt(is_served=is_served_here or served.key_handover.is_served_elsewhere)

    @property
    def why_former(self) -> Problem | None:
        """Why nodes are served that are no longer in the configuration."""
        if not self.served or not (former := self.served[0].loaded.former_nodes):
            return None
        listed = self.served[0].config.validator_addrs
        return FormerNodesServed(self._chain_id, tuple(map(str, listed)), tuple(map(str, former)))

    @property
    def troubles(self) -> list[str]:
        """The errors of the connections to nodes."""
        links = (link.status() for link in self.links)
        return [
            f"{link.address}: {link.detail}" for link in links if link.state in {"dialling", "refused"} and link.detail
        ]

    @property
    def rpc_problems(self) -> list[Problem]:
        """What is wrong with the nodes in `rpc`, which all keys share."""
        return list(dict.fromkeys(problem for served in self.served for problem in served.rpc_problems))

    def leave_former(self) -> None:
        """Disconnect former nodes once a configured one is reached. It may wait: a node serves one signer."""
        own = [link.seen for link in self.links[: len(self.links) - len(self._former)]]
        if self._former and any(
            node.state == "served" or (node.state == "waits" and node.seconds >= REACHED_SECONDS) for node in own
        ):
            for job in self._former:
                job.cancel()
            self.links, self._former = self.links[: len(own)], []
            for served in self.served:
                served.loaded = replace(served.loaded, former_nodes=())
