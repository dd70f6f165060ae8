"""Compare each host's list of approved replicas with a key's membership.

Key shares are dealt only to replicas whose fingerprints an operator has entered in each host's peer list. The roster is
no substitute for that list, because with an unsplit key a single compromised replica can change the roster. The two
drift apart whenever the membership is changed from another host, so commands that deal shares compare them first.
"""

import hashlib
import re
from collections.abc import Iterable, Mapping
from typing import Final

from msgspec import Struct

from cmkms.cluster.peers.messages import Contact
from cmkms.common.binary import quoted
from cmkms.config.model import HostPort, Peer
from cmkms.core.guard.roster_id import Member
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.replica import Replica

_NOT_APPROVED: Final = (
    "key shares are dealt only to replicas that an operator has approved on every host, and these approvals do not "
    "match the membership. Check each fingerprint below against the one on that replica's host, approve the members "
    "and try again:"
)
_OUTDATED: Final = (
    "a new chain is activated by the replicas in each host's peer list, and these lists have diverged after a "
    "membership change. Check each fingerprint below against the one on that replica's host, update the lists and "
    "try again:"
)
_SHELL_WORD: Final = re.compile(r"[\w.:=#\[\]-]+")
"""Matches shell-safe peer lines. An address may come from a peer, and operators paste the line into a shell."""


class ListDifference(Struct, frozen=True):
    """The difference between one host's approved list and the membership."""

    replica: str
    """The replica that runs on that host."""
    is_local: bool
    """Whether `replica` is the local replica."""
    unapproved: tuple[str, ...]
    """Members that are missing from the list, or listed without their fingerprint."""
    surplus: tuple[str, ...]
    """Listed replicas that are not members."""
    lines: tuple[str, ...]
    """The peer lines that approve the other members on that host."""

    def __str__(self) -> str:
        problems: list[str] = []
        if self.unapproved:
            problems.append(f"has not approved {', '.join(map(quoted, self.unapproved))}")
        if self.surplus:
            problems.append(f"still lists {', '.join(map(quoted, self.surplus))}")
        summary = " and ".join(problems)
        where = f"this replica, {self.replica}" if self.is_local else self.replica
        return f"{self.replica} {summary}. Run `cmkms cluster add {' '.join(self.lines)}` on {where}"


def list_differences(replica: Replica, key: OpenKey) -> list[ListDifference]:
    """Return the members whose approved list differs from this key's membership, starting with the local replica.

    The comparison relies on each peer's own report, so offline peers are omitted. An inactive key has no membership,
    and therefore no differences.
    """
    if key.roster is None:
        return []
    members = key.roster.members
    me = replica.others.me
    lists_by_owner = _peer_lists(replica)
    if key.sharing is not None:
        # Prefer the lists that the share manager has. A membership change updates those in place, whereas the others
        # are only as recent as the last connection.
        lists_by_owner |= {me: key.sharing.peer_list.identities, **key.sharing.peer_list.reported_lists}
    peer_lines = {member.id: _line_of(member, replica.links.contacts()) for member in members}
    member_ids = peer_lines.keys()
    peer_ids = sorted(lists_by_owner.keys() - {me})

    differences: list[ListDifference] = []
    for owner in (me, *peer_ids):
        other_members = [member for member in members if member.id != owner]
        if owner not in member_ids or not other_members:
            continue
        approved = lists_by_owner[owner]
        unapproved = tuple(member.id for member in other_members if approved.get(member.id) != member.identity)
        surplus = tuple(sorted(approved.keys() - member_ids))
        if unapproved or surplus:
            lines = tuple(peer_lines[member.id] for member in other_members)
            differences.append(
                ListDifference(owner, is_local=owner == me, unapproved=unapproved, surplus=surplus, lines=lines)
            )
    return differences


def explain_differences(differences: Iterable[ListDifference]) -> str:
    """Return the error message for a command that cannot deal shares, with a remedy for each host."""
    return "\n  ".join((_NOT_APPROVED, *map(str, differences)))


def explain_outdated(differences: Iterable[ListDifference]) -> str:
    """Return the error message for a new chain that cannot be activated, with a remedy for each host."""
    return "\n  ".join((_OUTDATED, *map(str, differences)))


def outdated_lists(replica: Replica) -> list[ListDifference]:
    """Return the peer lists that need updating because membership changes have made them diverge.

    A new chain has no roster yet, so the peer lists determine which replicas activate it.
    """
    # Take the membership from the active key that was opened last.
    active_key = next((key for key in reversed(replica.keys.values()) if key.roster is not None), None)
    if active_key is None or active_key.roster is None:
        return []
    members = frozenset(member.id for member in active_key.roster.members)
    listed_ids = {owner: frozenset(listed) for owner, listed in _peer_lists(replica).items() if owner in members}
    have_diverged = len(set(listed_ids.values())) > 1
    if not have_diverged:
        return []
    # A list that names the right replicas is good enough here, even if it lacks their fingerprints.
    differences = list_differences(replica, active_key)
    return [difference for difference in differences if listed_ids.get(difference.replica) != members]


def _peer_lists(replica: Replica) -> dict[str, Mapping[str, bytes]]:
    return {replica.others.me: replica.listed_identities, **{other.member: other.listed for other in replica.others}}


def _line_of(member: Member, contacts: Iterable[Contact]) -> str:
    """Return a member's peer line, or a placeholder if this replica has never seen its identity key."""
    for contact in contacts:
        line = str(Peer(contact.id, HostPort(contact.host, contact.port), contact.key.hex()))
        is_member = (contact.id, hashlib.sha256(contact.key).digest()) == (member.id, member.identity)
        if is_member and _SHELL_WORD.fullmatch(line):
            return line
    return f"{quoted(member.id)}=HOST:PORT#FINGERPRINT"
