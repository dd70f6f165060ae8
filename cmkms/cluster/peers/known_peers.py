"""Which replicas this one connects to, at which addresses, and by which identity keys. Pure.

1. The peers in this replica's own list, by the fingerprints that an operator wrote there.
2. The members of a roster in force, by the identities in the roster.
3. A replica that another one announces under an unknown id: a new machine that joins. Not if an operator removed it
   here, and not if the key has shares: then an operator has to list each member on each machine.

Announcements add addresses, and keys of members without a fingerprint. They never change a fingerprint from the own
list, and never remove a peer. They only lead to a connection: the own list decides who gets key shares.
"""

from __future__ import annotations

import hashlib
from collections.abc import Container, Iterable, Mapping

from msgspec import Struct

from cmkms.cluster.peers.messages import MAX_MEMBERS, Contact
from cmkms.config.model import HostPort, Peer


class KnownPeer(Struct, frozen=True):
    """Another replica. `pinned`: its key must be in `keys`; a certificate by the consensus key is not enough.

    `identities`: the SHA-256 of its keys in the rosters in force.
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
    """Return all replicas by id, this one included.

    `signing`: the identities of the members of rosters; `announced`: the most trusted first; `all_typed`: announcements
    add no replica.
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
        identities, addr = signing.get(contact.id, frozenset()), HostPort(contact.host, contact.port)
        peer = peers.get(contact.id, KnownPeer(contact.id, (), frozenset(), identities))
        is_member = contact.key in peer.keys or hashlib.sha256(contact.key).digest() in identities
        joins = not (all_typed or contact.id in peers or contact.id in removed or identities)
        has_another_id = any(contact.key in other.keys for other in peers.values() if other.id != contact.id)
        is_one_too_many = contact.id not in peers and len(peers) >= MAX_MEMBERS
        if has_another_id or is_one_too_many or not (is_member or joins):
            continue
        addrs = peer.addrs if addr in peer.addrs else (*peer.addrs, addr)
        peers[contact.id] = KnownPeer(contact.id, addrs, peer.keys | {contact.key}, identities, pinned=peer.pinned)
    return peers
