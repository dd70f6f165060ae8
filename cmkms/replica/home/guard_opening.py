"""Open or create a guard file, or explain why it must not be used.

A new guard is a file with a fresh random ID and no members. `replica/membership/activation_rules.py`
defines the agreement that the replicas must reach to activate it. Each replica then calls `Guard.bind` and
`Guard.activate`, which first writes the marker in `priv/`. Every step is durable before the next begins, so a process
that is killed resumes where it left off.
"""

import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import replace
from nacl.utils import random as random_bytes

from cmkms.core.errors import CmkmsError, DiskError, OperatorError
from cmkms.core.files import read_bounded
from cmkms.core.guard.activation_marker import (
    ExpectedGuard,
    ExpectedGuardError,
    GuardRefusedError,
    members_in,
    read_expected_guard,
    readable_expected_guard,
    write_expected_guard,
)
from cmkms.core.guard.disabled import DisabledReason, DisabledState, read_disabled
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.host import GuardHost
from cmkms.core.guard.initial_watermark import UNKNOWN
from cmkms.core.guard.record_file import MAX_READ_BYTES, GuardFile, readable_record, survey
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster_id import FILE_ID_BYTES, FIRST_ROSTER, NO_ROSTER, Member, first_roster
from cmkms.core.guard.verifier import GuardClocks
from cmkms.core.membership.files import read_legacy_change, read_rosters, voted_for
from cmkms.core.membership.rules import RosterError
from cmkms.core.membership.signed_statements import MembershipProof
from cmkms.core.membership.voting import VotingGuard
from cmkms.core.votes.hrs import NEVER
from cmkms.core.votes.names import ChainId, KeyId, chain_of, number_of
from cmkms.keys.guard_files import (
    GuardFiles,
    find_unknown_signature,
    last_known_signature,
    load_last_issued,
    predates_roster,
    read_home_state,
)
from cmkms.monitoring.chain_status import GuardState
from cmkms.problems import Problem, problem_of
from cmkms.problems.guards import (
    ForeignGuard,
    FoundersUnlisted,
    GuardCorrupt,
    GuardDisabled,
    GuardLost,
    GuardRestored,
    KeyHasAnotherName,
    MarkerLost,
    MarkerMismatch,
    OtherConsensusKey,
    OtherIdentity,
    PeerListShortened,
    PromisesLost,
    RenewGuardHint,
    ReplaceGuardHint,
    ReplicaRemoved,
    StateAhead,
    StateAheadOfCluster,
    StateUnreadable,
)
from cmkms.problems.membership import GuardAwaitsMembers, GuardNotActivated, Inactive
from cmkms.replica.home.guard_index import GuardIndex

SYSTEM_CLOCKS: Final = GuardClocks(wall=time.time, monotonic=lambda: time.clock_gettime(time.CLOCK_BOOTTIME))
SIGNED_ELSEWHERE: Final = "another signer has signed with this key; nothing at or below that point will be signed"
UNNAMED: Final = ("others",)
"""Placeholder for other replicas that may be signing but are not named in any local file."""


def open_guard(
    files: GuardFiles,
    disk: Disk,
    host: GuardHost,
    notify: Callable[[str], object],
    *,
    clocks: GuardClocks = SYSTEM_CLOCKS,
    random: Callable[[int], bytes] = random_bytes,
    index: GuardIndex | None = None,
) -> VotingGuard:
    """Open the guard for `files`, creating its file if necessary.

    `notify` receives notices for the operator. A caller that opens many guards in one home should pass the same `index`
    each time.

    Returns:
        The guard, which is disabled if its contents cannot be trusted.

    Raises:
        GuardRefusedError, StateFileError, GuardBusyError, GuardUnopenedError, OperatorError: If the guard must not or
            cannot be opened.
        DiskError: If a new file cannot be written.
    """
    disabled_state = DisabledState(disk, files.home.disabled_file(files.key_id))
    if disabled_state.disabled is not None:
        return VotingGuard(files, None, disabled_state, clocks, host)  # A disabled guard's file is never opened.
    marker = read_expected_guard(files.marker_file)
    proofs = _read_proofs(files)
    try:
        file = GuardFile.open(disk, files.path)
    except FileNotFoundError:
        if objection := _creation_objection(files, marker, proofs, index or GuardIndex()):
            raise GuardRefusedError(objection) from None
        disk.make_dir(files.path.parent)
        GuardFile.create(disk, files.path, new_record(files, random))
        file = GuardFile.open(disk, files.path)
    except DiskError as error:
        disabled_state.disable(str(error), clocks.wall())
        return VotingGuard(files, None, disabled_state, clocks, host)
    try:
        marker = _repaired_marker(files, disk, file, marker, proofs, notify)
        guard = VotingGuard(files, file, disabled_state, clocks, host)
        return _resume(files, guard, file.record, marker, proofs, notify)
    except BaseException:
        file.close()
        raise


def refused_guard(files: GuardFiles, disk: Disk, host: GuardHost, error: GuardRefusedError) -> VotingGuard:
    """Return a placeholder for a refused guard, so that its replica can keep running. It opens no guard file."""
    disabled_state = DisabledState(disk, files.home.disabled_file(files.key_id))
    return VotingGuard(files, None, disabled_state, SYSTEM_CLOCKS, host, refused=error)


def new_record(files: GuardFiles, random: Callable[[int], bytes] = random_bytes) -> GuardRecord:
    file_id = random(FILE_ID_BYTES)
    return GuardRecord(
        files.key_id, files.member_id, files.key_hash, file_id, NO_ROSTER, 0, armed=False, hrs=NEVER, sign_bytes=None,
        accepted_at=0,
    )  # fmt: skip


def _read_proofs(files: GuardFiles) -> tuple[MembershipProof, ...]:
    """Read the home's membership proofs. An unreadable file proves nothing, so it is treated as empty."""
    try:
        return read_rosters(files)
    except OperatorError:
        return ()


def _repaired_marker(
    files: GuardFiles,
    disk: Disk,
    file: GuardFile,
    marker: ExpectedGuard | None,
    proofs: tuple[MembershipProof, ...],
    notify: Callable[[str], object],
) -> ExpectedGuard | None:
    """Check that the guard may be used, and return its activation marker, which is recreated if it is missing.

    Raises:
        GuardRefusedError: If the guard must not sign.
    """
    for damage in file.damage:
        notify(f"repaired a damaged copy of the guard record from the intact one ({damage})")
    if objections := _objections(files, file.record, marker, proofs):
        raise GuardRefusedError(objections[0])
    if marker is not None:
        return marker
    marker = reconstruct_marker(files, file.record, proofs)
    if marker is not None:
        write_expected_guard(files, disk, file.record, marker.link, marker.members)
        notify(f"{files.marker_file} was missing and has been recreated")
    return marker


def _resume(
    files: GuardFiles,
    guard: VotingGuard,
    record: GuardRecord,
    marker: ExpectedGuard | None,
    proofs: tuple[MembershipProof, ...],
    notify: Callable[[str], object],
) -> VotingGuard:
    """Resume a guard whose process may have crashed between any two writes.

    Several files may therefore record a membership. In order of precedence:

    1. A proven roster that this guard has not installed yet. The sender assumes that it has been installed.
    2. The marker (or an equivalent file) for the roster in the guard's record. The guard is active, or was about to be.
    3. Neither: the guard is between two rosters and keeps its promises, or it has not been activated yet.
    """
    if _finish_installing(guard, record, proofs):
        notify(f"ready: membership version {guard.record.roster_id if guard.record else record.roster_id}")
        return guard
    if marker is not None and marker.roster_id == record.roster_id:
        if not record.armed:
            # Rewrite the marker, because it may have reached only the page cache.
            guard.resume(last_known_signature(files, record))
            notify(f"ready: membership version {record.roster_id}, watermark {record.hrs}")
            return guard
        # The state file may show that another signer has signed past the guard.
        if (later_signature := last_known_signature(files, record)) != UNKNOWN:
            guard.raise_to(later_signature.hrs, later_signature.sign_bytes, elsewhere=True)
            notify(f"{SIGNED_ELSEWHERE} ({later_signature.hrs})")
        return guard
    is_between_rosters = record.roster_id.number > FIRST_ROSTER
    if is_between_rosters and guard.closed is None:
        # The guard has promised or voted, but no file records for what, so it could contradict itself.
        raise GuardRefusedError(PromisesLost(files.key_id, files.marker_file, recovery_hint(files)))
    if is_between_rosters or files.joins_file.exists():
        guard.wait_for_roster()
    return guard


def _finish_installing(guard: VotingGuard, record: GuardRecord, proofs: tuple[MembershipProof, ...]) -> bool:
    """Install the newest proven roster if a process crashed between writing the proof and installing the roster.

    No peer would send that proof again.

    Returns:
        True if a roster was installed.
    """
    if not proofs:
        return False
    is_installed = record.armed and proofs[-1].roster.id == record.roster_id
    if is_installed:
        return False
    try:
        guard.install(None, proofs)
    except RosterError:
        return False
    return True


def reconstruct_marker(
    files: GuardFiles, record: GuardRecord, proofs: tuple[MembershipProof, ...]
) -> ExpectedGuard | None:
    """Rebuild an active guard's marker from other files in the home, or return None if that is impossible."""
    if not record.armed:
        return None
    for proof in proofs:
        roster = proof.roster
        if roster.id == record.roster_id:
            return ExpectedGuard(roster.id, roster.link, roster.members)
    change = read_legacy_change(files)
    if change is not None and change.after == record.roster_id and files.member(record) in change.members:
        return ExpectedGuard(change.after, change.link, change.members)
    # A standalone replica's first roster follows from the record itself.
    standalone = ExpectedGuard(record.roster_id, NO_ROSTER.hash, (files.member(record),))
    return None if standalone.mismatch(record) else standalone


# ----------------------------------------------------------------------------------------------------------- objections


def _objections(
    files: GuardFiles, record: GuardRecord, marker: ExpectedGuard | None, proofs: tuple[MembershipProof, ...]
) -> tuple[Problem, ...]:
    """Return every reason to refuse a readable guard file, most serious first. If there are none, it is usable."""
    objections: list[Problem | None] = []
    if record.key_id != files.key_id:
        objections.append(ForeignGuard(files.path, "chain", record.key_id, files.key_id, recovery_hint(files)))
    if record.member_id != files.member_id:
        objections.append(ForeignGuard(files.path, "replica", record.member_id, files.member_id, recovery_hint(files)))
    if record.key_hash != files.key_hash:
        objections.append(key_objection(files))
    if marker is not None:
        objections.append(_marker_objection(files, record, marker))
    elif record.armed and reconstruct_marker(files, record, proofs) is None:
        objections.append(MarkerLost(files.path, files.marker_file, files.home.identity_file, recovery_hint(files)))
    objections.append(_peer_list_objection(files, proofs))
    if record.armed and files.is_standalone:
        # In a cluster, a guard may legitimately lag behind signatures that peers reported, and it catches up on its
        # own.
        objections.append(_rollback_objection(files, record))
    if record.armed or marker is not None:
        # Any other guard keeps rereading the state file while it waits for its peers to activate.
        try:
            objections.append(state_objection(files, record))
        except CmkmsError as error:
            objections.append(StateUnreadable(str(error)))
    return tuple(reason for reason in objections if reason)


def _why_lost(files: GuardFiles, marker: ExpectedGuard | None) -> Problem | None:
    """Return why a missing guard must not be recreated, or None if no guard was ever activated."""
    return None if marker is None else GuardLost(files.key_id, files.marker_file, files.path, recovery_hint(files))


def _creation_objection(
    files: GuardFiles, marker: ExpectedGuard | None, proofs: tuple[MembershipProof, ...], index: GuardIndex
) -> Problem | None:
    """Return the reason, if any, why a new guard must not be created for this key."""
    if objection := _peer_list_objection(files, proofs):
        return objection
    if objection := _why_lost(files, marker):
        return objection
    return _under_another_name(files, index)


def _under_another_name(files: GuardFiles, index: GuardIndex) -> Problem | None:
    """Refuse a key that has a guard under another name (even if removed), since two guards could double-sign."""
    for path, record in index.guards_beside(files.home, files.key_id):
        if record.key_hash == files.key_hash and record.key_id != files.key_id:
            return KeyHasAnotherName(files.key_id, record.key_id, path)
    return None


def key_objection(files: GuardFiles) -> Problem:
    """Refuse a guard that belongs to another key. It keeps its watermark in case the old key is used again."""
    init_command = "cmkms init --standalone" if files.is_standalone else "cmkms cluster init --key FILE"
    return OtherConsensusKey(files.key_id, files.path, init_command)


def _marker_objection(files: GuardFiles, record: GuardRecord, marker: ExpectedGuard) -> Problem | None:
    """Return a problem if the activation marker describes another identity or another guard."""
    member = marker.member(files.member_id)
    if member is None or member.identity != files.identity:
        return OtherIdentity(files.home.identity_file)
    # A guard that has left the marker's roster for a later one, but is not yet active in it, differs only in its roster
    # ID.
    is_between_rosters = not record.armed and record.roster_id.number > marker.roster_id.number
    comparable = replace(record, roster_id=marker.roster_id) if is_between_rosters else record
    mismatch = marker.mismatch(comparable)
    if not mismatch:
        return None
    return MarkerMismatch(files.path, files.marker_file, str(mismatch), recovery_hint(files))


def _peer_list_objection(files: GuardFiles, proofs: tuple[MembershipProof, ...]) -> Problem | None:
    """Return the reason, if any, why the peer list is unsafe for this guard.

    A standalone replica queries no other guards, so its guard must be the only guard. In a cluster, the roster rather
    than the configuration determines which guards are queried. However, a peer that started an activation with this
    guard may have finished it and be signing, so it must stay in the peer list until this guard is active.
    """
    if not files.is_standalone:
        return _unlisted_founders(files)
    others = _others_that_sign(files, proofs)
    return PeerListShortened(files.member_id, others, files.key_id, files.chain_id) if others else None


def _unlisted_founders(files: GuardFiles) -> Problem | None:
    """Return a problem if the peer list omits a replica with which this guard has an unfinished activation."""
    record = readable_record(files.path)
    was_activated = files.marker_file.exists() or (record is not None and record.armed)
    if was_activated or files.joins_file.exists():
        return None  # No activation will follow, so these names do not matter.
    is_rotated = number_of(files.key_id) > 1
    if is_rotated and record is not None:
        return None  # A rotated key is activated with its predecessor's members, not the peer list.
    missing = [member.id for member in members_in(files.founders_file, None) if member.id not in files.members]
    if not missing:
        return None
    return FoundersUnlisted(tuple(missing))


def _rollback_objection(files: GuardFiles, record: GuardRecord) -> Problem | None:
    """Return a problem if the last saved signature is above the guard's watermark, as after a restore."""
    issued = load_last_issued(files)
    if issued is None or issued.hrs <= record.hrs:
        return None
    if predates_roster(issued, record.roster_id.number):
        return None  # The signature may predate a watermark reset.
    file = files.home.last_issued_file(files.key_id)
    return GuardRestored(files.key_id, record.hrs, file, issued.hrs, recovery_hint(files))


def state_objection(files: GuardFiles, record: GuardRecord) -> Problem | None:
    """Return the reason, if any, why the home's state file rules out using this active guard.

    A state file with a signature proves its height, and simply raises the guard. A file without a signature is only an
    operator's claim, and a wrong height could keep the key from ever signing again, so we refuse it. We also refuse a
    different signature at an HRS where this guard has already accepted a vote.

    Raises the same errors as `read_home_state`.
    """
    state = read_home_state(files)
    if state is None or not record.armed:
        return None
    discrepancy = find_unknown_signature(state, record)
    if not discrepancy:
        return None
    if state.signature is not None and state.hrs > record.hrs:
        return None  # The signature proves the height, so the guard is simply raised.
    # A cluster needs different advice, because the peers are unaware of the file and would sign the same heights again.
    problem_type = StateAhead if files.is_standalone else StateAheadOfCluster
    return problem_type(files.state_file, state.hrs, str(discrepancy), files.home.path, files.chain_id)


def recovery_hint(files: GuardFiles) -> Problem:
    """Return instructions for replacing an unusable guard."""
    home = files.home.path
    return ReplaceGuardHint(home, files.chain_id) if files.is_standalone else RenewGuardHint(home, files.member_id)


def member_ids(files: GuardFiles) -> tuple[str, ...]:
    """Return the members that this guard last signed with or, before activation, the IDs in the peer list."""
    marker = readable_expected_guard(files.marker_file)
    return files.members if marker is None else tuple(member.id for member in marker.members)


def others_that_sign(files: GuardFiles) -> tuple[str, ...]:
    """Return the peers whose guards may be signing, according to this home. Empty for a standalone replica.

    This covers the members of the last roster in which the local guard was active, of all later rosters, and of any
    roster that it voted for. It also covers the replicas with which it is bound to an activation, because they may have
    activated without it.
    """
    return _others_that_sign(files, _read_proofs(files))


def _others_that_sign(files: GuardFiles, proofs: tuple[MembershipProof, ...]) -> tuple[str, ...]:
    """Return the peers whose guards may be signing, or `UNNAMED` if there may be some that this home cannot name."""
    marker = readable_expected_guard(files.marker_file)
    record = readable_record(files.path)
    if marker is None and record is not None:
        marker = reconstruct_marker(files, record, proofs)

    # Collect the members of the guard's last roster, or of its unfinished activation, and of all later rosters.
    last_active_number = 0 if marker is None else marker.roster_id.number
    members = members_in(files.founders_file, None) if marker is None else marker.members
    members += _members_since(files, last_active_number, proofs)
    if others := {member.id for member in members} - {files.member_id}:
        return tuple(sorted(others))

    # The guard may have joined, or been activated with, other members that no file in this home names anymore.
    if record is not None and record.roster_id.number > last_active_number:
        standalone_roster = first_roster(files.key_id, files.key_hash, files.member(record))
        if record.roster_id != standalone_roster:
            return UNNAMED
    if marker is None and files.joins_file.exists():
        return UNNAMED
    return ()


def _members_since(files: GuardFiles, number: int, proofs: tuple[MembershipProof, ...]) -> tuple[Member, ...]:
    """Return the members of all known rosters after `number`, whether installed or only voted for."""
    rosters = (*(proof.roster for proof in proofs), *voted_for(files))
    members: list[Member] = []
    for roster in rosters:
        if roster.number > number:
            members += roster.members
    change = read_legacy_change(files)
    if change is not None and change.number >= number:  # A change has the number of the roster that it leaves.
        members += change.members
    return tuple(members)


# ----------------------------------------------------------------------------------------------------------- inspection


class GuardReport(Struct, frozen=True):
    """The result of inspecting a guard."""

    key_id: KeyId
    path: Path
    record: GuardRecord | None
    disabled: DisabledReason | None
    damage: tuple[str, ...]
    problems: tuple[Problem, ...]
    """Empty if the guard would open and accept votes."""
    members: tuple[str, ...] = ()
    """The IDs of its roster's members in order, if the marker lists them."""
    successors: tuple[str, ...] = ()
    """The current members, if this replica has been removed."""

    @property
    def chain_id(self) -> ChainId:
        return chain_of(self.key_id)

    @property
    def state(self) -> str:
        """One of "missing", "unbound", "bound", "moved", "armed" or "fused". See `problems` for other faults."""
        if self.disabled is not None:
            return GuardState.DISABLED
        if self.record is None:
            return "missing"
        if self.record.armed:
            return GuardState.ACTIVE
        if self.record.roster_id.number > FIRST_ROSTER:
            return GuardState.CHANGING_MEMBERSHIP
        return GuardState.ACTIVATING if self.record.roster_id.number == FIRST_ROSTER else "unbound"


def inspect_guard(files: GuardFiles) -> GuardReport:
    """Inspect a guard without locking or writing, which is safe while a signer is running.

    Problems with the guard are returned in the report, never raised.
    """
    problems: list[Problem | None] = []
    record = None
    marker = None
    damage: tuple[str, ...] = ()
    successors: tuple[str, ...] = ()
    disabled = read_disabled(files.home.disabled_file(files.key_id))
    if disabled is not None:
        problems.append(GuardDisabled(disabled.reason))
    try:
        marker = read_expected_guard(files.marker_file)
    except ExpectedGuardError as error:
        problems.append(problem_of(error))
    try:
        contents = survey(read_bounded(files.path, MAX_READ_BYTES))
        record = contents.highest
        damage = contents.damage
        if record is not None:
            proofs = _read_proofs(files)
            successors = _members_after_removal(files, record, proofs)
            problems.append(_why_not_armed(files, record, successors))
            problems += _objections(files, record, marker, proofs)
        if contents.corruption:
            problems.append(GuardCorrupt(str(contents.corruption)))
    except FileNotFoundError:
        problems.append(_why_lost(files, marker) or Inactive())
    except CmkmsError as error:
        problems.append(problem_of(error))
    members = () if marker is None else tuple(member.id for member in marker.members)
    reported = tuple(problem for problem in problems if problem)
    return GuardReport(files.key_id, files.path, record, disabled, damage, reported, members, successors)


def _members_after_removal(
    files: GuardFiles, record: GuardRecord, proofs: tuple[MembershipProof, ...]
) -> tuple[str, ...]:
    """Return the current members if this replica has been removed, otherwise an empty tuple."""
    if record.armed or not proofs:
        return ()
    current_members = tuple(member.id for member in proofs[-1].roster.members)
    return () if files.member_id in current_members else current_members


def _why_not_armed(files: GuardFiles, record: GuardRecord, successors: tuple[str, ...]) -> Problem | None:
    """Return why the guard is inactive, or None if it is active. `successors` is as in `GuardReport`."""
    if record.armed:
        return None
    if successors:
        return ReplicaRemoved(successors, files.key_id)
    if record.roster_id == NO_ROSTER:
        return GuardNotActivated(files.chain_id)
    return GuardAwaitsMembers(record.roster_id)
