"""Kill all child processes when a timeout or signal aborts the test run.

Fixtures are not torn down in that case, so servers would otherwise keep running and hold on to their ports.
"""

import os
import signal
from contextlib import suppress
from pathlib import Path

_exit = os._exit


def kill_descendants_on_exit():
    """Kill all descendants of this process on SIGTERM or `os._exit`, which pytest-timeout calls."""
    os._exit = _end_all
    signal.signal(signal.SIGTERM, lambda number, _frame: _end_all(128 + number))


def _end_all(code):
    # Stop each process first, so that it cannot spawn new ones during the scan.
    stopped = set()
    while found := _descendants(os.getpid()) - stopped:
        _send(signal.SIGSTOP, found)
        stopped |= found
    _send(signal.SIGKILL, stopped)
    _exit(code)


def _send(number, pids):
    for pid in pids:
        with suppress(OSError):
            os.kill(pid, number)


def _descendants(pid):
    """Return the PIDs of all descendants of `pid`."""
    parents = {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            # The process name may contain any character. The state and parent PID follow its closing parenthesis.
            parents[int(path.parent.name)] = int(path.read_text().rpartition(")")[2].split()[1])
    found = set()
    below = {pid}
    while below := {child for child, parent in parents.items() if parent in below}:
        found |= below
    return found
