"""systemd integration: notifications (sd_notify(3)), journal priorities, and how to start a replica."""

import contextlib
import io
import os
import re
import socket
from collections.abc import Callable, Mapping
from pathlib import Path
from shlex import quote
from typing import Final

from cmkms.problems.actions import Action, Platform, current_platform

_UNIT: Final = "cmkms.service"
_UNIT_DIRS: Final = (
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
)
_HOME: Final = Path("/var/lib/cmkms")
"""The home directory that our systemd unit and container image use."""
_PINGS_PER_TIMEOUT: Final = 4
_PRIORITIES: Final = {"debug": "<7>", "info": "<6>", "warning": "<4>", "error": "<3>", "critical": "<2>"}
"""The prefixes from which journald takes a line's priority (sd-daemon(3)). It files any other line as `info`."""
_LINE_START: Final = re.compile(r"^(?=.)", re.MULTILINE)


def is_journal(fd: int) -> bool:
    """Return True if `fd` leads to the journal.

    `JOURNAL_STREAM` is still set in a process whose output was redirected, so its value must match the descriptor.
    """
    with contextlib.suppress(OSError):
        stream = os.fstat(fd)
        return os.environ.get("JOURNAL_STREAM") == f"{stream.st_dev}:{stream.st_ino}"
    return False


def with_priority(level: str, text: str) -> str:
    return _LINE_START.sub(_PRIORITIES[level], text)


class CriticalStream(io.TextIOWrapper):
    """A stream to the journal whose lines are all critical, even if they are written in pieces."""

    _is_mid_line = False

    def write(self, text: str, /) -> int:
        marked = with_priority("critical", text)
        if self._is_mid_line:  # The first line already has its prefix.
            marked = marked.removeprefix(_PRIORITIES["critical"])
        super().write(marked)
        if text:
            self._is_mid_line = not text.endswith("\n")
        return len(text)


def how_to_start(home: Path) -> str:
    """Return the clause that says how to start the replica for `home`."""
    is_managed = current_platform() is not Platform.HOST or any(Path(folder, _UNIT).exists() for folder in _UNIT_DIRS)
    if home == _HOME and is_managed:
        return Action.START.render()
    return f"run `cmkms start --home {quote(str(home))}`"


def extend_startup() -> None:
    """Give the startup another 30 s before systemd times it out."""
    notify("EXTEND_TIMEOUT_USEC=30000000")


def start_watchdog(call_later: Callable[[float, Callable[[], None]], object]) -> None:
    """Ping systemd's watchdog, if it is enabled, for as long as the event loop behind `call_later` runs."""
    microseconds = _watchdog_microseconds()
    if not microseconds:
        return

    def ping() -> None:
        notify("WATCHDOG=1")
        call_later(microseconds / 1e6 / _PINGS_PER_TIMEOUT, ping)

    notify(f"WATCHDOG_USEC={microseconds}")  # Undoes `suspend_watchdog`.
    ping()


def suspend_watchdog() -> None:
    """Turn the watchdog off until the next `start_watchdog`, for a wait during which no event loop runs."""
    if _watchdog_microseconds():
        notify("WATCHDOG_USEC=0")


def _watchdog_microseconds() -> int:
    """Return the watchdog's timeout, or 0 if it is disabled or meant for another process."""
    timeout = os.environ.get("WATCHDOG_USEC", "")
    pid = str(os.getpid())
    if os.environ.get("WATCHDOG_PID", pid) != pid:
        return 0
    return int(timeout) if timeout.isdecimal() else 0


def notify(state: str, environ: Mapping[str, str] = os.environ) -> bool:
    """Send a state such as `READY=1` to the service manager, and return True if it was delivered."""
    address = environ.get("NOTIFY_SOCKET", "")
    if not address.startswith(("/", "@")):
        return False
    if address.startswith("@"):  # This denotes an abstract socket.
        address = "\0" + address[1:]
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sender:
        sender.connect(address)
        sender.sendall(state.encode())
        return True
    return False
