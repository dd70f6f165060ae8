"""Read the membership recorded in a home directory, for commands that cannot query a running replica."""

import hashlib

from cmkms.cluster.peers.trust_on_first_use import TrustOnFirstUse
from cmkms.config.model import HostPort, NodeConfig, Peer
from cmkms.core.guard.activation_marker import readable_expected_guard
from cmkms.core.guard.roster_id import Member
from cmkms.replica.home.key_lifecycle import stored_key_in_use


def stored_members(config: NodeConfig) -> dict[str, Peer | None]:
    """Return the members of all chains by ID, each with its peer entry if the home has one.

    For a chain that is not active yet, the peer list supplies the prospective members.
    """
    members: dict[str, Peer | None] = {}
    for chain in config.chain_ids:
        key_id = stored_key_in_use(config, chain).id
        marker = readable_expected_guard(config.home.activation_marker(key_id))
        if marker is None:
            members |= {peer.id: peer for peer in config.peers if peer.id not in members}
        else:
            members |= {member.id: _peer_entry(member, config) for member in marker.members}
    return members


def _peer_entry(member: Member, config: NodeConfig) -> Peer | None:
    """Return a member's peer entry. The peer list may omit the member, or describe the host that it replaced."""
    listed = next((peer for peer in config.peers if peer.id == member.id), None)
    if listed is not None and listed.identity == member.identity:
        return listed
    for contact in TrustOnFirstUse(config.home, ()).contacts.known:
        if hashlib.sha256(contact.key).digest() == member.identity:
            return Peer(member.id, HostPort(contact.host, contact.port), contact.key.hex())
    return None if listed is None else Peer(member.id, listed.addr)
