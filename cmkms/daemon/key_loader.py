"""Load a replica's keys and key shares concurrently, so that no chain waits for another chain's key store.

A load that takes longer than a short grace period continues in the background, and a later reload collects it.
"""

from collections.abc import Container, Iterable, KeysView, Mapping
from concurrent.futures import FIRST_COMPLETED, Future, wait
from functools import partial
from typing import Final, NamedTuple

from cmkms.common.systemd import extend_startup
from cmkms.config.key_reference import KeyReference
from cmkms.config.model import ChainConfig, NodeConfig
from cmkms.core.errors import CmkmsError, UnavailableError
from cmkms.core.votes.names import KeyId
from cmkms.daemon.faults import result_or_error
from cmkms.keys.stores.store import LoginSuspendedError
from cmkms.monitoring.logs import Log
from cmkms.replica.home.key_loading import KeyNotGeneratedError, LoadedKey, begin_loading, load_key, open_shares
from cmkms.signing.shares.store import ShareStore

GRACE_SECONDS: Final = 1.0
"""How long the keys that are ready wait for the others. A healthy store needs less, so that all open together."""
_EXTEND_SECONDS: Final = 5.0
"""How often systemd's startup timeout is extended while no key has loaded."""


class StillLoadingError(UnavailableError):
    """A key's store has not responded yet."""

    def __init__(self) -> None:
        super().__init__("the consensus key has not been loaded yet, because its key store is slow to respond")


class Load(NamedTuple):
    """The result of loading one key."""

    key: LoadedKey | CmkmsError
    """The key, or the reason why it could not be loaded."""
    shares: ShareStore | None
    """Its newly opened share store, which exists even before the key has been generated."""
    share_store_failed: bool
    """Whether it was the share store that failed to open."""
    began_at_startup: bool
    """Whether the replica would have waited for this load if it had had no other key."""
    never_signed: bool
    """Whether the operator started the replica with `--never-signed` for this load."""

    @property
    def is_usable(self) -> bool:
        """Whether the replica has something to do for this key: to sign with it, or to generate it."""
        return isinstance(self.key, LoadedKey | KeyNotGeneratedError)


class _Job(NamedTuple):
    config: NodeConfig
    key_config: ChainConfig
    future: Future[Load]

    def is_for(self, config: NodeConfig, key_config: ChainConfig) -> bool:
        """Return True if this job was started with the same settings, as far as they affect loading the key."""
        return (
            self.key_config == key_config
            and self.config.key_stores == config.key_stores
            and self.config.peers == config.peers
        )


class KeyLoader:
    """The loads of one run of a replica. Each key has at most one in progress with its current settings."""

    def __init__(self, log: Log, never_signed: Container[str] = ()) -> None:
        """`never_signed` holds the keys that, according to the operator, had never signed at startup."""
        self.never_signed: Final = never_signed
        self.log: Final = log
        self._jobs: Mapping[KeyId, _Job] = {}
        self._delayed_by_login: dict[KeyId, KeyReference] = {}
        """The keys that a rejected credential has delayed since startup. Their retries continue the startup load."""

    @property
    def pending(self) -> KeysView[KeyId]:
        """The keys whose loads have not been collected yet."""
        return self._jobs.keys()

    @property
    def has_finished_loads(self) -> bool:
        return any(job.future.done() for job in self._jobs.values())

    def load_at_startup(self, config: NodeConfig, former: Mapping[KeyId, LoadedKey]) -> dict[KeyId, Load]:
        """Start loading all keys, and wait until at least one is usable or all have finished.

        `former` holds the keys that were being served before an in-process restart.
        """
        futures = self._start_loads(config, config.chains, former, open_already=(), at_startup=True)
        finished, unfinished = wait(futures, timeout=0)
        while unfinished and not any(future.result().is_usable for future in finished):
            extend_startup()
            finished, unfinished = wait(unfinished, _EXTEND_SECONDS, FIRST_COMPLETED)
        return self._collect(futures)

    def load(
        self,
        config: NodeConfig,
        key_configs: Iterable[ChainConfig],
        former: Mapping[KeyId, LoadedKey],
        open_already: Container[KeyId],
    ) -> dict[KeyId, Load]:
        """Load keys for a reload, and return those that have finished. Pending loads of other keys are abandoned.

        `former` holds the keys that are being served, and `open_already` the keys whose shares must not be reopened.
        """
        return self._collect(self._start_loads(config, key_configs, former, open_already, at_startup=False))

    def _start_loads(
        self,
        config: NodeConfig,
        key_configs: Iterable[ChainConfig],
        former: Mapping[KeyId, LoadedKey],
        open_already: Container[KeyId],
        *,
        at_startup: bool,
    ) -> list[Future[Load]]:
        """Begin the loads that are not already pending, and return their futures."""
        jobs = dict[KeyId, _Job]()
        new_futures = list[Future[Load]]()
        for key_config in key_configs:
            job = self._jobs.get(key_config.id)
            if job is None or not job.is_for(config, key_config):
                load = partial(
                    self._load, config, key_config, former.get(key_config.id), open_already, at_startup=at_startup
                )
                job = _Job(config, key_config, begin_loading(config, key_config, load))
                new_futures.append(job.future)
            jobs[key_config.id] = job
        self._jobs = jobs
        return new_futures

    def _collect(self, awaited: Iterable[Future[Load]]) -> dict[KeyId, Load]:
        """Give the `awaited` loads a grace period, then remove and return all loads that have finished."""
        wait(awaited, GRACE_SECONDS)
        finished = {key_id: job.future for key_id, job in self._jobs.items() if job.future.done()}
        self._jobs = {key_id: job for key_id, job in self._jobs.items() if key_id not in finished}
        loads = {key_id: future.result() for key_id, future in finished.items()}
        for key_id, load in loads.items():
            if load.is_usable:
                self._delayed_by_login.pop(key_id, None)
        return loads

    def _load(
        self,
        config: NodeConfig,
        key_config: ChainConfig,
        former: LoadedKey | None,
        open_already: Container[KeyId],
        *,
        at_startup: bool,
    ) -> Load:
        """Load a key, and decide whether `--never-signed` applies to it. This may run on its own thread."""
        key_id = key_config.id
        shares, key = self._open(config, key_config, former, open_already, at_startup=at_startup)

        # If a rejected credential holds up a load at startup, the later retries count as part of that load, so that
        # `--never-signed` still applies to them.
        if at_startup and isinstance(key, LoginSuspendedError):
            self._delayed_by_login[key_id] = key_config.key
        began_at_startup = at_startup or self._delayed_by_login.get(key_id) == key_config.key
        return Load(
            key=key,
            shares=shares if isinstance(shares, ShareStore) else None,
            share_store_failed=isinstance(shares, CmkmsError),
            began_at_startup=began_at_startup,
            never_signed=began_at_startup and key_id in self.never_signed,
        )

    def _open(
        self,
        config: NodeConfig,
        key_config: ChainConfig,
        former: LoadedKey | None,
        open_already: Container[KeyId],
        *,
        at_startup: bool,
    ) -> tuple[ShareStore | CmkmsError | None, LoadedKey | CmkmsError]:
        """Return a key's newly opened share store, if any, and the key. An error takes the place of either."""
        if at_startup:
            extend_startup()
        key_id = key_config.id
        shares = None if key_id in open_already else result_or_error(lambda: open_shares(config, key_id))
        if isinstance(shares, CmkmsError):
            return shares, shares  # Without its shares, the key cannot be loaded either.
        return shares, result_or_error(lambda: load_key(config, key_config, self.log, waits=at_startup, former=former))
