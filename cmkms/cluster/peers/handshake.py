"""The peer handshake: compare two `Hello` messages, and decline the session if the replicas are incompatible.

We compare protocol versions and IDs and, until the guards are activated, peer lists and fingerprints. A difference in a
single chain does not prevent a session. The operators of both replicas see the reason, so it names both.
"""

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
            f"no protocol version in common: {member} supports {_range(oldest, newest)}, but {ours.member_id} "
            f"supports {_range(ours.oldest_version, ours.newest_version)}. These releases cannot run in one "
            "cluster; stop every replica that runs the older one, and then upgrade them"
        )


def check_hello(ours: Hello, theirs: Hello, member: str) -> None:
    """Raise `SessionDeclinedError` if the two hellos disagree. `member` is the ID that TLS authenticated."""
    _check_id(ours, theirs, member)
    _check_members(ours, theirs)


def _check_id(ours: Hello, theirs: Hello, member: str) -> None:
    """Raise unless the hello names the authenticated member. The cases differ only in their explanation."""
    claimed_id = theirs.member_id
    if claimed_id == member:
        return
    if claimed_id == ours.member_id:
        raise SessionDeclinedError(
            f"the replica with the identity of {member} claims to be {claimed_id}, which is this replica's own ID"
        )
    our_ids = [entry.id for entry in ours.members]
    if claimed_id not in our_ids:
        listed = ", ".join(our_ids)
        raise SessionDeclinedError(
            f"the replica with the identity of {member} claims to be {claimed_id!r}, but {ours.member_id} lists only "
            f"{listed}"
        )
    raise SessionDeclinedError(
        f"the replica with the identity of {member} claims to be {claimed_id}: either IDs or fingerprints are mixed "
        "up in a peer list, or a home directory was copied"
    )


def _check_members(ours: Hello, theirs: Hello) -> None:
    """Compare the peer lists, but only until a guard is active. After that, the roster defines the members."""
    if any(report.phase is GuardPhase.ARMED for report in (*ours.guards, *theirs.guards)):
        return
    our_ids = [member.id for member in ours.members]
    their_ids = [member.id for member in theirs.members]
    list_each_other = ours.member_id in their_ids and theirs.member_id in our_ids
    if not list_each_other:
        return  # They met through a third replica's announcement, and are not being activated together.
    if sorted(our_ids) != sorted(their_ids):
        raise SessionDeclinedError(
            f"the peer lists differ: {theirs.member_id} has {_listed(their_ids)}, but {ours.member_id} has "
            f"{_listed(our_ids)}; use the same list on every replica"
        )
    our_pins = {member.id: member.pin for member in ours.members}
    for member in theirs.members:
        pin = our_pins[member.id]
        if pin and member.pin and pin != member.pin:
            raise SessionDeclinedError(
                f"the fingerprints for {member.id} differ: {theirs.member_id} has {member.pin}, but {ours.member_id} "
                f"has {pin}; run `cmkms identity show` on {member.id} to get the correct one"
            )


def _range(oldest: int, newest: int) -> str:
    return str(oldest) if oldest == newest else f"{oldest} to {newest}"


def _listed(ids: list[str]) -> str:
    return ", ".join(sorted(ids)) or "nobody"
