"""Config reload: watch `config.toml` so that chains can be added and removed without a restart.

The file is polled for changes. SIGHUP does not trigger a reload: it stops the replica, unless the signal is ignored, as
it is under `nohup`. An invalid file leaves the running configuration unchanged. A reload never restarts the replica,
because the same edit may reach all hosts at once.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from typing import Final

from cmkms.config.files import file_state
from cmkms.config.model import NodeConfig
from cmkms.core.errors import CmkmsError
from cmkms.monitoring.logs import Log
from cmkms.monitoring.rate_limit import RepeatFilter
from cmkms.problems import Problem, problem_of
from cmkms.problems.host import ConfigUnreadable, RestartNeeded
from cmkms.replica.daemon.chains import ServedChains
from cmkms.replica.daemon.live_config import LiveConfig
from cmkms.replica.daemon.load_errors import LoadErrors
from cmkms.replica.daemon.reload_plan import plan_reload
from cmkms.replica.replica import Replica

CONFIG_SECONDS: Final = 2.0
"""How often `config.toml` is polled for changes. Commands that edit it trigger a reload immediately."""


class Reloader:
    """Reloads the configuration when the file changes, a command requests it or a failed chain needs a retry."""

    def __init__(
        self,
        config: LiveConfig,
        replica: Replica,
        chains: ServedChains,
        errors: LoadErrors,
        log: Log,
    ) -> None:
        self._config = config
        self._open = replica.chains
        self._chains = chains
        self._errors = errors
        self._log = log
        self._error: CmkmsError | None = None
        self._needs_restart = False

    @property
    def problems(self) -> list[Problem]:
        """The reasons why the file on disk is not fully in effect."""
        found: list[Problem] = [RestartNeeded()] if self._needs_restart else []
        return found if self._error is None else [*found, ConfigUnreadable(problem_of(self._error))]

    async def run(self) -> None:
        file, wanted, reported = self._config.started.home.config_file, self._config.reload_wanted, RepeatFilter()
        seen: tuple[int, ...] | None = None
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CONFIG_SECONDS):
                    await wanted.wait()
            is_asked = wanted.is_set()
            wanted.clear()
            if self._config.has_new_peers:
                self._config.has_new_peers = False
                await self._chains.apply_peer_list()
            now = await asyncio.to_thread(file_state, file)
            is_new = now != seen or is_asked
            if not is_new and not self._errors.is_retry_due:
                continue
            seen = now
            try:
                config = await asyncio.to_thread(self._config.read)
            except CmkmsError as error:
                self._error = error
                if reported.should_log(str(error), time.monotonic()):
                    self._log.error("config.toml is invalid; the previous settings remain in effect", reason=str(error))
                continue
            self._error = None
            await self._reload(config, is_new=is_new)

    async def _reload(self, config: NodeConfig, *, is_new: bool) -> None:
        plan, before = plan_reload(self._chains.running(self._config.removed), config), self._open.copy()
        self._config.removed.clear()
        self._needs_restart = plan.needs_restart and (is_new or self._needs_restart)
        if plan.needs_restart and is_new:
            self._log.warning("config.toml has changes that require a restart; restart one replica at a time")
        await self._chains.apply(plan, retry_all=is_new)
        if before != self._open:
            self._log.info("config.toml has changed", chains=", ".join(self._open))
