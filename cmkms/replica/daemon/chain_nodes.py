"""The connections to the nodes of one chain. All keys of the validator share them, so a new key interrupts none."""

from __future__ import annotations

import asyncio
from collections.abc import Container
from typing import Final

from msgspec.structs import replace

from cmkms.keys.identity import Identity
from cmkms.monitoring.events import ConnectionEvent
from cmkms.monitoring.logs import Log
from cmkms.monitoring.unhandled import end_jobs
from cmkms.nodes.connection import ConnectionObserver
from cmkms.nodes.reconnect import Link
from cmkms.nodes.signer_endpoint import ChainKeys, ConnectionContext
from cmkms.replica.daemon.faults import Faults
from cmkms.replica.daemon.served_chain import ServedChain
from cmkms.replica.home.key_loading import noise_identity

REACHED_SECONDS: Final = 5
"""A node that keeps a connection for this long without a request has another signer already."""


class ChainNodes:
    """Keeps the connections, and observes them (`ConnectionObserver`)."""

    def __init__(
        self, identity: Identity, journal: ConnectionObserver, log: Log, faults: Faults, ineligible: Container[str]
    ) -> None:
        """`ineligible`: see `KeyRotation.ineligible`."""
        self._ineligible = ineligible
        self._identity = identity
        self._journal = journal
        self._log = log
        self._faults = faults
        self._keys = ChainKeys(log)
        self.served: tuple[ServedChain, ...] = ()
        self._former: list[asyncio.Task[None]] = []
        self.links: tuple[Link, ...] = ()
        self.roster_changed: Final = asyncio.Event()
        """Set when the members have changed, or this replica has found that it lacks a key."""

    def use(self, served: tuple[ServedChain, ...]) -> None:
        """Serve these keys from now on, the oldest first."""
        self.served = served
        self._keys.use([one.signing for one in served], served[0].chain.config.rpc if served else ())

    @property
    def _is_left_out(self) -> bool:
        """Whether the other replicas sign without this one. Soon it may reach none, and nodes would wait."""
        return all(served.chain.is_left_out or served.name in self._ineligible for served in self.served)

    async def keep(self) -> None:
        """Keep a connection to each node, except while the other replicas sign the chain without this one."""
        while True:
            left_out = self._is_left_out
            jobs = [] if left_out else self._connect()
            if left_out:
                self._log.warning(
                    "the others sign without this replica, and it serves no node",
                    chain=self.served[0].name,
                    formerly="others sign without this replica, which serves no node",
                )
            try:
                while self._is_left_out == left_out:
                    await self.roster_changed.wait()
                    self.roster_changed.clear()
            finally:
                await end_jobs(jobs)
                self.links = ()

    def _connect(self) -> list[asyncio.Task[None]]:
        first = self.served[0]
        config = first.chain.config
        addresses = (*config.validator_addrs, *first.opened.former_nodes)
        noise = noise_identity(replace(config, validator_addrs=addresses), first.chain.files.home, first.chain.key)
        report = self._faults.reporter(first.name)
        context = ConnectionContext(first.name, self, self._identity.seed, noise, report, self._keys)
        self.links = tuple(Link(address, context) for address in addresses)
        jobs = [self._faults.start(first.name, link.run) for link in self.links]
        self._former = jobs[len(config.validator_addrs) :]
        return jobs

    def connection(self, event: ConnectionEvent) -> None:
        """See `ConnectionObserver.connection`. A node that was away for a moment may have used another signer."""
        self._journal.connection(event)
        for served in self.served if event.state == "dialling" else ():
            served.chain.guard.check_for_doubt(is_served=served.chain.key_handover.is_served)

    @property
    def why_former(self) -> str:
        """Why nodes are served that are no longer in the configuration; empty if there are none."""
        if not self.served or not self.served[0].opened.former_nodes:
            return ""
        former = ", ".join(map(str, self.served[0].opened.former_nodes))
        listed = ", ".join(map(str, self.served[0].chain.config.validator_addrs))
        return f"no node is reached at {listed}, so {former}, which was in config.toml before, is served"

    @property
    def troubles(self) -> list[str]:
        """The errors of the connections to nodes."""
        links = (link.status() for link in self.links)
        return [
            f"{link.address}: {link.detail}" for link in links if link.state in {"dialling", "refused"} and link.detail
        ]

    @property
    def rpc_problems(self) -> list[str]:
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
                served.opened = replace(served.opened, former_nodes=())
