"""The peer handshake: compare two `Hello` messages, and decline the session if the replicas are incompatible.

We compare protocol versions, IDs and `default_ttl` and, until the guards are activated, peer lists and fingerprints. A
difference in a single chain does not prevent a session. The operators of both replicas see the reason, so it names
both.
"""

from __future__ import annotations

from cmkms.cluster.peers.messages import Hello
from cmkms.core.errors import PeerError
from cmkms.core.guard.status import GuardPhase


class SessionDeclinedError(PeerError):
    """This replica declines a session. The error message is sent to the peer."""


def check_versions(ours: Hello, versions: tuple[int, int], member: str) -> None:
    """Raise `SessionDeclinedError` if this replica and `member` have no protocol version in common."""
    oldest, newest = versions
    if max(oldest, ours.oldest_version) > min(newest, ours.newest_version):
        raise SessionDeclinedError(
            f"no protocol version in common: {member} speaks {_range(oldest, newest)}, "
            f"{ours.member_id} speaks {_range(ours.oldest_version, ours.newest_version)}; "
            f"upgrade one release at a time, one replica after the other"
        )


def check_hello(ours: Hello, theirs: Hello, member: str) -> None:
    """Raise `SessionDeclinedError` if the two hellos disagree. `member` is the ID that TLS authenticated."""
    _check_id(ours, theirs, member)
    _check_members(ours, theirs)
    _check_ttl(ours, theirs)


def _check_id(ours: Hello, theirs: Hello, member: str) -> None:
    named = theirs.member_id
    if named == member:
        return
    if named == ours.member_id:
        raise SessionDeclinedError(
            f"the replica with the identity of {member} calls itself {named}, which is this replica's own id"
        )
    if named not in {member.id for member in ours.members}:
        listed = ", ".join(member.id for member in ours.members)
        raise SessionDeclinedError(
            f"the replica with the identity of {member} calls itself {named!r}; {ours.member_id} knows {listed}"
        )
    raise SessionDeclinedError(
        f"the replica with the identity of {member} calls itself {named}: ids or fingerprints are mixed up in a peer "
        f"list, or a home was copied"
    )


def _check_members(ours: Hello, theirs: Hello) -> None:
    """Compare the peer lists, but only until a guard is active. After that, the roster defines the members."""
    if any(claim.phase is GuardPhase.ARMED for claim in (*ours.guards, *theirs.guards)):
        return
    our_ids, their_ids = [member.id for member in ours.members], [member.id for member in theirs.members]
    if ours.member_id not in their_ids or theirs.member_id not in our_ids:
        return  # they met through announcements and are not being activated together
    if sorted(our_ids) != sorted(their_ids):
        raise SessionDeclinedError(
            f"the peer lists differ: {theirs.member_id} has {_listed(their_ids)}, "
            f"{ours.member_id} has {_listed(our_ids)}; make them the same on every replica"
        )
    our_pins = {member.id: member.pin for member in ours.members}
    for member in theirs.members:
        pin = our_pins[member.id]
        if pin and member.pin and pin != member.pin:
            raise SessionDeclinedError(
                f"the fingerprints of {member.id} differ: {theirs.member_id} has {member.pin}, {ours.member_id} has "
                f"{pin}; `cmkms identity show` on {member.id} prints the right one"
            )


def _check_ttl(ours: Hello, theirs: Hello) -> None:
    if ours.ttl_ms == theirs.ttl_ms:
        return
    raise SessionDeclinedError(
        f"default_ttl differs: {theirs.member_id} has {theirs.ttl_ms} ms, {ours.member_id} has {ours.ttl_ms} ms; "
        f"make it the same on every replica"
    )


def _range(oldest: int, newest: int) -> str:
    return str(oldest) if oldest == newest else f"{oldest} to {newest}"


def _listed(ids: list[str]) -> str:
    return ", ".join(sorted(ids)) or "nobody"
