"""Ends all child processes when a time limit or a signal ends the test run.

Fixtures do not clean up then, and servers would keep running and keep their ports.
"""

import os
import signal
from contextlib import suppress
from pathlib import Path

_exit = os._exit


def take_all_along():
    """End all descendants of this process when it calls `os._exit`, as pytest-timeout does."""
    os._exit = _end_all
    signal.signal(signal.SIGTERM, lambda number, _frame: _end_all(128 + number))


def _end_all(code):
    # A stopped process starts no others during the search.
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
    """Return all descendants of this process."""
    parents = {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            # The name may contain anything; state and parent follow it.
            parents[int(path.parent.name)] = int(path.read_text().rpartition(")")[2].split()[1])
    found, below = set(), {pid}
    while below := {child for child, parent in parents.items() if parent in below}:
        found |= below
    return found
