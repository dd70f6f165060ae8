"""Guards on real file systems: locking, replaced files, symlinks, tmpfs, full disks and I/O errors.

Tests that mount a file system are skipped unless they run as root.
"""

import errno
import fcntl
import os
import struct
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from cmkms.config.home import HomeLock, HomeLockedError
from cmkms.core.guard.decide import Accepted, Conflict, Refused, RefusedBecause
from cmkms.core.guard.record_file import FILE_BYTES, GuardBusyError, GuardUnopenedError
from cmkms.replica.home.file_system import untrusted_file_system
from tests.process.faults.guard.homes import DISK, OTHER, STORED, accept, ask, started
from tests.support.guard_homes import open_offline
from tests.support.guard_records import CLOCKS, make_guard_files, precommit
from tests.support.markdown import repository

HOLDS_A_GUARD = """
import sys
from pathlib import Path
from cmkms.core.guard.disk_operations import Disk
file = Disk().open_locked(Path(sys.argv[1]))
print("held", flush=True)
sys.stdin.read()
"""
DIES_HOLDING_THE_LOCKS = """
import os, sys
from pathlib import Path
from cmkms.config.home import HomeLock
from tests.process.faults.guard.homes import started
from tests.support.guard_records import make_guard_files
files = make_guard_files(Path(sys.argv[1]))
held = HomeLock(files.home, "killed"), started(files, never_signed=True)
os.kill(os.getpid(), 9)
"""

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="mounting needs root")


def new_guard(path):
    """Create a guard at `path` that has accepted 50/0/3."""
    files = make_guard_files(path)
    assert accept(files, STORED, never_signed=True) == [Accepted(advances=True)]
    return files


@contextmanager
def mounted(at, *arguments):
    at.mkdir(exist_ok=True)
    done = subprocess.run(["mount", *arguments, str(at)], capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.skip(f"cannot mount here: {done.stderr.strip()}")
    try:
        yield at
    finally:
        subprocess.run(["umount", "-l", str(at)], check=True)


@contextmanager
def small_ext4(work, backing):
    """Mount a 4 MiB ext4 file system whose image is stored in `backing`."""
    image = backing / "image"
    with image.open("wb") as file:
        file.truncate(4 << 20)
    # Disable the journal so that the error comes from the data write itself.
    subprocess.run(["mkfs.ext4", "-q", "-O", "^has_journal", "-b", "4096", image], check=True)
    with mounted(work / "ext4", "-o", "loop", str(image)) as at:
        yield at


def fill(path):
    """Write to `path` until the file system is full."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT, 0o600)
    try:
        while os.write(descriptor, bytes(4096)):
            pass
    except OSError as error:
        assert error.errno == errno.ENOSPC  # noqa: PT017 - the only way to detect a full disk
    finally:
        os.close(descriptor)


@pytest.fixture
def files(tmp_path):
    return new_guard(tmp_path)


class TestLocking:
    def test_guard_lock_error_names_the_owning_pid(self, files):
        command = [sys.executable, "-c", HOLDS_A_GUARD, str(files.path)]
        holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        try:
            assert holder.stdout.readline() == b"held\n"
            with pytest.raises(GuardBusyError, match=f"in use by process {holder.pid}; stop it first"):
                open_offline(files, DISK, clocks=CLOCKS)
            assert not files.home.disabled_file(files.key_id).exists()
        finally:
            holder.communicate(b"")
        assert accept(files, OTHER) == [Conflict(STORED)]

    def test_home_lock_error_names_the_owning_command(self, tmp_path):
        home = make_guard_files(tmp_path).home
        first = HomeLock(home, "cmkms start --id node-0")
        with pytest.raises(HomeLockedError, match=rf"cmkms start --id node-0 \(process {os.getpid()}\)"):
            HomeLock(home, "another")
        first.close()
        HomeLock(home, "another").close()

    def test_killed_process_leaves_no_stale_lock(self, tmp_path):
        files = make_guard_files(tmp_path)
        killed = subprocess.run([sys.executable, "-c", DIES_HOLDING_THE_LOCKS, tmp_path], cwd=repository(), check=False)
        assert killed.returncode == -9
        HomeLock(files.home, "next").close()
        started(files).close()


class TestFileReplacedWhileOpen:
    @pytest.mark.parametrize("how", ["copied over", "removed", "restored by rename"])
    def test_replacing_the_file_disables_the_guard(self, files, how):
        before = files.path.read_bytes()
        opened = started(files)
        assert ask(opened, precommit(51)) == Accepted(advances=True)
        match how:
            case "removed":
                files.path.unlink()
            case "restored by rename":
                backup = files.path.with_name("backup")
                backup.write_bytes(before)
                backup.rename(files.path)
            case _:
                files.path.unlink()
                files.path.write_bytes(before)
        verdict = ask(opened, precommit(52))
        assert isinstance(verdict, Refused)
        assert verdict.because is RefusedBecause.DISABLED
        assert "replaced or removed" in verdict.detail
        opened.close()
        assert isinstance(accept(files, precommit(51, number=2))[0], Refused)


class TestOpenErrors:
    """The guard works again once the cause is fixed, because the file itself is intact."""

    def test_symlink_is_not_followed(self, files):
        elsewhere = files.home.path / "elsewhere"
        files.path.rename(elsewhere)
        files.path.symlink_to(elsewhere)
        with pytest.raises(GuardUnopenedError, match="symbolic link"):
            started(files)
        files.path.unlink()
        elsewhere.rename(files.path)
        assert accept(files, OTHER) == [Conflict(STORED)]


class TestUnsuitableFileSystems:
    def test_tmpfs_is_reported_as_untrusted(self):
        shared_memory = Path("/dev/shm")  # noqa: S108 - only inspected, never written to
        if not shared_memory.exists():
            pytest.skip("no /dev/shm here")
        assert untrusted_file_system(shared_memory).startswith("tmpfs: an in-memory")


@needs_root
class TestFullDisk:
    def test_active_guard_signs_and_restarts_on_full_disk(self, tmp_path):
        """The guard writes only to its own file, which is preallocated."""
        with small_ext4(tmp_path, tmp_path) as at:
            files = new_guard(at)
            fill(at / "filler")
            for height in (51, 52, 53):
                lock = HomeLock(files.home, "cmkms start --id node-0")
                assert accept(files, precommit(height)) == [Accepted(advances=True)]
                lock.close()


@needs_root
class TestFailingDisk:
    def test_io_error_disables_guard_and_is_not_retried(self, tmp_path):
        """The guard's blocks are punched out of the image file, and the disk that holds the image is then filled."""
        with (
            mounted(tmp_path / "backing", "-t", "tmpfs", "-o", "size=6m", "tmpfs") as backing,
            small_ext4(tmp_path, backing) as at,
        ):
            files = new_guard(at)
            opened = started(files)
            take_blocks_away(files.path, backing / "image")
            fill(backing / "filler")
            verdicts = [ask(opened, precommit(height)) for height in (51, 52)]
            assert all(isinstance(verdict, Refused) for verdict in verdicts), verdicts
            # The kernel decides which of the two errors the loop device returns.
            assert any(f"[Errno {number}]" in opened.disabled.reason for number in (errno.EIO, errno.ENOSPC))
            (backing / "filler").unlink()
            assert isinstance(ask(opened, precommit(53)), Refused)
            opened.close()


def take_blocks_away(guard, image):
    """Punch the guard's blocks out of the image, so that the next write has to allocate space."""
    fibmap = 1
    with guard.open("rb") as file:
        blocks = [
            struct.unpack("i", fcntl.ioctl(file, fibmap, struct.pack("i", number)))[0]
            for number in range(FILE_BYTES // 4096)
        ]
    assert all(blocks)
    for number in blocks:
        subprocess.run(["fallocate", "-p", "-o", str(number * 4096), "-l", "4096", image], check=True)
