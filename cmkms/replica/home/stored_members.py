"""Read the membership recorded in a home directory, for commands that cannot query a running replica."""

from __future__ import annotations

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
    found: dict[str, Peer | None] = {}
    for chain in config.chain_ids:
        marker = readable_expected_guard(config.home.activation_marker(stored_key_in_use(config, chain).id))
        if marker is None:
            found |= {peer.id: peer for peer in config.peers if peer.id not in found}
        else:
            found |= {member.id: _line_of(member, config) for member in marker.members}
    return found


def _line_of(member: Member, config: NodeConfig) -> Peer | None:
    """Return a member's peer entry. The peer list may omit the member, or describe the host that it replaced."""
    listed = next((peer for peer in config.peers if peer.id == member.id), None)
    if listed is not None and listed.identity == member.identity:
        return listed
    for contact in TrustOnFirstUse(config.home, ()).contacts.known:
        if hashlib.sha256(contact.key).digest() == member.identity:
            return Peer(member.id, HostPort(contact.host, contact.port), contact.key.hex())
    return None if listed is None else Peer(member.id, listed.addr)
