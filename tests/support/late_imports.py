"""Run a daemon, and append to a file each module that it looks for once its event loop has started.

usage: python -P late_imports.py FILE ARGUMENTS...
"""

import asyncio
import sys
from pathlib import Path

from cmkms.__main__ import main

_PERMITTED_CALLER = "_create_http"
"""A replica imports its HTTP server in a thread, so that the first signature does not wait for it."""


class _Recorder:
    """A finder that finds nothing. It comes first, so it sees every import of a module that is not loaded yet."""

    def __init__(self, file):
        self._file = file

    def find_spec(self, name, _path, _target=None):
        callers = []
        frame = sys._getframe(1)
        while frame:
            callers.append(frame.f_code.co_name)
            frame = frame.f_back
        if _PERMITTED_CALLER not in callers:
            with self._file.open("a") as file:
                file.write(f"{name}, imported by {' < '.join(filter(_is_telling, callers))}\n")


def _is_telling(caller):
    return not caller.startswith(("_find_", "_load_", "_call_with", "exec_module"))


def _record_once_running(file):
    run = asyncio.Runner.run

    def run_recorded(runner, coroutine):
        asyncio.Runner.run = run
        sys.meta_path.insert(0, _Recorder(file))
        return run(runner, coroutine)

    asyncio.Runner.run = run_recorded


if __name__ == "__main__":
    _record_once_running(Path(sys.argv.pop(1)))
    main()
