"""What /proc shows about the processes on this machine, including those in its containers.

Only a process that is found is evidence. One that is not may belong to another user, or be outside our own container.
Every query raises OSError if the process has exited, or if this user may not inspect it.
"""

import os
import stat
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from cmkms.config.cutover_record import ProcessId

PROC: Final = Path("/proc")
_START_TIME_FIELD: Final = 19
"""The position of `starttime` among the fields of `stat` that follow the command's name (see proc_pid_stat(5))."""
_LISTENING: Final = "0A"
"""TCP_LISTEN, as the socket tables print it."""


class Process:
    """A process that was running when this object was created."""

    def __init__(self, pid: int) -> None:
        self.pid: Final = pid
        self._directory = PROC / str(pid)
        fields = (self._directory / "stat").read_bytes().rpartition(b")")[2].split()
        if fields[0] == b"Z":  # It has exited, but its parent has yet to notice.
            raise ProcessLookupError(pid)
        self._start_time = int(fields[_START_TIME_FIELD])

    @property
    def id(self) -> ProcessId:
        return ProcessId(_boot_id(), _namespace(), self.pid, self._start_time)

    def user(self) -> int:
        return self._directory.stat().st_uid

    def command_line(self) -> list[str]:
        return self._strings("cmdline")

    def environment(self) -> dict[str, str]:
        variables = (entry.partition("=") for entry in self._strings("environ"))
        return {name: value for name, _, value in variables}

    def _strings(self, file: str) -> list[str]:
        return os.fsdecode((self._directory / file).read_bytes()).split("\0")

    def working_directory(self) -> Path:
        """Return the working directory under the name that the process has for it."""
        return (self._directory / "cwd").readlink()

    def resolve(self, path: str) -> Path:
        """Return a path to the file that the process knows as `path`. It is valid only until the process exits."""
        base = self._directory / ("root" if path.startswith("/") else "cwd")
        base.stat()  # Tell a process that is closed to us from a file that is missing.
        return base / path.lstrip("/")

    def has_open(self, files: Collection[Path]) -> bool:
        """Return True if the process has one of the files open for writing, which a backup program would not."""
        # Compare the names first, because looking at every open file could hang on a network file system.
        return any(
            descriptor.lstat().st_mode & stat.S_IWUSR and descriptor.samefile(file)
            for descriptor, target in self._descriptors()
            for file in files
            if target.endswith(f"/{file.parent.name}/{file.name}")
        )

    def listens_at(self, address: str) -> bool:
        """Return True if the process listens on the TCP port or the Unix socket of an address from its settings."""
        port = address.rpartition(":")[2]
        if port.isdecimal():
            rows = [*self._sockets("tcp"), *self._sockets("tcp6")]
            inodes = [row[9] for row in rows if row[1].endswith(f":{int(port):04X}") and row[3] == _LISTENING]
        else:
            path = address.removeprefix("unix://")
            inodes = [row[6] for row in self._sockets("unix") if " ".join(row[7:]) == path != ""]
        names = {f"socket:[{inode}]" for inode in inodes}
        return any(target in names for _, target in self._descriptors())

    def _descriptors(self) -> Iterator[tuple[Path, str]]:
        for descriptor in (self._directory / "fd").iterdir():
            with suppress(FileNotFoundError):  # It has just been closed.
                yield descriptor, str(descriptor.readlink())

    def _sockets(self, protocol: str) -> list[list[str]]:
        """Return the rows of a socket table in the process's network namespace (see proc_net(5))."""
        table = self._directory / "net" / protocol
        lines = os.fsdecode(table.read_bytes()).splitlines() if table.exists() else []  # IPv6 may be disabled.
        return [line.split() for line in lines[1:]]


def visible_processes() -> Iterator[Process]:
    for entry in PROC.glob("[0-9]*"):
        with suppress(OSError):
            yield Process(int(entry.name))


def is_observable(process: ProcessId) -> bool:
    """Return True if we would see the process if it were running. A reboot may have been a move to another machine."""
    return (process.boot_id, process.namespace) == (_boot_id(), _namespace())


def is_running(process: ProcessId) -> bool:
    try:
        return Process(process.pid).id == process
    except FileNotFoundError, ProcessLookupError:
        return False


def boot_time() -> int:
    """Return the Unix time at which this machine booted."""
    statistics = (line.partition(" ") for line in (PROC / "stat").read_text().splitlines())
    return next(int(value) for name, _, value in statistics if name == "btime")


def _boot_id() -> str:
    return (PROC / "sys/kernel/random/boot_id").read_text().strip()


def _namespace() -> str:
    return str((PROC / "self/ns/pid").readlink())
