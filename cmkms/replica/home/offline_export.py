"""Export the keys of a standalone replica that is stopped.

Its guards are the whole quorum, so they can stop the key from signing. They have no source of proof, however, so they
know an upper bound only while their liveness markers show them to be intact.
"""

from collections.abc import Generator, Sequence
from contextlib import ExitStack, closing, contextmanager

from msgspec.structs import replace

from cmkms.config.home import HomeLock
from cmkms.core.errors import OperatorError
from cmkms.core.guard.custody import Holder
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.status import GuardPhase
from cmkms.keys.guard_files import GuardFiles, find_unknown_signature, read_home_state
from cmkms.keys.state_file import SignState
from cmkms.replica.control.replies import ExportDoubt, ExportStatus
from cmkms.replica.home.guard_opening import open_guard, others_that_sign
from cmkms.replica.home.guard_recovery import export_state
from cmkms.replica.home.key_loading import LoadedKey
from cmkms.replica.home.offline_host import OFFLINE, OfflineMarker


class StoppedReplica:
    """The open guards of one chain's keys, beginning with the one in use, and what they know."""

    def __init__(self, guards: Sequence[Guard], status: ExportStatus) -> None:
        self._guards = guards
        self.status = status

    def stop_signing(self) -> None:
        """Record the export in every guard. Raises `DiskError` on failure."""
        for guard in self._guards:
            guard.mark_exported()


@contextmanager
def stopped_replica(keys: Sequence[LoadedKey]) -> Generator[StoppedReplica]:
    """Lock the home and open the guards of a chain's keys, which begin with the one in use.

    Raises:
        HomeLockedError: If the replica is running.
        OperatorError: If the replica is not standalone, or a guard is unusable.
    """
    states = [export_state(loaded.files, loaded.key) for loaded in keys]
    for loaded in keys:
        _require_standalone(loaded.files)
    with HomeLock(keys[0].files.home, "cmkms state export"), ExitStack() as stack:
        guards = []
        doubts = set[ExportDoubt]()
        for loaded in keys:
            # Opening the guard must not apply the home's state file, because a refused export changes nothing.
            files = replace(loaded.files, state_file=loaded.files.path.with_name("no-state-file"))
            guard = stack.enter_context(closing(open_guard(files, Disk(), OFFLINE, lambda _note: None)))
            record = guard.record
            if record is None or guard.phase is not GuardPhase.ARMED:
                raise OperatorError(f"the guard for {files.key_id} is unusable; see `cmkms guard show`")
            guard.load_liveness(OfflineMarker)
            guards.append(guard)
            states.append(SignState(record.hrs))  # The replica may have run since its state was read.

            is_retired = loaded is not keys[0] and record.is_exported
            pending_state = read_home_state(loaded.files)
            if not record.custody.is_ours and not is_retired:
                doubts.add(ExportDoubt.TAKEN if record.custody.holder is Holder.TAKEN else ExportDoubt.EXPORTED)
            elif record.is_unproven or (pending_state and find_unknown_signature(pending_state, record)):
                doubts.add(ExportDoubt.OTHER_SIGNER)
            elif guard.verifier.trust.has_doubt and not is_retired:
                doubts.add(ExportDoubt.LOST_VOTES)
        last = max(states, key=lambda state: (state.hrs, state.signature is not None))
        yield StoppedReplica(guards, ExportStatus(last=last, doubt=ExportDoubt.gravest(doubts)))


def _require_standalone(files: GuardFiles) -> None:
    if others := others_that_sign(files):
        raise OperatorError(
            f"this replica is stopped, and {', '.join(others)} could go on signing. Nothing was exported. Start a "
            "majority of the replicas without the node, and run this command again"
        )
