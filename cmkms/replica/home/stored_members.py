"""Read the membership recorded in a home directory, for commands that cannot query a running replica."""

import hashlib

from cmkms.cluster.peers.trust_on_first_use import TrustOnFirstUse
from cmkms.config.files import is_missing
from cmkms.config.model import HostPort, NodeConfig, Peer
from cmkms.core.guard.activation_marker import readable_expected_guard
from cmkms.core.guard.roster_id import Member
from cmkms.core.membership.files import read_rosters
from cmkms.keys.guard_files import GuardFiles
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


def has_been_removed(config: NodeConfig) -> bool:
    """Return True if every chain that was ever active here has a proven roster that leaves this replica out.

    This needs no key, because it may have been erased since. May raise `OperatorError`.
    """
    is_left_out = []
    for chain in config.chain_ids:
        key = stored_key_in_use(config, chain)
        if is_missing(config.home.activation_marker(key.id)):
            continue
        paths_only = GuardFiles(config.home, key.id, config.id, b"", "", b"", key.state_file, members=())
        proofs = read_rosters(paths_only)
        is_left_out.append(bool(proofs) and all(member.id != config.id for member in proofs[-1].roster.members))
    return bool(is_left_out) and all(is_left_out)


def _peer_entry(member: Member, config: NodeConfig) -> Peer | None:
    """Return a member's peer entry. The peer list may omit the member, or describe the host that it replaced."""
    listed = next((peer for peer in config.peers if peer.id == member.id), None)
    if listed is not None and listed.identity == member.identity:
        return listed
    for contact in TrustOnFirstUse(config.home, ()).contacts.known:
        if hashlib.sha256(contact.key).digest() == member.identity:
            return Peer(member.id, HostPort(contact.host, contact.port), contact.key.hex())
    return None if listed is None else Peer(member.id, listed.addr)
