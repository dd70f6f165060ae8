"""Config reload: watch `config.toml` so that chains can be added and removed without a restart.

The file is polled for changes. SIGHUP does not trigger a reload: it stops the replica, unless the signal is ignored, as
it is under `nohup`. An invalid file leaves the running configuration unchanged. A reload never restarts the replica,
because the same edit may reach all hosts at once.

A file that is cut off between two chains is valid, and looks as if the later ones had been deleted. A missing chain is
therefore stopped only once the file has settled: nobody has it open for writing, and it has not changed for a while.
"""

import asyncio
import contextlib
import time
from pathlib import Path
from typing import Final

from cmkms.config.files import file_version, is_open_for_writing
from cmkms.config.model import ChainConfig, NodeConfig
from cmkms.core.errors import CmkmsError
from cmkms.core.votes.names import KeyId
from cmkms.daemon.key_loader import KeyLoader, Load
from cmkms.daemon.live_config import LiveConfig
from cmkms.daemon.load_errors import LoadErrors
from cmkms.daemon.reload_plan import ReloadPlan, plan_reload
from cmkms.daemon.served_chains import ServedChains
from cmkms.keys.consensus import ConsensusKey, key_problem
from cmkms.monitoring.logs import Log
from cmkms.monitoring.repeat_filter import RepeatFilter
from cmkms.problems import Problem, problem_of
from cmkms.problems.host import ConfigUnreadable, RestartNeeded
from cmkms.replica.replica import Replica

CONFIG_SECONDS: Final = 2.0
"""How often `config.toml` is polled for changes. Commands that edit it trigger a reload immediately."""
SETTLE_SECONDS: Final = 10.0
"""How long the file must remain unchanged before a chain that it lacks is stopped."""
_LOADING_SECONDS: Final = 0.1
"""How often to poll while a key is loading in the background."""


class Reloader:
    """Reloads the configuration when the file changes, a command requests it or a key has to be opened or retried."""

    def __init__(
        self,
        config: LiveConfig,
        replica: Replica,
        chains: ServedChains,
        loader: KeyLoader,
        errors: LoadErrors,
        log: Log,
    ) -> None:
        self._config = config
        self._keys = replica.keys
        self._sharings = replica.sharings
        self._loader = loader
        self._chains = chains
        self._errors = errors
        self._log = log
        self._read_error: CmkmsError | None = None
        self._needs_restart = False
        self._keys_with_old_stores: dict[KeyId, ConsensusKey] = {}
        """The keys that were loaded with earlier key store settings, and keep them for as long as they work."""

    @property
    def problems(self) -> list[Problem]:
        """The reasons why the file on disk is not fully in effect."""
        problems: list[Problem] = []
        if self._needs_restart:
            problems.append(RestartNeeded())
        if self._read_error is not None:
            problems.append(ConfigUnreadable(problem_of(self._read_error)))
        return problems

    async def run(self) -> None:
        """Watch `config.toml`, and reload it whenever that is needed, until canceled."""
        file = self._config.at_start.home.config_file
        repeats = RepeatFilter()
        last_version: object = None
        changed_at = time.monotonic()
        while True:
            is_requested = await self._wait_for_request()
            if self._config.has_new_peers:
                self._config.has_new_peers = False
                await self._chains.apply_peer_list()
            version = await asyncio.to_thread(file_version, file)
            is_new = version != last_version or is_requested
            if version != last_version:
                changed_at = time.monotonic()
            is_stop_due = bool(self._chains.unlisted) and time.monotonic() - changed_at >= SETTLE_SECONDS
            if not is_new and not is_stop_due and not self._has_keys_to_open():
                continue
            last_version = version
            try:
                config = await asyncio.to_thread(self._config.read)
            except CmkmsError as error:
                self._read_error = error
                if repeats.should_log(str(error), time.monotonic()):
                    self._log.error("config.toml is invalid; the previous settings remain in effect", reason=str(error))
                continue
            self._read_error = None
            is_settled = is_stop_due and await asyncio.to_thread(_is_untouched, file, version)
            await self._reload(config, is_new=is_new, is_settled=is_settled)

    async def _wait_for_request(self) -> bool:
        """Wait until a reload is requested or it is time to poll again. Return True in the first case."""
        request = self._config.reload_wanted
        is_loading = bool(self._loader.pending) and self._read_error is None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_LOADING_SECONDS if is_loading else CONFIG_SECONDS):
                await request.wait()
        is_requested = request.is_set()
        request.clear()
        return is_requested

    def _has_keys_to_open(self) -> bool:
        """Return True if a key needs a reload although the file is unchanged.

        That is so if its retry is due, if its load has finished, or if it fails and has yet to try the newer settings
        of its key store.
        """
        if self._errors.is_retry_due or self._loader.has_finished_loads:
            return True
        for key_id, key in self._keys_with_old_stores.items():
            was_tried = key_id in self._loader.pending or self._errors.of_key(key_id) is not None
            if not was_tried and key_problem(key):
                return True
        return False

    async def _reload(self, config: NodeConfig, *, is_new: bool, is_settled: bool) -> None:
        """Apply `config`. `is_new` is False if the file is unchanged, and `is_settled` is as in `plan_reload`."""
        running = self._chains.running(self._config.removed_chains, self._keys_with_old_stores)
        plan = plan_reload(running, config, is_settled=is_settled)
        before = self._settings_and_keys()
        self._config.removed_chains.clear()
        if not plan.needs_restart:
            self._needs_restart = False
        elif is_new:
            self._needs_restart = True
            self._log.warning("config.toml has changes that require a restart; restart one replica at a time")

        # If the key store settings have changed, every open key now predates them.
        if config.key_stores != plan.old.config.key_stores:
            self._keys_with_old_stores = {key_id: consensus_key for key_id, (_, consensus_key) in before.items()}
        loads = await self._load(plan, retry_all=is_new)
        await self._chains.apply(plan, loads)
        for key_id in sorted(plan.drop - running.ended):
            self._log.info("no longer signing for a chain that was removed; its guard is kept", chain=key_id)
        # A key that was loaded again is a new object, and has the new settings.
        self._keys_with_old_stores = {
            key_id: open_key.consensus_key
            for key_id, open_key in self._keys.items()
            if open_key.consensus_key is self._keys_with_old_stores.get(key_id)
        }

        if before != self._settings_and_keys():
            self._log.info("config.toml has changed", chains=", ".join(self._keys))

    def _settings_and_keys(self) -> dict[KeyId, tuple[ChainConfig, ConsensusKey]]:
        return {key_id: (key.config, key.consensus_key) for key_id, key in self._keys.items()}

    async def _load(self, plan: ReloadPlan, *, retry_all: bool) -> dict[KeyId, Load]:
        """Load the plan's keys while their previous versions keep signing, and return the loads that have finished."""
        served = {key_id: key.loaded for key_id, key in self._keys.items()}
        due = [key for key in plan.load if retry_all or self._is_due(key.id)]
        return await asyncio.to_thread(self._loader.load, plan.config, due, served, {*self._sharings})

    def _is_due(self, key_id: KeyId) -> bool:
        # The loader would abandon a pending load that is not requested again.
        return key_id in self._loader.pending or not self._errors.is_backing_off(key_id)


def _is_untouched(file: Path, version: object) -> bool:
    """Return True if nobody is writing a file that has just been read, and it did not change during the read."""
    return not is_open_for_writing(file) and file_version(file) == version
