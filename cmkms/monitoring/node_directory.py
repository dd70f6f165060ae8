"""Work out how many nodes a validator has, from the addresses that its replicas dial and the IDs that they find there.

An address does not identify a node: each replica may reach the same relay through a tunnel of its own. The replicas
therefore tell each other which ID has answered at each address. Only a relay or a node with a pinned ID has one that
counts, because CometBFT generates a new one at every start.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from cmkms.common.reports import ListedNode, NodeSeen
from cmkms.core.votes.names import ChainId

_MAX_LISTED: Final = 16
"""Upper bound on a peer's nodes for one chain, because a peer can list any number and sign requests search them."""


class _Merged(NamedTuple):
    """The results of `NodeDirectory.address_of`, `NodeDirectory.ids` and `NodeDirectory.nodes` for one chain."""

    addresses: Mapping[tuple[str, str], str]
    ids: Mapping[str, str]
    nodes: tuple[str, ...]


class NodeDirectory:
    """Every replica's list of nodes. Each node goes by one address, which is the local replica's if it has one."""

    def __init__(self) -> None:
        self._own: dict[ChainId, Sequence[ListedNode]] = {}
        self._peers: dict[str, Mapping[ChainId, Sequence[ListedNode]]] = {}
        self._reporting: set[str] = set()
        self._merged: dict[ChainId, _Merged] = {}
        """A cache, because every sign request consults the directory."""

    @property
    def own(self) -> tuple[ListedNode, ...]:
        return tuple(node for nodes in self._own.values() for node in nodes)

    def set_own(self, chain_id: ChainId, nodes: Sequence[ListedNode]) -> bool:
        """Replace the local list for a chain, and return True if it has changed."""
        if self._own.get(chain_id) == nodes:
            return False
        self._own[chain_id] = nodes
        self._merged.pop(chain_id, None)
        return True

    def receive(self, member: str, nodes: Iterable[ListedNode]) -> None:
        """Replace a peer's lists for all chains."""
        by_chain = defaultdict[ChainId, list[ListedNode]](list)
        for node in nodes:
            by_chain[node.chain_id].append(node)
        self._peers[member] = by_chain
        self._reporting.add(member)
        self._merged.clear()

    def peer_down(self, member: str) -> None:
        """Stop counting a peer's nodes. Keep its addresses, because a third replica may pass on its status."""
        self._reporting.discard(member)
        self._merged.clear()

    def address_of(self, chain_id: ChainId, member: str, address: str) -> str:
        """Return the address by which we know the node that `member` reaches at `address`."""
        return self._nodes(chain_id).addresses.get((member, address), address)

    def with_our_addresses(self, chain_id: ChainId, member: str, views: Iterable[NodeSeen]) -> tuple[NodeSeen, ...]:
        return tuple(replace(view, address=self.address_of(chain_id, member, view.address)) for view in views)

    def nodes(self, chain_id: ChainId) -> tuple[str, ...]:
        """Return the nodes' addresses. An address without an ID counts only if the local replica dials it."""
        return self._nodes(chain_id).nodes

    def count(self, chain_id: ChainId) -> int:
        """Return the number of nodes, of which those with the same ID count as one."""
        ids = self.ids(chain_id)
        return len({ids.get(address, address) for address in self.nodes(chain_id)})

    def ids(self, chain_id: ChainId) -> Mapping[str, str]:
        """Return the known IDs by address. A node that is down keeps its ID for as long as a replica dials it."""
        return self._nodes(chain_id).ids

    def ids_by_replica(self, chain_id: ChainId, me: str) -> dict[tuple[str, str], str]:
        """Return the ID that each replica has found at each node, keyed by replica and by our address for the node."""
        found = {(me, node.address): node.node_id for node in self._own.get(chain_id, ())}
        for member in self._reporting:
            for node in self._peers[member].get(chain_id, ())[:_MAX_LISTED]:
                found[member, self.address_of(chain_id, member, node.address)] = node.node_id
        return found

    def _nodes(self, chain_id: ChainId) -> _Merged:
        if chain_id not in self._merged:
            self._merged[chain_id] = self._merge(chain_id)
        return self._merged[chain_id]

    def _merge(self, chain_id: ChainId) -> _Merged:
        """Translate each peer's addresses into ours, and collect the ID that is known at each of them."""
        own = self._own.get(chain_id, ())
        ids = {node.address: node.node_id for node in own if node.node_id}
        addresses = {}
        for member, by_chain in sorted(self._peers.items()):
            listed = by_chain.get(chain_id, ())[:_MAX_LISTED]
            our_only_node = own[0] if len(own) == len(listed) == 1 else None
            for node in listed:
                address = _our_address_for(node, ids, our_only_node)
                addresses[member, node.address] = address
                # The first ID for an address stands. A relay with a new ID is the same node, not a second one.
                if node.node_id and member in self._reporting:
                    ids.setdefault(address, node.node_id)
        nodes = dict.fromkeys([*(node.address for node in own), *ids])
        return _Merged(addresses, ids, tuple(nodes))


def _our_address_for(node: ListedNode, ids: Mapping[str, str], our_only_node: ListedNode | None) -> str:
    """Return the address at which we know a peer's node, or the peer's address if it is a different node.

    `ids` has the known IDs by address. `our_only_node` is given if we and the peer each list exactly one node.
    """
    if ids.get(node.address) == node.node_id:
        return node.address
    for address, node_id in ids.items():
        if node_id == node.node_id:
            return address
    if our_only_node is None:
        return node.address
    # If only one of us has found an ID, assume that both dial the same relay, which the other has yet to reach.
    known_ids = [node_id for node_id in (ids.get(our_only_node.address), node.node_id) if node_id]
    if len(known_ids) == 1:
        return our_only_node.address
    # If the relay has a new ID that only one of us has seen, we still have its previous ID in common.
    shared_ids = {our_only_node.node_id, our_only_node.previous_id} & {node.node_id, node.previous_id}
    shared_ids.discard("")  # An unknown ID is empty.
    return our_only_node.address if shared_ids else node.address
