"""Record what changes in the status of a replica, and write it to the history file."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable
from typing import Final

from cmkms import __version__
from cmkms.monitoring.history import History
from cmkms.monitoring.rate_limit import RepeatFilter
from cmkms.monitoring.status import NodeStatus
from cmkms.replica.ports import Ports
from cmkms.replica.replica import Replica

HISTORY_SECONDS: Final = 2.0
"""How often the history compares the status with the one before."""
CALM_HISTORY_SECONDS: Final = 10.0
"""The same while every chain is signed and nothing happens. The status of 100 chains delays votes by 30 ms."""


class HistoryKeeper:
    """Feeds the history of one run."""

    def __init__(self, history: History, replica: Replica, status: Callable[[], NodeStatus], ports: Ports) -> None:
        self._history = history
        self._replica = replica
        self._status = status
        self._recent = ports.recent
        self._log = ports.environment.log
        self._is_loaded = False

    async def run(self) -> None:
        """Write what changes into the history. A disk that hangs delays nothing else."""
        history, reported = self._history, RepeatFilter()
        if not self._is_loaded:
            self._is_loaded = True  # After a failure, this job restarts without loading the file again.
            await asyncio.to_thread(history.load)
            history.note("note", f"{self._replica.others.me} was started (cmkms {__version__})")
        replica, calm_until = self._replica, 0.0
        recorded: object = None
        while True:
            for other in replica.others:
                if other.node_info is not None:
                    history.maintain(other.node_info.maintenance)
            changes = replica.changes, [chain.on_chain.penalties for chain in replica.chains.values()]
            if changes != recorded or not history.is_written or time.monotonic() >= calm_until:
                status, recorded = self._status(), changes
                history.record_changes(status, self._recent.sync_seconds)
                is_calm = all(chain.can_sign and status.served(chain) for chain in status.chains)
                calm_until = time.monotonic() + CALM_HISTORY_SECONDS if is_calm else 0.0
            try:
                if not history.is_written:
                    await asyncio.to_thread(history.write)
            except OSError as error:
                if reported.should_log(str(error), time.monotonic()):
                    self._log.warning("the history could not be written", reason=str(error))
            await asyncio.sleep(HISTORY_SECONDS)

    def finish(self) -> None:
        self._history.note("note", f"{self._replica.others.me} has stopped")
        with contextlib.suppress(OSError):
            self._history.write()
