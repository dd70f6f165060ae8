"""Record changes in a replica's status, write them to the history file, and notice when the disk cannot take them."""

import asyncio
import contextlib
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from cmkms import __version__
from cmkms.common.pacer import paced
from cmkms.common.steps import Steps
from cmkms.monitoring.history import History
from cmkms.monitoring.history_log import LOCAL, reports_of
from cmkms.monitoring.repeat_filter import RepeatFilter
from cmkms.monitoring.status import NodeStatus
from cmkms.monitoring.verdict import Severity
from cmkms.problems import Problem
from cmkms.problems.actions import current_platform
from cmkms.problems.host import DiskFull, DiskUnwritable
from cmkms.problems.manual import sections
from cmkms.replica.key.skipped_heights import AppliedConfirmation
from cmkms.replica.ports import Ports
from cmkms.replica.replica import Replica

HISTORY_SECONDS: Final = 2.0
"""How often the status is sampled for changes."""
STEADY_HISTORY_SECONDS: Final = 10.0
"""The sampling interval while nothing is changing."""
_MIN_FREE_BYTES: Final = 8 * 1024 * 1024
"""The free space below which a disk counts as full. Rewriting the largest history takes half of this."""


class HistoryWriter:
    """Records status changes in the history during one run of the replica."""

    def __init__(
        self, history: History, replica: Replica, status: Callable[[], Steps[NodeStatus]], ports: Ports
    ) -> None:
        self._history = history
        self._replica = replica
        self._status = status
        self._recent = ports.recent
        self._log = ports.environment.log
        self._is_loaded = False
        self._sampled_state: object = None
        self._next_sample_at = 0.0
        self._confirmations: dict[str, AppliedConfirmation] = {}
        """The last confirmation of each key that the history has."""
        self.problems: tuple[Problem, ...] = ()
        """The problem with the disk, if there is one."""

    async def run(self) -> None:
        """Record changes until canceled. Disk I/O runs in a thread, so a hung disk delays nothing else."""
        history = self._history
        reported = RepeatFilter()
        if not self._is_loaded:
            self._is_loaded = True  # Do not load the file again if this job restarts after a failure.
            await asyncio.to_thread(history.load)
            # Every verdict needs the manual, and an upgrade may remove this package's files while the replica runs.
            await asyncio.to_thread(sections, current_platform())
            history.note(Severity.NOTE, f"{self._replica.others.me} started (cmkms {__version__})")
        while True:
            await paced(self.sample(time.monotonic()))
            disk_full, error = await asyncio.to_thread(self._write)
            if error is not None and reported.should_log(str(error), time.monotonic()):
                self._log.warning("cannot write the history to disk", reason=str(error))
            problem: Problem | None = disk_full
            if problem is None and error is not None:
                problem = DiskUnwritable(history.path.parent, str(error.strerror))
            self.problems = (problem,) if problem else ()
            await asyncio.sleep(HISTORY_SECONDS * self._replica.slowdown)

    def _write(self) -> tuple[DiskFull | None, OSError | None]:
        """Check the free space and write any new entries. This call blocks."""
        full = None
        try:
            full = _check_space(self._history.path.parent)
            if not self._history.is_written:
                self._history.write()
        except OSError as error:
            return full, error
        return full, None

    def sample(self, now: float) -> Steps[None]:
        """Pass the status to the history. Building it is expensive, so skip that while nothing is changing."""
        history = self._history
        replica = self._replica
        self._follow_maintenance()
        self._note_confirmations()
        chains = [(key.on_chain.penalties, key.nodes.is_served) for key in replica.keys.values()]
        state = replica.change_count, chains  # A cheap summary, which serves only to detect a change.
        if state != self._sampled_state or not history.is_written or now >= self._next_sample_at:
            status = yield from self._status()
            self._sampled_state = state
            history.record_changes(status, self._recent.writes.sync_seconds)
            self._next_sample_at = now + STEADY_HISTORY_SECONDS * replica.slowdown if history.is_steady else now
        elif not all(is_served for _, is_served in chains):
            history.check_disks(self._recent.writes.sync_seconds)

    def _note_confirmations(self) -> None:
        for key_id, key in self._replica.keys.items():
            confirmed = key.skipped_heights.confirmed
            if confirmed is None or confirmed == self._confirmations.get(key_id):
                continue
            self._confirmations[key_id] = confirmed
            is_local = confirmed.replica == self._replica.others.me
            text = f"an operator on {confirmed.replica} confirmed height {confirmed.height} of {key_id} as unsigned"
            self._history.note(Severity.WARNING, text, LOCAL if is_local else reports_of(confirmed.replica))

    def _follow_maintenance(self) -> None:
        """Adopt the peers' maintenance windows, and mark the heights that fall within the current one."""
        for other in self._replica.others:
            if other.node_info is not None:
                self._history.maintain(other.node_info.maintenance)
        if self._history.maintained_until:
            for blocks in self._recent.blocks.values():
                blocks.note_maintenance()

    def finish(self) -> None:
        self._note_confirmations()
        self._history.note(Severity.NOTE, f"{self._replica.others.me} stopped")
        with contextlib.suppress(OSError):
            self._history.write()


def _check_space(directory: Path) -> DiskFull | None:
    usage = os.statvfs(directory)
    if usage.f_files and not usage.f_favail:  # Some file systems do not count inodes.
        return DiskFull(directory, "inodes")
    if usage.f_blocks and usage.f_bavail * usage.f_frsize < _MIN_FREE_BYTES:
        return DiskFull(directory, "space")
    return None
