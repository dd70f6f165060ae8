"""Keep one link to each node address, however many chains list it.

A node serves only one signer connection. Around a hard fork, the old and the new chain therefore share that
connection, and the chain ID in each request selects the keys.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from cmkms.config.model import ValidatorAddress
from cmkms.core.votes.names import ChainId
from cmkms.daemon.faults import Faults
from cmkms.keys.identity import Identity
from cmkms.monitoring.events import ConnectionEvent
from cmkms.nodes.connection import ConnectionObserver
from cmkms.nodes.known_relays import KnownRelays
from cmkms.nodes.link import NodeLink
from cmkms.nodes.signer_endpoint import ChainKeys, ConnectionContext, SignerEndpoint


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


class _SharedLink(NamedTuple):
    """The chains that use a link, and the job that keeps it connected."""

    users: _Users
    job: asyncio.Task[None]


class SharedLinks:
    """The links to all of a replica's nodes. `chains_at` returns the chains that list an address, in order."""

    def __init__(
        self,
        replica_id: str,
        identity: Identity,
        faults: Faults,
        chains_at: Callable[[ValidatorAddress], Sequence[ChainId]],
        known_relays: KnownRelays,
    ) -> None:
        self._replica_id = replica_id
        self._identity = identity
        self._faults = faults
        self._chains_at = chains_at
        self.known_relays: Final = known_relays
        self._links: dict[NodeLink, _SharedLink] = {}
        self._down_addresses: set[str] = set()

    def find(self, address: ValidatorAddress) -> NodeLink | None:
        """Return the link to an address, if there is one. Links are not indexed by address, which can change."""
        return next((link for link in self._links if link.address == address), None)

    def join(self, address: ValidatorAddress, user: LinkUser) -> NodeLink:
        """Start serving a chain at this address, without disturbing an existing connection."""
        link = self.find(address)
        users = _Users() if link is None else self._links[link].users
        users.by_chain[user.chain_id] = user
        users.keys[user.chain_id] = user.keys
        context = self._context(address, users)
        if link is None:
            link = NodeLink(address, context, self._down_addresses)
            self._links[link] = _SharedLink(users, self._faults.start(user.chain_id, link.run))
        link.caller = context
        return link

    def leave(self, link: NodeLink, chain_id: ChainId) -> list[asyncio.Task[None]]:
        """Stop serving a chain over a link. If it was the last one, return the link's job for the caller to end."""
        users = self._links[link].users
        del users.by_chain[chain_id], users.keys[chain_id]
        if isinstance(link.connection, SignerEndpoint) and link.connection.chain_id == chain_id:
            link.connection.hang_up()
        if users.by_chain:
            link.caller = self._context(link.address, users)
            return []
        return [self._links.pop(link).job]

    def _context(self, address: ValidatorAddress, users: _Users) -> ConnectionContext:
        """Return the settings for new connections over a link that these chains share."""
        listed = partial(self._chains_at, address)
        in_listed_order = [users.by_chain[chain] for chain in listed() if chain in users.by_chain]
        # A node admits only one Noise identity, so use that of the first chain in the configuration. A replaced node is
        # still served although no chain lists it, in which case we use the chain that joined first.
        first = in_listed_order[0] if in_listed_order else next(iter(users.by_chain.values()))
        report = self._faults.reporter(first.chain_id)
        return ConnectionContext(
            first.chain_id,
            users,
            self._identity.seed,
            first.noise,
            report,
            users.keys,
            listed,
            self._replica_id,
            self.known_relays,
        )
