"""Keep one link to each node address, however many chains list it.

A node serves only one signer connection. Around a hard fork, the old and the new chain therefore share that
connection, and the chain ID in each request selects the keys.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from cmkms.config.model import ValidatorAddress
from cmkms.core.votes.names import ChainId
from cmkms.keys.identity import Identity
from cmkms.monitoring.events import ConnectionEvent
from cmkms.nodes.connection import ConnectionObserver
from cmkms.nodes.reconnect import NodeLink
from cmkms.nodes.signer_endpoint import ChainKeys, ConnectionContext, SignerEndpoint
from cmkms.replica.daemon.fault_isolation import Faults


class LinkUser(NamedTuple):
    """A chain that is served over a link."""

    chain_id: ChainId
    keys: ChainKeys
    observer: ConnectionObserver
    noise: Identity | None


class _Users:
    """The chains on one link. Each of them observes all of its events."""

    def __init__(self) -> None:
        self.by_chain: Final[dict[ChainId, LinkUser]] = {}
        self.keys: Final[dict[ChainId, ChainKeys]] = {}

    def connection(self, event: ConnectionEvent) -> None:
        for user in tuple(self.by_chain.values()):
            user.observer.connection(replace(event, chain_id=user.chain_id))


class SharedLinks:
    """The links to all of a replica's nodes. `chains_at` returns the chains that list an address, in order."""

    def __init__(
        self, identity: Identity, faults: Faults, chains_at: Callable[[ValidatorAddress], Sequence[ChainId]]
    ) -> None:
        self._identity = identity
        self._faults = faults
        self._chains_at = chains_at
        self._users: dict[ValidatorAddress, _Users] = {}
        self._links: dict[ValidatorAddress, tuple[NodeLink, asyncio.Task[None]]] = {}
        self._down: set[str] = set()

    def join(self, address: ValidatorAddress, user: LinkUser) -> NodeLink:
        """Start serving a chain at this address, without disturbing an existing connection."""
        users = self._users.setdefault(address, _Users())
        users.by_chain[user.chain_id], users.keys[user.chain_id] = user, user.keys
        context = self._context(address)
        if address not in self._links:
            link = NodeLink(address, context, self._down)
            self._links[address] = link, self._faults.start(user.chain_id, link.run)
        link, _ = self._links[address]
        link.caller = context
        return link

    def rename(self, link: NodeLink, address: ValidatorAddress) -> None:
        """Move a link to another address of the same connection, unless that has a link already."""
        if address not in self._links:
            self._users[address], self._links[address] = self._users.pop(link.address), self._links.pop(link.address)
            link.rename(address)

    def leave(self, link: NodeLink, chain_id: ChainId) -> list[asyncio.Task[None]]:
        """Stop serving a chain over a link. If it was the last one, return the link's job for the caller to end."""
        users = self._users[link.address]
        del users.by_chain[chain_id], users.keys[chain_id]
        if isinstance(link.connection, SignerEndpoint) and link.connection.chain_id == chain_id:
            link.connection.hang_up()
        if users.by_chain:
            link.caller = self._context(link.address)
            return []
        del self._users[link.address]
        return [self._links.pop(link.address)[1]]

    def _context(self, address: ValidatorAddress) -> ConnectionContext:
        """Return the settings for new connections. A node admits one Noise identity, which is the oldest chain's."""
        users, listed = self._users[address], partial(self._chains_at, address)
        first = next(users.by_chain[chain] for chain in (*listed(), *users.by_chain) if chain in users.by_chain)
        report = self._faults.reporter(first.chain_id)
        return ConnectionContext(first.chain_id, users, self._identity.seed, first.noise, report, users.keys, listed)
