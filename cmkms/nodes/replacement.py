"""Keep serving a node whose address was replaced in `validator_addr`, until its replacement works.

A new node must be connected before it has synced, because it exits without a signer, so a connection proves nothing.
"""

from __future__ import annotations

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
        """Follow an edit of the list. An address that is removed while none is added has nothing to wait for."""
        added = {*after} - {*before, *self.old}
        # An address that was itself still waiting to take over is simply dropped.
        replaced = [address for address in before if address not in self.new] if added else []
        old = tuple(address for address in (*self.old, *replaced) if not is_listed(address))
        new = tuple(address for address in after if address in added or address in self.new)
        return NodeReplacement(old, new) if old and new else NodeReplacement()


def can_replace(new: NodeLink, old: Sequence[NodeLink], chain_id: ChainId, recent: RecentRequests) -> bool:
    """Return True if nothing is lost by leaving the `old` links for a `new` one that has reached its node."""
    if str(new.address) in recent.voting_nodes(chain_id):
        return True
    requesting = {request.event.who for request in recent.of(chain_id)}
    if requesting.isdisjoint(str(link.address) for link in old):
        return True
    if not new.is_served or not new.remote_id:
        return False
    # A relay keeps one connection for each replica, so two addresses of the same relay displace each other.
    return any(not link.is_served and link.remote_id == new.remote_id for link in old)
