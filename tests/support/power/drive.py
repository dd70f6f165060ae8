"""A simulated drive that can lose power: ext4 on top of a volatile write cache, built from loop devices.

`cut` loses exactly the data that was not flushed, unless the drive is configured to ignore flushes.

Two file systems are stacked. The inner one holds the replica's home, and its page cache stands for the host's memory.
Its image is a file in the outer one, attached through a loop device that turns each flush into an fsync. The outer page
cache therefore stands for the drive's write cache, and the outer image for its platter. A cut first shuts down the
outer file system (`EXT4_IOC_SHUTDOWN` without a log flush), after which nothing reaches the platter, even when the
inner file system is unmounted.

Use this only in a private mount namespace (see `isolation.py`), because a mount that another process has copied stays
busy.
"""

import ctypes
import errno
import fcntl
import os
import struct
import subprocess
import time
from pathlib import Path

_EXT4_IOC_SHUTDOWN = 0x8004587D
"""`_IOR('X', 125, __u32)` from fs/ext4/ext4.h: direction read (2), 4 bytes, type 'X', number 125."""
_NO_LOG_FLUSH = struct.pack("I", 2)
"""`EXT4_GOING_FLAGS_NOLOGFLUSH`: shut down without writing anything, as in a power failure."""

_PLATTER_BYTES = 48 << 20
_DRIVE_BYTES = 24 << 20
"""Room for a home and a journal. The image is fully written in advance, so that a cut cannot unallocate it."""
_PAGE = 4096
_STRETCH = 16 * _PAGE
"""The granularity at which the drive's cache keeps or loses data."""

_SURVIVES = 0.25
"""The probability that a piece of unflushed data reaches the platter."""

_WRITE_AND_WAIT = 7
"""`SYNC_FILE_RANGE_WAIT_BEFORE`, `_WRITE` and `_WAIT_AFTER`: write pages back without a flush."""

_UNMOUNT_SECONDS = 10.0
_COMMAND_SECONDS = 30.0
_NUMBER = struct.Struct(">Q")


class DriveError(RuntimeError):
    """A system command failed. The message includes its output."""


class Drive:
    """A drive mounted at `home`. With `lies`, it ignores flushes (ext4's `nobarrier`).

    Every cut first makes an unsynced canary write, and `unsynced_lost` counts the cuts that lost it.
    """

    def __init__(self, folder, home, *, lies=False):
        """Create the drive's files in the new directory `folder` and mount it, or raise `DriveError`."""
        self.home = home
        self.lies = lies
        self.cuts = 0
        self.unsynced_lost = 0
        self._platter = folder / "platter"
        self._image = folder / "cache" / "image"
        self._options = "loop,nobarrier" if lies else "loop"
        self._make()

    def _make(self):
        self._image.parent.mkdir(parents=True)
        with self._platter.open("wb") as file:
            file.truncate(_PLATTER_BYTES)
        self.home.mkdir(parents=True, exist_ok=True)
        _make_file_system(self._platter)
        _mount(self._platter, self._image.parent, "loop")
        with self._image.open("wb") as file:
            file.write(bytes(_DRIVE_BYTES))
        _make_file_system(self._image)
        _mount(self._image, self.home, self._options)
        (self.home / "lost+found").rmdir()
        self.home.chmod(0o700)
        self._canary.write_bytes(_NUMBER.pack(0).ljust(_PAGE, b"\0"))
        self.settle()

    @property
    def _canary(self):
        return self.home / "canary"

    def settle(self):
        """Flush everything to the platter, even on a drive that ignores flushes."""
        for where in (self.home, self._image.parent):
            _sync(where)

    def cut(self, rng=None):
        """Cut the power. If `rng` is given, it chooses which unflushed writes survive."""
        if rng is not None:
            self._let_some_through(rng)
        self.cuts += 1
        _write_unsynced(self._canary, self.cuts)
        descriptors = [os.open(where, os.O_RDONLY | os.O_DIRECTORY) for where in (self._image.parent, self.home)]
        try:
            for descriptor in descriptors:
                fcntl.ioctl(descriptor, _EXT4_IOC_SHUTDOWN, _NO_LOG_FLUSH)
        finally:
            for descriptor in descriptors:
                os.close(descriptor)

    def restore(self):
        """Restore power by remounting both file systems, which replays their journals.

        Raises:
            DriveError: If a process is still using the home, or a mount fails.
        """
        _unmount(self.home)
        _unmount(self._image.parent)
        _mount(self._platter, self._image.parent, "loop")
        _mount(self._image, self.home, self._options)
        found = self._canary.read_bytes()
        self.unsynced_lost += _NUMBER.unpack_from(found)[0] != self.cuts
        # Make the canary durable before the next cut.
        with self._canary.open("r+b") as file:
            file.write(_NUMBER.pack(self.cuts))
            file.flush()
            os.fsync(file.fileno())

    def _let_some_through(self, rng):
        """Persist a random part of the dirty data, as kernel writeback and a drive's cache may do at any time."""
        for path in self._files():
            _hand_down(path, rng, _PAGE)
        _hand_down(self._image, rng, _STRETCH)

    def _files(self):
        for folder, _, names in os.walk(self.home):
            for name in names:
                path = Path(folder, name)
                if path.is_file() and path != self._canary:
                    yield path


def _hand_down(path, rng, piece):
    """Write some dirty pages of a file to the layer below, without a flush."""
    libc = ctypes.CDLL(None, use_errno=True)
    try:
        descriptor = os.open(path, os.O_RDONLY)
    except FileNotFoundError:  # the replica has just replaced it
        return
    try:
        for start in range(0, os.fstat(descriptor).st_size, piece):
            if rng.random() < _SURVIVES:
                libc.sync_file_range(descriptor, ctypes.c_int64(start), ctypes.c_int64(piece), _WRITE_AND_WAIT)
    finally:
        os.close(descriptor)


def _write_unsynced(path, number):
    with path.open("r+b") as file:
        file.write(_NUMBER.pack(number))


def _sync(where):
    """Flush the whole file system to the layer below."""
    descriptor = os.open(where, os.O_RDONLY | os.O_DIRECTORY)
    try:
        if ctypes.CDLL(None, use_errno=True).syncfs(descriptor):
            raise DriveError(f"syncfs {where}: {os.strerror(ctypes.get_errno())}")
    finally:
        os.close(descriptor)


def _make_file_system(image):
    _run("mkfs.ext4", "-q", "-F", "-b", str(_PAGE), "-E", "lazy_itable_init=0,lazy_journal_init=0", str(image))


def _mount(image, at, options):
    _run("mount", "-t", "ext4", "-o", options, str(image), str(at))


def _unmount(at):
    """Unmount, retrying while a killed process still has files open."""
    deadline = time.monotonic() + _UNMOUNT_SECONDS
    while (done := subprocess.run(["umount", str(at)], capture_output=True, text=True, check=False)).returncode:
        if "busy" not in done.stderr or time.monotonic() > deadline:
            raise DriveError(f"umount {at}: {done.stderr.strip()}")
        time.sleep(0.01)


def _run(*command):
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=_COMMAND_SECONDS, check=False)
    except (FileNotFoundError, subprocess.TimeoutExpired) as error:
        raise DriveError(f"{command[0]}: {error}") from error
    if done.returncode:
        raise DriveError(f"{' '.join(command)}: {done.stderr.strip() or os.strerror(errno.EIO)}")
