"""Coordinate the end of a run: graceful shutdown on a signal, exit on a bug, or an in-process restart.

The graceful shutdown sequence itself is in `process.py`.
"""

import asyncio
import errno
from typing import Final

from cmkms.core.guard.roster import Roster
from cmkms.core.votes.names import KeyId
from cmkms.monitoring.logs import Log


class Lifecycle:
    """Signals the end of a run, and carries the state that the next run needs."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self.ended: Final = asyncio.Event()
        """Set when the run must stop."""
        self.started: Final = asyncio.Event()
        """Set when startup no longer needs to wait."""
        self.exit_code = 0
        """0 after a signal, 1 after a bug."""
        self.is_restarting = False
        """Whether everything must be reopened, for example after a key was split."""
        self.lost_guards: Final[dict[KeyId, Roster | None]] = {}
        """The keys for which an operator requested a new guard, each with the roster it should join."""

    def stop(self) -> None:
        self.is_restarting = False
        self._end()

    def restart(self) -> None:
        if not self.ended.is_set():  # A stop that is under way takes precedence.
            self.is_restarting = True
        self._end()

    def restart_soon(self) -> None:
        """Restart once the current command has received its reply."""
        asyncio.get_running_loop().call_soon(self.restart)

    def fatal(self, error: BaseException) -> None:
        """Terminate the process because of a bug. The next process recovers from the state on disk."""
        if isinstance(error, OSError) and error.errno in {errno.EMFILE, errno.EROFS}:
            self._log.critical("exiting because of a limit or disk fault", reason=str(error))
        else:
            self._log.critical("exiting because of a bug; please report it", exc_info=error)
        self.exit_code = 1
        self._end()

    def _end(self) -> None:
        self.ended.set()
        self.started.set()  # Startup may be stuck resolving the HTTP address.
