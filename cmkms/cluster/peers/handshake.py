"""Checks two hellos against each other, and returns why the replicas cannot talk. Pure.

Compared are versions, ids, `default_ttl` and, until the guards are activated, members and fingerprints. A difference in
one chain does not matter here. Both operators read the reason, so it names both replicas.
"""

from __future__ import annotations

from cmkms.cluster.peers.messages import Hello
from cmkms.core.guard.status import GuardPhase


def version_objection(ours: Hello, versions: tuple[int, int], member: str) -> str:
    """Return why this replica and `member` share no protocol version, or an empty string."""
    oldest, newest = versions
    if max(oldest, ours.oldest_version) <= min(newest, ours.newest_version):
        return ""
    return (
        f"no protocol version in common: {member} speaks {_range(oldest, newest)}, "
        f"{ours.member_id} speaks {_range(ours.oldest_version, ours.newest_version)}; "
        f"upgrade one release at a time, one replica after the other"
    )


def hello_objection(ours: Hello, theirs: Hello, member: str) -> str:
    """Return why this replica refuses a session after the hello `theirs`, or an empty string.

    `member` is the id that TLS has authenticated.
    """
    return _id_objection(ours, theirs, member) or _members_objection(ours, theirs) or _ttl_objection(ours, theirs)


def _id_objection(ours: Hello, theirs: Hello, member: str) -> str:
    named = theirs.member_id
    if named == member:
        return ""
    if named == ours.member_id:
        return f"the replica with the identity of {member} calls itself {named}, which is this replica's own id"
    if named not in {member.id for member in ours.members}:
        listed = ", ".join(member.id for member in ours.members)
        return f"the replica with the identity of {member} calls itself {named!r}; {ours.member_id} knows {listed}"
    return (
        f"the replica with the identity of {member} calls itself {named}: ids or fingerprints are mixed up in a peer "
        f"list, or a home was copied"
    )


def _members_objection(ours: Hello, theirs: Hello) -> str:
    """Compare the peer lists only until the first guard is armed: after that, the roster names the members."""
    if any(claim.phase is GuardPhase.ARMED for claim in (*ours.guards, *theirs.guards)):
        return ""
    our_ids, their_ids = [member.id for member in ours.members], [member.id for member in theirs.members]
    if ours.member_id not in their_ids or theirs.member_id not in our_ids:
        return ""  # They know each other by announcements, and are not activated together.
    if sorted(our_ids) != sorted(their_ids):
        return (
            f"the peer lists differ: {theirs.member_id} has {_listed(their_ids)}, "
            f"{ours.member_id} has {_listed(our_ids)}; make them the same on every replica"
        )
    our_pins = {member.id: member.pin for member in ours.members}
    for member in theirs.members:
        pin = our_pins[member.id]
        if pin and member.pin and pin != member.pin:
            return (
                f"the fingerprints of {member.id} differ: {theirs.member_id} has {member.pin}, {ours.member_id} has "
                f"{pin}; `cmkms identity show` on {member.id} prints the right one"
            )
    return ""


def _ttl_objection(ours: Hello, theirs: Hello) -> str:
    if ours.ttl_ms == theirs.ttl_ms:
        return ""
    return (
        f"default_ttl differs: {theirs.member_id} has {theirs.ttl_ms} ms, {ours.member_id} has {ours.ttl_ms} ms; "
        f"make it the same on every replica"
    )


def _range(oldest: int, newest: int) -> str:
    return str(oldest) if oldest == newest else f"{oldest} to {newest}"


def _listed(ids: list[str]) -> str:
    return ", ".join(sorted(ids)) or "nobody"
