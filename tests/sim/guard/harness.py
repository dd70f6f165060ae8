"""A test harness that runs one guard across many restarts on a simulated disk and tracks every accepted vote."""

import copy
import errno
import os
from itertools import product
from pathlib import Path

from cmkms.core.errors import DiskError
from cmkms.core.guard.decide import Accepted, Refused
from cmkms.core.guard.disabled import DisabledReason, DisabledState
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.record_file import GuardFile
from cmkms.core.votes.hrs import NEVER
from cmkms.replica.home.offline_host import OfflineHost
from tests.sim.guard.disk import SECTOR_BYTES, Killed, SimulatedDisk
from tests.support.guard_records import CLOCKS, guard_files_at, record, request

FILES = guard_files_at(Path("/simulated"), members=("node-0", "node-1", "node-2"))
GUARD = FILES.path
DISABLED_FILE = Path("/simulated/fuse.json")


def disk_error(number=errno.EIO):
    return OSError(number, os.strerror(number))


class _Host(OfflineHost):
    def __init__(self):
        self.reasons = []

    def disabled(self, reason, /, **_):
        self.reasons.append(reason)


class GuardHarness:
    """Drives a `Guard` and its `GuardFile`. `accepted` holds every vote accepted by any process."""

    def __init__(self, at=NEVER, sign_bytes=None):
        self.disk = SimulatedDisk()
        self.accepted = {}
        self.highest = at
        self.guard = None
        self.host = _Host()
        GuardFile.create(self.disk, GUARD, record(at, sign_bytes))
        self.start()

    @property
    def fused(self):
        return self.guard is not None and self.guard.disabled_state.disabled is not None

    def start(self):
        """Start a process as `open_guard` does for an active guard, checking for the disabled marker first."""
        assert self.guard is None, "this life has begun"
        try:
            self.guard = self._open()
        except Killed:
            self.disk.kill()

    def _open(self):
        fuse = DisabledState(self.disk, DISABLED_FILE)
        if self.disk.exists(DISABLED_FILE):
            fuse.disabled = DisabledReason("found at start", 0.0)
            return Guard(FILES, None, fuse, CLOCKS, self.host)
        try:
            file = GuardFile.open(self.disk, GUARD)
        except DiskError as error:
            fuse.disable(str(error), 0.0)
            return Guard(FILES, None, fuse, CLOCKS, self.host)
        assert file.record.hrs >= self.highest, "the watermark went back over a restart"
        guard = Guard(FILES, file, fuse, CLOCKS, self.host)
        guard.verifier.check_vote = lambda *_: None  # verification has its own tests
        return guard

    def ask(self, sign_bytes):
        """Send a request and check any acceptance against all earlier ones. Return None if the process dies."""
        was_fused = self.fused
        asked = request(sign_bytes)
        try:
            decision = self.guard.accept(asked)
        except Killed:
            self.guard = None
            self.disk.kill()
            return None
        if isinstance(decision, Accepted):
            assert not was_fused, "a guard with a blown fuse accepted"
            assert self.accepted.setdefault(asked.hrs, sign_bytes) == sign_bytes, f"signed twice at {asked.hrs}"
            assert asked.hrs >= self.highest, "an acceptance below an earlier one"
            self.highest = max(self.highest, asked.hrs)
        if was_fused:
            assert isinstance(decision, Refused)
        return decision

    def stop(self):
        """Shut the process down cleanly."""
        if self.guard is not None:
            self.guard.close()
        self.guard = None
        self.disk.kill()

    def cut_power(self):
        """Cut the power, losing the page cache."""
        self.guard = None
        self.disk.cut_power()


def ends(disk):
    """Yield every disk state that a kill or power failure could leave now."""
    killed = copy.deepcopy(disk)
    killed.kill()
    yield killed
    # The rest of a slot is always zeros, so only the changed sectors matter.
    medium = disk.media[GUARD]
    changed = [path for path in sorted(medium.dirty) if differs(disk, path)]
    for kept in product((False, True), repeat=len(changed)):
        cut = copy.deepcopy(disk)
        cut.media[GUARD].flush([sector for sector, keep in zip(changed, kept, strict=True) if keep])
        cut.cut_power()
        yield cut


def differs(disk, sector):
    span = slice(sector * SECTOR_BYTES, (sector + 1) * SECTOR_BYTES)
    return disk.media[GUARD].cache[span] != disk.media[GUARD].platter[span]
