"""Store rotated keys and their states from worker threads, and then trigger a config reload."""

import asyncio
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from cmkms.config.files import file_version
from cmkms.config.rotated_keys import RotatedKey, read_rotated_keys, update_rotated_key
from cmkms.core.errors import CmkmsError, ConfigError
from cmkms.core.votes.names import ChainId, KeyId, chain_of
from cmkms.daemon.faults import Faults
from cmkms.daemon.live_config import LiveConfig
from cmkms.daemon.load_errors import LoadErrors
from cmkms.monitoring.history import History
from cmkms.monitoring.history_log import KEYS
from cmkms.monitoring.logs import Log
from cmkms.monitoring.unhandled import begin_job
from cmkms.monitoring.verdict import Severity
from cmkms.problems import Problem, problem_of
from cmkms.problems.keys import KeyNotStored
from cmkms.replica.home.key_loading import LoadedKey
from cmkms.replica.ports import NewKeyMaterial
from cmkms.replica.rotation.files import store_key, store_renamed_key, store_retirement

_RETRY_SECONDS: Final = 2.0
_LOAD_SECONDS: Final = 5.0
"""How long a stored key has to be loaded before it is written again."""
_SHOWN_SECONDS: Final = 5.0
"""How long a failure is reported past its retry time. By then the write has failed again or is not needed."""


class _Failure(NamedTuple):
    reason: Problem
    retry_at: float


class RotatedKeyWriter:
    """The daemon's `KeyHome` implementation."""

    def __init__(self, config: LiveConfig, load_errors: LoadErrors, log: Log, history: History, faults: Faults) -> None:
        self._config = config
        self._load_errors = load_errors
        self._log = log
        self._history = history
        self._faults = faults
        self._stored: Mapping[KeyId, RotatedKey] = {}
        self._file_version: object = None
        self._writes: dict[KeyId, asyncio.Task[None]] = {}
        self._added_at: dict[KeyId, float] = {}
        self._failures: dict[KeyId, _Failure] = {}

    @property
    def stored(self) -> Mapping[KeyId, RotatedKey]:
        """The contents of `keys.json`, which is reread whenever it has changed."""
        home = self._config.at_start.home
        version = file_version(home.rotated_keys_file)
        if version != self._file_version:
            with suppress(ConfigError):  # The config reload reports this error.
                self._stored = read_rotated_keys(home)
                self._file_version = version
        return self._stored

    def add(self, key_id: KeyId, key: NewKeyMaterial, entry: RotatedKey) -> None:
        now = time.monotonic()
        if not self._needs_write(key_id, key, now):
            return
        self._added_at[key_id] = now
        event = f"the validator has a new key: {key.address}" if key else "generating a new key as shares"
        self._start_write(key_id, event, partial(self._store, key_id, key, entry))

    def _needs_write(self, key_id: KeyId, key: NewKeyMaterial, now: float) -> bool:
        entry = self.stored.get(key_id)
        if entry is None or entry.has_ended:
            return True
        if key is None:
            return False  # It is listed, and there is nothing more to store until the DKG has run.
        # Rewrite a listed key that is still not being served, since its file may have been lost or its shares may be
        # missing their public key.
        return now > self._added_at.get(key_id, 0) + _LOAD_SECONDS

    def _store(self, key_id: KeyId, key: NewKeyMaterial, entry: RotatedKey) -> None:
        # Read the key's location from disk. After a `key move` that no reload has picked up yet, the running
        # configuration would put the new key in a plain file.
        config = self._config.with_saved_chains()
        if not config.keys_of(chain_of(key_id)):
            raise ConfigError(f"{config.home.config_file}: chain {chain_of(key_id)} is missing or invalid")
        store_key(config, key_id, key, entry)

    def discard(self, key_id: KeyId, reason: Problem, *, is_foreign: bool = False) -> None:
        changes = {"is_discarded": True}
        if is_foreign:  # Leave the flag alone otherwise, so that an earlier finding is never cleared.
            changes["is_foreign"] = True
        write = partial(update_rotated_key, self._config.at_start.home, key_id, **changes)
        self._start_write(key_id, f"the pending key is discarded: {reason}", write)

    def retire(self, loaded: LoadedKey, last_height: int, successor: KeyId) -> None:
        write = partial(store_retirement, loaded.files.home, loaded.config, loaded.key.pub_key, last_height, successor)
        self._start_write(loaded.config.id, f"this key is retired; it last signed at height {last_height}", write)

    def rename(self, loaded: LoadedKey, key_id: KeyId) -> None:
        write = partial(store_renamed_key, loaded.files.home, loaded.config, key_id)
        self._start_write(key_id, f"the configured key {loaded.key.address} is a rotated key", write)

    def problem(self, chain: ChainId) -> Problem | None:
        now = time.monotonic()
        for key_id, failure in self._failures.items():
            if chain_of(key_id) == chain and now < failure.retry_at + _SHOWN_SECONDS:
                return KeyNotStored(failure.reason)
        return self._load_errors.of_chain(chain)

    def _start_write(self, key_id: KeyId, event: str, write: Callable[[], None]) -> None:
        """Run `write` in the background, unless the key is being written or is waiting for a retry."""
        if key_id in self._writes:
            return
        failure = self._failures.get(key_id)
        if failure is not None and time.monotonic() < failure.retry_at:
            return
        self._writes[key_id] = begin_job(self._run(key_id, event, write), self._faults.reporter(chain_of(key_id)))

    async def _run(self, key_id: KeyId, event: str, write: Callable[[], None]) -> None:
        """Run `write` on a thread, and request a reload if it succeeds. Log `event` if the key's entry changed."""
        entry_before = self.stored.get(key_id)
        try:
            await asyncio.to_thread(write)
        except CmkmsError as error:
            reason = problem_of(error)
            is_new_failure = key_id not in self._failures or self._failures[key_id].reason != reason
            if is_new_failure:
                self._log.error("cannot store the new key on this replica", chain=key_id, reason=str(error))
            self._failures[key_id] = _Failure(reason, retry_at=time.monotonic() + _RETRY_SECONDS)
        else:
            self._failures.pop(key_id, None)
            if self.stored.get(key_id) != entry_before:
                self._log.info(event, chain=key_id)
                self._history.note(Severity.NOTE, f"{chain_of(key_id)}: {event}", KEYS)
            self._config.reload_wanted.set()
        finally:
            del self._writes[key_id]
