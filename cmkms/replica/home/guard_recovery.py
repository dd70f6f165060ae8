"""Offline guard maintenance and recovery: import or export a sign state, or replace a stopped replica's guard.

Every operation locks the home directory and the guard, so it cannot run alongside a signer. No operation lets a guard
start below a watermark recorded in its home, unless the operator confirms that the chain was reset.
"""

import time
from collections.abc import Generator
from contextlib import closing, contextmanager
from pathlib import Path
from shlex import quote

from msgspec import Struct
from msgspec.structs import replace

from cmkms.config.home import HomeLock
from cmkms.config.rotated_keys import read_rotated_keys
from cmkms.core.errors import OperatorError
from cmkms.core.guard.activation_marker import (
    ExpectedGuard,
    GuardRefusedError,
    readable_expected_guard,
    write_expected_guard,
)
from cmkms.core.guard.disk_operations import AlreadyLockedError, Disk
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.liveness_marker import LivenessMarker
from cmkms.core.guard.record_file import GuardBusyError, GuardFile, readable_record
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Roster, Watermark
from cmkms.core.guard.roster_id import FIRST_ROSTER, NO_ROSTER, Member, key_hash, majority
from cmkms.core.guard.status import GuardPhase
from cmkms.core.key import GuardedKey, Unsignable, granted_by
from cmkms.core.membership.files import read_rosters, roster_of, store_rosters
from cmkms.core.membership.rules import FIRST_BALLOT
from cmkms.core.membership.signed_statements import Approval, Machine, MembershipProof, MembershipVote, Sign
from cmkms.core.votes.hrs import HRS, MAX_HEIGHT, NEVER, end_of
from cmkms.core.votes.names import keys_of
from cmkms.keys.consensus import ConsensusKey
from cmkms.keys.guard_files import (
    GuardFiles,
    load_last_issued,
    predates_roster,
    read_home_state,
    store_last_issued,
    write_joins_note,
)
from cmkms.keys.state_file import SignState
from cmkms.problems import Problem
from cmkms.problems.guards import OneGuardOfSeveral
from cmkms.replica.home.guard_opening import (
    SYSTEM_CLOCKS,
    inspect_guard,
    member_ids,
    new_record,
    open_guard,
    others_that_sign,
    reconstruct_marker,
    recovery_hint,
)
from cmkms.replica.home.offline_host import OFFLINE, OfflineMarker

# ---------------------------------------------------------------------------------------------------- import and export


class WatermarkChange(Struct, frozen=True):
    """The result of an import: the watermark before and after it."""

    before: HRS
    after: HRS
    sealed: bool
    """Whether the HRS `after` is blocked, because the guard holds no vote there."""
    moved: bool
    """Whether the import changed the watermark."""


def import_state(files: GuardFiles, disk: Disk, path: Path) -> WatermarkChange:
    """Raise the guard's watermark to that of the state file at `path`. The watermark is never lowered.

    May raise `StateFileError`, `LowersWatermarkError`, `GuardRefusedError`, `HomeLockedError` or `DiskError`.
    """
    state = read_state(files, path)
    with _opened(files, disk, "cmkms state import") as guard:
        hrs_before = _record_of(guard).hrs
        # A guard blocks the whole height once a block shows the other signer's vote, which leaves nothing to import.
        is_height_blocked = state.hrs < hrs_before == end_of(state.hrs.height)
        has_moved = not is_height_blocked and guard.raise_to(state.hrs, state.sign_bytes, elsewhere=True)
        record = _record_of(guard)
        if state.signature is not None and state.hrs == record.hrs:
            store_last_issued(files, disk, replace(state, roster_number=record.roster_id.number))
    return WatermarkChange(hrs_before, record.hrs, sealed=record.sign_bytes is None, moved=has_moved)


def explain_limits(files: GuardFiles) -> Problem | None:
    """Return a warning that only one of the cluster's guards was changed, or None for a standalone replica."""
    members = member_ids(files)
    return None if files.is_standalone else OneGuardOfSeveral(members, len(members), majority(len(members)))


def refuse_export(files: GuardFiles) -> None:
    """Raise `GuardRefusedError` if there is nothing to export. Works whether or not the replica is running."""
    report = inspect_guard(files)
    if report.successors:  # This replica has been removed, and the first problem names the current members.
        raise GuardRefusedError(f"{report.problems[0]}; run `cmkms state export` there")
    if report.disabled is None and not may_have_been_active(files):
        raise GuardRefusedError(f"this replica has not signed for chain {files.key_id}: {report.problems[0]}")


def export_state(files: GuardFiles, key: ConsensusKey) -> SignState:
    """Return the sign state from which another signer can safely continue.

    The home is locked, because a state exported from a running signer would be stale immediately. A standalone replica
    recreates a missing signature, which is safe because its guard is the whole quorum and has accepted exactly these
    bytes. A cluster member signs nothing here, because the quorum may have accepted different bytes.

    Raises:
        GuardRefusedError: If the record may not be the latest, because the guard is disabled, damaged, copied or
            restored, or belongs to another replica.
    """
    with HomeLock(files.home, "cmkms state export"):
        report = inspect_guard(files)
        issued = load_last_issued(files)
    record = report.record
    if record is None or report.problems:
        # The highest readable record may be stale, and a node that continued from it would sign the latest height
        # again.
        raise GuardRefusedError(
            f"chain {files.key_id} has no usable guard to export from: {report.problems[0]}. The last signature "
            f"cannot be determined from this home directory. What to do: {recovery_hint(files)}"
        )
    if issued is not None and _predates_reset(issued, record):
        issued = None
    states = (issued, read_home_state(files))
    if current_states := [state for state in states if state is not None and state.hrs >= record.hrs]:
        # A signature can be ahead of the guard if the peers signed without it or a state file has not been applied yet.
        return max(current_states, key=lambda state: state.hrs)
    return _state_from_record(files, record, key)


def _predates_reset(issued: SignState, record: GuardRecord) -> bool:
    """Return True if a signature is above the watermark but from an earlier roster, as it is after a reset."""
    return issued.hrs > record.hrs and predates_roster(issued, record.roster_id.number)


def _state_from_record(files: GuardFiles, record: GuardRecord, key: ConsensusKey) -> SignState:
    """Return the guard's watermark as a sign state. Only a standalone replica includes the signature."""
    proofs = read_rosters(files)
    marker = readable_expected_guard(files.marker_file) or reconstruct_marker(files, record, proofs)
    if record.sign_bytes is None or not files.is_standalone or marker is None:
        return SignState(record.hrs)
    roster = roster_of(files, marker, proofs)
    # Offline commands have no event loop, so even a key in an HSM signs synchronously, and the callback runs at once.
    results: list[bytes | Unsignable] = []
    guarded_key = GuardedKey(key_hash(key.type_name, key.pub_key), lambda message, done: done(key.sign(message)))
    guarded_key.sign_vote(granted_by(record, record.sign_bytes, roster), results.append)
    (signature,) = results
    if not isinstance(signature, bytes):
        return SignState(record.hrs)
    return SignState(record.hrs, record.sign_bytes, signature)


@contextmanager
def _opened(files: GuardFiles, disk: Disk, command: str) -> Generator[Guard]:
    """Open an active guard, holding the home's lock so that no replica can use it at the same time."""
    with HomeLock(files.home, command):
        # Ignore the home's state file. It may be the very one being imported, and must not block the import by being
        # ahead of the guard.
        without_state = replace(files, state_file=files.path.with_name("no-state-file"))
        if not files.path.exists() and not files.marker_file.exists():
            raise GuardRefusedError(_not_activated(files))
        guard = open_guard(without_state, disk, OFFLINE, lambda _note: None)
        try:
            if guard.disabled:
                problem = f"the guard for {files.key_id} is disabled ({guard.disabled.reason})"
                raise GuardRefusedError(f"{problem}. What to do: {recovery_hint(files)}")
            if guard.phase is not GuardPhase.ARMED:
                raise GuardRefusedError(_not_activated(files))
            guard.load_liveness(OfflineMarker)
            yield guard
        finally:
            guard.close()


def _not_activated(files: GuardFiles) -> str:
    return (
        f"the guard for chain {files.key_id} has not been activated; start all replicas and run `cmkms cluster "
        f"activate {quote(files.chain_id)} --from FILE` on one of them. If the others are already signing, run `cmkms "
        f"cluster renew-guard {files.member_id}` here instead, with all replicas running"
    )


def _record_of(guard: Guard) -> GuardRecord:
    if guard.record is None:
        raise GuardRefusedError("the guard has no readable record; see `cmkms guard replace --help`")
    return guard.record


def read_state(files: GuardFiles, path: Path) -> SignState:
    """Read a state file for this key.

    Raises:
        StateFileError: If the file is invalid.
        OperatorError: If the file does not exist.
    """
    state = read_home_state(files, path)
    if state is None:
        raise OperatorError(f"{path}: no such file")
    return state


def _check_height(height: int, *, lowest: int = 1) -> None:
    if not lowest <= height <= MAX_HEIGHT:
        raise OperatorError(f"invalid height {height}: must be between {lowest} and {MAX_HEIGHT}")


# --------------------------------------------------------------------------------------------- replacement in a cluster


def may_have_been_active(files: GuardFiles) -> bool:
    """Return True if the home's files suggest that a guard was ever active. If not, activation is safe.

    This is reliable because the marker is written before a guard becomes active, and a replaced guard leaves a join
    note behind.
    """
    marker = files.marker_file
    if marker.exists() or marker.is_symlink():
        return True
    if files.joins_file.exists() or load_last_issued(files) is not None:
        return True
    record = readable_record(files.path)
    return record is not None and (record.armed or record.roster_id.number > FIRST_ROSTER)


def give_up_guard(files: GuardFiles, disk: Disk) -> tuple[Path, ...]:
    """Lock the home and call `set_guard_aside`. Raises `HomeLockedError` if another process is using the home."""
    with HomeLock(files.home, "cmkms guard replace"):
        return set_guard_aside(files, disk)


def set_guard_aside(files: GuardFiles, disk: Disk, roster: Roster | None = None) -> tuple[Path, ...]:
    """Rename the guard's files and return their new paths. Safe to repeat after a crash.

    The next start creates a new guard. If the old one may have signed, a join note keeps the new one out of
    activations, and it accepts nothing until a membership change has blocked it up to the last signed height. The
    caller must hold the home's lock.

    `roster` is the membership that the new guard should join, which the peer list may not cover.

    Raises:
        GuardRefusedError: If the replica is standalone and may have signed.
        GuardBusyError: If a process is using the guard.
        DiskError: If a file cannot be written or renamed.
    """
    _refuse_if_busy(files, disk)
    may_have_signed = may_have_been_active(files)
    if files.is_standalone and (may_have_signed or others_that_sign(files)):
        _require_standalone(files)  # This raises a more specific error if the peer list was merely shortened.
        raise GuardRefusedError(f"there are no other guards to join; run {recovery_hint(files)}")
    if may_have_signed:
        write_joins_note(files, disk, roster)
    # Rename the rosters last. If the marker describes a standalone replica, they are the only evidence that others may
    # be signing.
    disabled_file = files.home.disabled_file(files.key_id)
    guard_files = (files.path, disabled_file, files.marker_file, files.change_file, files.rosters_file)
    return tuple(_set_aside(disk, path, "given-up") for path in guard_files if path.exists() or path.is_symlink())


def restart_activation(files: GuardFiles, disk: Disk) -> Path:
    """Rename an inactive guard so that the next start creates a new guard, and return its new path.

    The new guard has a different file ID, so an activation that involves the old guard can never finish.

    Raises:
        GuardRefusedError: If the guard does not exist or may have accepted votes.
        HomeLockedError, GuardBusyError: If another process is using the home or the guard.
        DiskError: If the file cannot be renamed.
    """
    with HomeLock(files.home, "cmkms cluster retry-activation --restart"):
        _refuse_if_busy(files, disk)
        if may_have_been_active(files):
            raise GuardRefusedError(
                f"cannot restart the activation of chain {files.key_id}: its guard has already been activated or "
                "replaced, or is joining the cluster. A guard that may have accepted votes must never start over. If "
                f"it is unusable: {recovery_hint(files)}"
            )
        if not files.path.exists():
            raise GuardRefusedError(
                f"chain {files.key_id} has no guard on this replica; one will be created at the next start"
            )
        return _set_aside(disk, files.path, "restarted")


def _set_aside(disk: Disk, path: Path, label: str) -> Path:
    aside = path.with_name(f"{path.name}.{label}-at-{int(time.time())}")
    disk.rename(path, aside)
    return aside


def _refuse_if_busy(files: GuardFiles, disk: Disk) -> None:
    """Raise `GuardBusyError` if a process is using the old guard. Other faults are expected and ignored."""
    try:
        disk.open_locked(files.path).close()
    except AlreadyLockedError as error:
        raise GuardBusyError(
            f"{error}; two signers in one home directory could double-sign, so stop the other process first"
        ) from error
    except OSError:
        return


# ----------------------------------------------------------------------------------------------- standalone replacement


class Replacement(Struct, frozen=True):
    """The plan for `replace_guard`."""

    source: Path | int
    """The state file or the height that the operator gave as the starting point."""
    readable: GuardRecord | None
    """The old guard's record, if it can still be read."""
    seal: HRS
    """The HRS at or below which the new guard never signs."""
    origin: str
    """A description of `source`, for messages."""
    lowers: bool = False
    """Whether `seal` may be below the last signature, because a testnet was reset with the same chain ID."""
    state: SignState | None = None
    """The contents of the state file, or None if `source` is a height."""


def plan_replacement(files: GuardFiles, source: Path | int, *, lowers: bool = False) -> Replacement:
    """Plan a new guard for a standalone replica, starting above a state file or a height.

    The new guard never signs at or below that point.

    Raises:
        GuardRefusedError: If the home records a later signature and `lowers` is not set.
        StateFileError: If the state file is invalid.
    """
    _require_standalone(files)
    state = None
    if isinstance(source, Path):
        state = read_state(files, source)
        starting_hrs = state.hrs
        origin = f"{source.name} (at {state.hrs})"
    else:
        _check_height(source, lowest=0 if lowers else 1)
        starting_hrs = end_of(source)
        origin = f"the height given by the operator (--above {source})"
    old_record = readable_record(files.path)
    issued = load_last_issued(files)
    if lowers:
        check_may_lower(files.state_file)
        return Replacement(source, old_record, starting_hrs, origin, lowers=True, state=state)
    if starting_hrs == NEVER:
        raise GuardRefusedError(
            f"{origin} claims that the key has never signed, which cannot be true of an activated guard"
        )
    # The new guard must not start below anything that this home proves was accepted or signed.
    issued_file = files.home.last_issued_file(files.key_id)
    lower_bounds = {
        "the old guard's record is still readable and has the watermark": old_record.hrs if old_record else NEVER,
        f"{issued_file} holds a signature at": issued.hrs if issued else NEVER,
    }
    for evidence, hrs in lower_bounds.items():
        if hrs > starting_hrs:
            raise GuardRefusedError(
                f"{evidence} {hrs}, which is above {starting_hrs}; the starting point is too low, and more may have "
                "been signed since. Choose a height above the chain's latest block"
            )
    return Replacement(source, old_record, starting_hrs, origin, state=state)


def replace_guard(files: GuardFiles, disk: Disk, plan: Replacement, sign: Sign) -> GuardRecord:
    """Replace the guard, giving it a new file ID and roster and keeping a copy of the old file.

    This replica was the only member, so `sign` alone votes for the new roster with its identity key. The marker is
    written before the guard, so that after a crash the replica refuses to start until the command is run again.
    """
    with HomeLock(files.home, "cmkms guard replace"):
        _refuse_if_busy(files, disk)
        # Validate again, because the signer may have kept signing while the operator was reading the plan.
        if plan.lowers and readable_record(files.path) != plan.readable:
            raise GuardRefusedError("the guard has changed since this reset was planned. Nothing was changed")
        plan = plan_replacement(files, plan.source, lowers=plan.lowers)

        # Elect a roster whose only member is the new guard file.
        marker = readable_expected_guard(files.marker_file)
        record = new_record(files)
        proof = _elect_successor(files, marker, plan, files.member(record), sign)
        store_rosters(files, disk, (proof,))
        roster = proof.roster

        # Complete the new guard's record, and write the marker that expects it.
        lowered_at = int(time.time()) if plan.lowers else 0
        record = replace(record, roster_id=roster.id, armed=True, hrs=plan.seal, accepted_at=lowered_at)
        old_record = readable_record(files.path)
        if old_record is not None and old_record.key_hash == record.key_hash:
            record = replace(record, custody=old_record.custody)  # Replacing a guard does not reclaim its key.
        if not plan.lowers:
            # The key may have signed past the file or the given height.
            record = record.unproven_if_ours()
        write_expected_guard(files, disk, record, roster.link, roster.members)

        issued_file = files.home.last_issued_file(files.key_id)
        disabled_file = files.home.disabled_file(files.key_id)
        if plan.lowers and issued_file.exists():
            # Left in place, this file would rule out every lower height, both now and at the next replacement.
            _set_aside(disk, issued_file, "replaced")
        if plan.state is not None and plan.state.signature is not None:
            store_last_issued(files, disk, replace(plan.state, roster_number=roster.number))

        # Only now replace the guard file itself.
        disk.make_dir(files.path.parent)
        _keep_a_copy(files.path, disk)
        GuardFile.create(disk, files.path, record, lowers=plan.lowers)
        if plan.lowers:
            # The operator has confirmed that nothing is signed on the new chain, so the new guard has lost nothing.
            with closing(LivenessMarker(record.file_id)) as liveness:
                liveness.write(record, SYSTEM_CLOCKS.monotonic())
        if disabled_file.exists():
            _set_aside(disk, disabled_file, "replaced")
        return record


def _elect_successor(
    files: GuardFiles, marker: ExpectedGuard | None, plan: Replacement, member: Member, sign: Sign
) -> MembershipProof:
    """Return the proof of a roster that succeeds the lost guard's roster and contains only the new guard."""
    proofs = read_rosters(files)
    if marker is not None:
        before = roster_of(files, marker, proofs)
    elif proofs:
        before = max((proof.roster for proof in proofs), key=lambda roster: roster.number)
    else:
        # No file describes the lost roster, so build a stand-in from whatever the old record still shows.
        lost_id = plan.readable.roster_id if plan.readable else NO_ROSTER
        number = max(lost_id.number, FIRST_ROSTER)  # The successor must not pass for a roster that was never reset.
        before = Roster(files.key_id, files.key_hash, number, lost_id.hash, members=(member,), needed=1)
    begins = Watermark(plan.seal)
    roster = Roster(
        files.key_id,
        files.key_hash,
        number=before.number + 1,
        previous=before.id.hash,
        members=(member,),
        needed=1,
        begins=begins,
        lowered=plan.lowers,
    )
    vote = sign(MembershipVote(before.id.hash, FIRST_BALLOT, roster.id.hash))
    # As in a cluster, the approval records the time of the reset.
    approval = Approval(
        before.id.hash, (Machine(member.id, member.identity),), needed=1, at=int(time.time()), lowers_to=plan.seal
    )
    approvals = (sign(approval),) if plan.lowers else ()
    return MembershipProof(before, roster, FIRST_BALLOT, (vote,), approvals)


def _keep_a_copy(path: Path, disk: Disk) -> None:
    """Back up the guard file by copying it. The original must stay, because a repeated command reads it."""
    try:
        disk.create(path.with_name(f"{path.name}.replaced-at-{int(time.time())}"), path.read_bytes())
    except OSError:
        return  # The file is missing or unreadable.


def check_may_lower(state_file: Path) -> None:
    """Raise `GuardRefusedError` if the home has a state file, which would undo a watermark reset."""
    if state_file.exists():
        raise GuardRefusedError(f"{state_file} would raise the watermark again and undo the reset; remove it first")


def _require_standalone(files: GuardFiles) -> None:
    """Raise `GuardRefusedError` if other replicas rely on the lost records, which rules out a local repair."""
    others = others_that_sign(files) or tuple(member for member in files.members if member != files.member_id)
    if not others:
        return
    first_step = f"restore the peer list that includes {', '.join(others)}, and " if files.is_standalone else ""
    hint = recovery_hint(replace(files, members=(files.member_id, *others)))
    raise GuardRefusedError(
        f"a height or state file can be used only for a standalone replica, but {', '.join(others)} may also be "
        f"signing for chain {files.key_id}, so a guard recreated here could double-sign. What to do: "
        f"{first_step}{hint}. If none of them can ever sign again, the only option is to create new home directories "
        "and activate them above the last signed height"
    )


def set_unused_guards_aside(files: GuardFiles, disk: Disk) -> None:
    """Set aside the never-activated guard left under a renamed key's old ID, since a key has only one guard."""
    entries = read_rotated_keys(files.home)
    for key_id in keys_of(files.chain_id, entries):
        if not entries[key_id].is_deleted:
            continue
        record = readable_record(files.home.guard_file(key_id))
        if record is None:
            continue
        if record.key_hash == files.key_hash and record.roster_id == NO_ROSTER:
            set_guard_aside(replace(files, key_id=key_id), disk)
