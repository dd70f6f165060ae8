"""Hosts that run only the safety core of cmkms, on real files, and a judge that sees every signature.

A host can be killed at any disk operation, but keeps its synced data. `tests/sim/guard/` covers disks that lose data.
"""

import hashlib
import shutil
from functools import cache
from pathlib import Path

from cmkms.common.binary import MAX_NUMBER
from cmkms.core.guard.disabled import DisabledState
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.record_file import GuardFile
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster_id import NO_ROSTER, Member
from cmkms.core.guard.service import GuardService
from cmkms.core.guard.verifier import GuardClocks
from cmkms.core.key import GuardedKey
from cmkms.core.membership.signed_statements import GuardProgress, signs
from cmkms.core.membership.voting import VotingGuard
from cmkms.core.share import GuardedShare
from cmkms.core.votes.hrs import NEVER
from tests.support.guard_homes import UncheckedHost
from tests.support.guard_records import CHAIN, KEY_HASH, make_guard_files


class DoubleSignError(AssertionError):
    """The key double-signed."""


class Killed(BaseException):
    """Raised to simulate the death of a process."""


class Judge:
    """Detects double-signs, taking each message's HRS from the test that built it rather than from cmkms."""

    def __init__(self):
        self.places = {}
        """The (height, round, step) of each message, keyed by its sign-bytes."""
        self.signed = {}
        self.shares = {}
        self.lines = []

    def see(self, sign_bytes):
        """Record a signature, and raise `DoubleSignError` if it conflicts with an earlier one."""
        place = self.places[sign_bytes]
        if self.signed.setdefault(place, sign_bytes) != sign_bytes:
            raise DoubleSignError(f"two signatures at {place}")

    def see_share(self, machine, sign_bytes, roster, needed):
        """Record a signature share. `needed` shares under one roster count as a signature."""
        givers = self.shares.setdefault((sign_bytes, roster), set())
        givers.add(machine)
        if len(givers) >= needed:
            self.see(sign_bytes)


class DyingDisk(Disk):
    """A real disk that can kill the process just before or after any modification."""

    def __init__(self):
        self.left = None
        """The number of modifications until the process is killed, or None to never kill it."""

    def change(self, do, *args):
        if self.left is not None:
            self.left -= 1
            if self.left < 0:
                raise Killed
        result = do(*args)
        if self.left == 0:
            raise Killed
        return result

    def create(self, path, data):
        self.change(super().create, path, data)

    def rename(self, old, new):
        self.change(super().rename, old, new)

    def make_dir(self, path):
        self.change(super().make_dir, path)

    def open_locked(self, path):
        file = super().open_locked(path)
        write = file.write
        file.write = lambda offset, data: self.change(write, offset, data)
        return file


@cache
def identity_of(name):
    """Return the hash of a host's identity key."""
    return signs(hashlib.sha256(name.encode()).digest())(GuardProgress(b"", b"", 0)).identity


class Machine:
    """A host with its home, its identity and, while a process is running, the safety core."""

    def __init__(self, folder, name, listed, judge, now):
        """Create the host. `listed` is its peer list, and `now` returns the current time."""
        self.name = name
        self.judge = judge
        self.clocks = GuardClocks(wall=now, monotonic=now)
        self.sign = signs(hashlib.sha256(name.encode()).digest())
        others = frozenset(identity_of(other) for other in listed if other != name)
        self.files = make_guard_files(
            Path(folder), member=name, identity=identity_of(name), members=listed, typed=others
        )
        self.disk = DyingDisk()
        self.host = UncheckedHost()
        self.made = 0
        self.guard = None

    def start(self):
        """Start a process, opening the guard file or creating it if there is none."""
        self.disk.left = None
        files = self.files
        disk = self.disk
        disk.make_dir(files.path.parent)
        if not files.path.exists():
            GuardFile.create(disk, files.path, self._new_record())
        self.guard = VotingGuard(
            files,
            GuardFile.open(disk, files.path),
            DisabledState(disk, files.path.with_name("f")),
            self.clocks,
            self.host,
        )
        service = GuardService(CHAIN, self.guard, lambda: MAX_NUMBER, lambda _: None)
        self.key = GuardedKey(KEY_HASH, lambda sign_bytes, _take: self.judge.see(sign_bytes))
        self.share = GuardedShare(service, self.guard, self._give_shares)
        self.service = service

    def _new_record(self):
        self.made += 1
        file_id = hashlib.sha256(f"{self.name} {self.made}".encode()).digest()[:16]
        return GuardRecord(
            CHAIN, self.name, KEY_HASH, file_id, NO_ROSTER, 0, armed=False, hrs=NEVER, sign_bytes=None, accepted_at=0
        )

    def _give_shares(self, messages, roster, needed):
        for message in messages:
            self.judge.see_share(self.name, message, roster, needed)
        return messages

    def stop(self):
        """Stop the process immediately."""
        if self.guard is not None:
            self.guard.close()
        self.guard = None

    def lose_guard(self):
        """Replace the guard as an operator would after a disk loss, and mark the home as waiting to rejoin."""
        self.stop()
        shutil.rmtree(self.files.path.parent)
        self.files.joins_file.parent.mkdir(exist_ok=True)
        self.files.joins_file.write_text("{}")
        for path in (self.files.marker_file, self.files.rosters_file):
            path.unlink(missing_ok=True)

    @property
    def record(self):
        return self.guard.record

    @property
    def member(self):
        return Member(self.name, self.files.identity, self.record.file_id)

    def report(self, initial, agreed_digest):
        return self.guard.report(CHAIN, KEY_HASH, initial=initial, agreed_digest=agreed_digest)
