"""How one run of a replica ends: by a signal, by a bug, or to restart within the process."""

from __future__ import annotations

import asyncio
from typing import Final

from cmkms.core.guard.roster import Roster
from cmkms.core.limits import explain_limit
from cmkms.core.votes.names import KeyId
from cmkms.monitoring.logs import Log


class Lifecycle:
    """The end of a run, and what the next one has to know.

    Attributes:
        ended: Set when the run has to end.
        started: Set when the start has nothing more to wait for.
        exit_code: 0 after a signal, 1 after a bug.
        is_restarting: Whether everything has to be opened again, as for a new key or another peer list.
        lost_guards: The keys for which an operator has asked for a new guard, each with the roster that it is to join.
        generated_keys: The keys that the replicas have generated during this run, which have signed nothing.
    """

    def __init__(self, log: Log) -> None:
        self._log = log
        self.ended: Final = asyncio.Event()
        self.started: Final = asyncio.Event()
        self.exit_code = 0
        self.is_restarting = False
        self.lost_guards: Final[dict[KeyId, Roster | None]] = {}
        self.generated_keys: Final[set[KeyId]] = set()

    def stop(self) -> None:
        self.is_restarting = False
        self._end()

    def restart(self) -> None:
        self.is_restarting |= not self.ended.is_set()
        self._end()

    def restart_soon(self) -> None:
        """Restart after the current command has been answered."""
        asyncio.get_running_loop().call_soon(self.restart)

    def fatal(self, error: BaseException) -> None:
        """End the process because of a bug. The next one starts from what is on disk."""
        if why := explain_limit(error):
            self._log.critical("a limit ends this process", reason=f"{error}{why}")
        else:
            self._log.critical("a bug ends this process; please report it", exc_info=error)
        self.exit_code = 1
        self._end()

    def _end(self) -> None:
        self.ended.set()
        self.started.set()  # The name of the HTTP address may take long to resolve.
