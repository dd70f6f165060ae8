"""Keep serving a node whose address was replaced in `validator_addr`, until its replacement works.

A new node must be connected before it has synced, because it exits without a signer, so a connection proves nothing.
"""

from collections.abc import Callable, Sequence

from msgspec import Struct

from cmkms.config.model import ValidatorAddress
from cmkms.core.votes.names import ChainId
from cmkms.monitoring.recent_requests import RecentRequests
from cmkms.nodes.link import NodeLink

_Addresses = tuple[ValidatorAddress, ...]


class NodeReplacement(Struct, frozen=True):
    """The addresses that edits have replaced, and those that they have put in their place. Both are usually empty."""

    old: _Addresses = ()
    new: _Addresses = ()

    def after_edit(
        self, before: _Addresses, after: _Addresses, is_listed: Callable[[ValidatorAddress], bool]
    ) -> NodeReplacement:
        """Return the pending replacement after `validator_addr` has changed from `before` to `after`.

        A removed address is kept in `old` only if the same edit adds another, since there is otherwise no replacement
        to wait for. `is_listed` tells whether an address is still configured, in which case it needs no keeping.
        """
        added = set(after) - set(before) - set(self.old)
        # An address in `self.new` has yet to take over from its predecessor, so it is not worth keeping either.
        replaced = [address for address in before if address not in self.new] if added else []
        old = tuple(address for address in (*self.old, *replaced) if not is_listed(address))
        new = tuple(address for address in after if address in added or address in self.new)
        return NodeReplacement(old, new) if old and new else NodeReplacement()


def can_replace(new: NodeLink, old: Sequence[NodeLink], chain_id: ChainId, recent: RecentRequests) -> bool:
    """Return True if the `old` links can be closed in favor of a `new` one that has reached its node."""
    is_new_node_voting = str(new.address) in recent.voting_nodes(chain_id)
    if is_new_node_voting:
        return True
    requesting_nodes = {request.event.who for request in recent.of(chain_id)}
    are_old_nodes_idle = requesting_nodes.isdisjoint(str(link.address) for link in old)
    if are_old_nodes_idle:
        return True
    if not new.is_served or not new.remote_id:
        return False
    # The new address may lead to the same relay as an old one. A relay keeps only one connection per replica, so the
    # new link has then displaced the old one, and keeping both would make them displace each other in turn.
    return any(not link.is_served and link.remote_id == new.remote_id for link in old)
