"""A directory that stands in for /proc, with as much of its layout as the commands read."""

import shutil
from itertools import count

_FIRST_PID = 100
_SOCKET_INODE = 7000


class Proc:
    """The machine's processes. Those of a signer that is not `is_visible` are left out, as in another container."""

    def __init__(self, path, *, is_visible):
        self.path = path
        self._is_visible = is_visible
        self._boots = count(1)
        self._start_times = count(1)

    def boot(self, now):
        shutil.rmtree(self.path, ignore_errors=True)
        self._pids = count(_FIRST_PID)  # Every boot reuses them.
        (self.path / "self/ns").mkdir(parents=True)
        (self.path / "self/ns/pid").symlink_to("pid:[1]")
        (self.path / "sys/kernel/random").mkdir(parents=True)
        (self.path / "sys/kernel/random/boot_id").write_text(f"boot-{next(self._boots)}\n")
        (self.path / "stat").write_text(f"cpu 0\nbtime {int(now)}\n")

    def spawn(self, words, directory):
        """Return the directory of a new process."""
        pid = next(self._pids)
        process = self.path / (str(pid) if self._is_visible else f"hidden-{pid}")
        (process / "fd").mkdir(parents=True)
        (process / "net").mkdir()
        (process / "stat").write_text(f"{pid} ({words[0]}) S{' 0' * 18} {next(self._start_times)}\n")
        (process / "cmdline").write_text("".join(f"{word}\0" for word in words))
        (process / "environ").touch()
        (process / "cwd").symlink_to(directory)
        (process / "root").symlink_to("/")
        return process


def open_file(process, file):
    (process / "fd/3").symlink_to(file)


def listen(process, port):
    (process / "fd/4").symlink_to(f"socket:[{_SOCKET_INODE}]")
    (process / "net/tcp").write_text(f"header\n0: 0100007F:{port:04X} 00000000:0000 0A 0 0 0 0 0 {_SOCKET_INODE}\n")


def close_files(process):
    for descriptor in (process / "fd").iterdir():
        descriptor.unlink()


def reap(process):
    shutil.rmtree(process)
