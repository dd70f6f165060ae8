"""Peer discovery: which replicas to connect to, at which addresses and with which identity keys.

Peers come from three sources:

1. This replica's peer list, with the fingerprints that an operator entered there.
2. The members of a current roster, with the identities in that roster.
3. Announcements of an unknown ID by another replica, which is how a new host joins. These are ignored if an operator
   removed that ID here, or if the key is split into shares, in which case every member must be listed on every host.

Announcements can add addresses and, for members without a fingerprint, keys. They never override a fingerprint in the
peer list or remove a peer. They only establish connections: the local peer list decides who receives key shares.
"""

from __future__ import annotations

import hashlib
from collections.abc import Container, Iterable, Mapping

from msgspec import Struct

from cmkms.cluster.peers.messages import MAX_MEMBERS, Contact
from cmkms.config.model import HostPort, Peer


class KnownPeer(Struct, frozen=True):
    """A replica that we can connect to.

    Attributes:
        identities: The SHA-256 hashes of its identity keys in the current rosters.
        pinned: Whether its key must be in `keys`, so that a certificate from the consensus key is not enough.
    """

    id: str
    addrs: tuple[HostPort, ...]
    keys: frozenset[bytes]
    identities: frozenset[bytes] = frozenset()
    pinned: bool = True


def known_peers(
    own: Iterable[Peer],
    signing: Mapping[str, frozenset[bytes]],
    announced: Iterable[Contact],
    removed: Container[str] = (),
    *,
    all_typed: bool = False,
) -> dict[str, KnownPeer]:
    """Return all known replicas by ID, including this one.

    Args:
        own: The local peer list.
        signing: The identities of the roster members, by ID.
        announced: The contacts that peers have announced, most trusted first.
        removed: The IDs that an operator has removed on this replica.
        all_typed: If True, announcements cannot introduce replicas that are not roster members.
    """
    peers = {
        peer.id: KnownPeer(
            peer.id,
            (peer.addr,),
            frozenset({bytes.fromhex(peer.pin)} if peer.pin else ()),
            signing.get(peer.id, frozenset()),
            pinned=peer.pin is not None,
        )
        for peer in own
    }
    for contact in announced:
        identities = signing.get(contact.id, frozenset())
        addr = HostPort(contact.host, contact.port)
        peer = peers.get(contact.id, KnownPeer(contact.id, (), frozenset(), identities))
        is_member = contact.key in peer.keys or hashlib.sha256(contact.key).digest() in identities
        is_new = contact.id not in peers and not identities
        may_join = is_new and not all_typed and contact.id not in removed
        if not is_member and not may_join:
            continue
        has_another_id = any(contact.key in other.keys for other in peers.values() if other.id != contact.id)
        is_one_too_many = contact.id not in peers and len(peers) >= MAX_MEMBERS
        if has_another_id or is_one_too_many:
            continue
        addrs = peer.addrs if addr in peer.addrs else (*peer.addrs, addr)
        peers[contact.id] = KnownPeer(contact.id, addrs, peer.keys | {contact.key}, identities, pinned=peer.pinned)
    return peers
