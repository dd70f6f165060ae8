"""Peer discovery: which replicas to connect to, at which addresses and with which identity keys.

Peers come from three sources:

1. This replica's peer list, with the fingerprints that an operator entered there.
2. The members of a current roster, with the identities in that roster.
3. Announcements of an unknown ID by another replica, which is how a new host joins. These are ignored if an operator
   removed that ID here, or if the key is split into shares, in which case every member must be listed on every host.

Announcements can add addresses and, for members without a fingerprint, keys. They never override a fingerprint in the
peer list or remove a peer. They only establish connections: the local peer list decides who receives key shares.
"""

import hashlib
from collections.abc import Container, Iterable, Mapping

from msgspec import Struct

from cmkms.cluster.peers.messages import MAX_MEMBERS, Contact
from cmkms.config.model import HostPort, Peer


class KnownPeer(Struct, frozen=True):
    """A replica that we can connect to."""

    id: str
    addrs: tuple[HostPort, ...]
    keys: frozenset[bytes]
    identities: frozenset[bytes] = frozenset()
    """The SHA-256 hashes of its identity keys in the current rosters."""
    pinned: bool = True
    """Whether its key must be in `keys`, so that a certificate from the consensus key is not enough."""


def known_peers(
    own: Iterable[Peer],
    signing: Mapping[str, frozenset[bytes]],
    announced: Iterable[Contact],
    removed: Container[str] = (),
    *,
    must_list_new_hosts: bool = False,
) -> dict[str, KnownPeer]:
    """Return all known replicas by ID, including this one.

    Args:
        own: The local peer list.
        signing: The identities of the roster members, by ID.
        announced: The contacts that peers have announced, most trusted first.
        removed: The IDs that an operator has removed on this replica.
        must_list_new_hosts: If True, announcements cannot introduce replicas that are not roster members.
    """
    peers = {peer.id: _listed_peer(peer, signing.get(peer.id, frozenset())) for peer in own}
    for contact in announced:
        roster_identities = signing.get(contact.id, frozenset())
        addr = HostPort(contact.host, contact.port)
        peer = peers.get(contact.id, KnownPeer(contact.id, addrs=(), keys=frozenset(), identities=roster_identities))

        # An announcement counts if we already trust its key for that ID, or if it introduces a new host.
        is_key_trusted = contact.key in peer.keys or hashlib.sha256(contact.key).digest() in roster_identities
        is_new_id = contact.id not in peers and not roster_identities
        may_join = is_new_id and not must_list_new_hosts and contact.id not in removed
        if not is_key_trusted and not may_join:
            continue
        is_key_taken = any(contact.key in other.keys for other in peers.values() if other.id != contact.id)
        exceeds_member_limit = contact.id not in peers and len(peers) >= MAX_MEMBERS
        if is_key_taken or exceeds_member_limit:
            continue
        addrs = peer.addrs if addr in peer.addrs else (*peer.addrs, addr)
        keys = peer.keys | {contact.key}
        peers[contact.id] = KnownPeer(contact.id, addrs, keys, roster_identities, pinned=peer.pinned)
    return peers


def _listed_peer(peer: Peer, roster_identities: frozenset[bytes]) -> KnownPeer:
    """Convert an entry in the local peer list. Its fingerprint, if it has one, is its public key in hex."""
    keys = {bytes.fromhex(peer.pin)} if peer.pin else set()
    return KnownPeer(peer.id, (peer.addr,), frozenset(keys), roster_identities, pinned=peer.pin is not None)
