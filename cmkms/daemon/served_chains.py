"""Serve a running replica's chains to their nodes, opening, updating and closing keys on config reload.

An error in one chain never affects another.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from cmkms.common.pacer import paced
from cmkms.common.steps import Steps
from cmkms.core.errors import CmkmsError, OperatorError, UnavailableError
from cmkms.core.guard.status import GuardPhase
from cmkms.core.votes.names import ChainId, KeyId, number_of
from cmkms.daemon.chain_nodes import ChainNodes, NodeServices
from cmkms.daemon.faults import ChainErrors
from cmkms.daemon.key_loader import Load
from cmkms.daemon.live_config import LiveConfig, with_chains
from cmkms.daemon.load_errors import LoadErrors
from cmkms.daemon.node_connections import NodeConnections
from cmkms.daemon.reload_plan import ReloadPlan, Running
from cmkms.diagnosis.chain_watch import ChainWatch
from cmkms.keys.consensus import ConsensusKey, KeyInShares, is_async, key_problem
from cmkms.monitoring.missed_blocks import MissRun
from cmkms.monitoring.timeline import STALL_SECONDS, Period
from cmkms.monitoring.unhandled import end_jobs
from cmkms.nodes.rpc.schedule import TICK_SECONDS
from cmkms.replica.assembly import Assembly, authorities_of, build_sharing, peer_list
from cmkms.replica.home.guard_opening import key_objection
from cmkms.replica.home.key_loading import LoadedKey, noise_identity, with_peer_list
from cmkms.replica.home.split_key_files import erase_if_due
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.ports import Ports
from cmkms.replica.rotation.validator_keys import ValidatorKeys

SAVE_EVERY_SECONDS: Final = 1.0
"""Interval for saving last signatures. This is off the signing path, and a stale file is harmless."""
_SAVED_AT_ONCE: Final = 2
"""Files saved per interval, with keys taking turns. Each write costs as much disk time as several votes."""
_MAX_TICKS: Final = 3
"""Many chains are watched less often, but still often enough for each stall to be seen as continuous."""


class ServedChains:
    """Connects each of a replica's open keys to its chain's nodes."""

    def __init__(
        self,
        config: LiveConfig,
        assembly: Assembly,
        ports: Ports,
        nodes: NodeConnections,
        errors: LoadErrors,
        services: NodeServices,
        on_miss: Callable[[ChainId, MissRun], None],
    ) -> None:
        self._config = config
        self._replica, self._network = assembly
        self._ports = ports
        self._nodes = nodes.by_chain
        self._errors = errors
        self._services = services
        self._on_miss = on_miss
        self._watches: dict[ChainId, ChainWatch] = {}
        self.unlisted: Sequence[KeyId] = ()
        """Keys that are still being served although they are no longer in `config.toml`."""

    # -------------------------------------------------------------------------------------------------------- lifecycle

    async def start(self, errors: ChainErrors) -> None:
        """Serve the keys that were opened at startup. `errors` holds the keys that failed to open."""
        for key in tuple(self._replica.keys.values()):
            with errors.catching(key.key_id):
                await self._serve(key)
        self._errors.update(errors, self._replica.keys)

    async def _serve(self, opened: OpenKey) -> None:
        """Connect an open key to its chain's nodes. The key is closed if this raises."""
        chain_id = opened.chain_id
        rotation = self._replica.key_rotation
        try:
            if is_async(opened.consensus_key):
                opened.consensus_key.begin()
            if chain_id not in self._nodes:
                self._watches[chain_id] = ChainWatch(
                    chain_id, self._services.recent, rotation.retirement, self._on_miss
                )
                self._nodes[chain_id] = ChainNodes(chain_id, rotation, self._services)
            keys = (*self._nodes[chain_id].served, opened)
            self._nodes[chain_id].use(sorted(keys, key=lambda key: number_of(key.key_id)))
            self._nodes[chain_id].connect()
        except Exception:
            await self._close(opened)
            raise

    async def _close(self, closing: OpenKey, next_key: ConsensusKey | None = None) -> None:
        """Close a key, even if `_serve` failed partway. `next_key` is the key that is about to replace it, if any."""
        nodes = self._nodes.get(closing.chain_id)
        if nodes is not None:
            remaining_keys = [key for key in nodes.served if key is not closing]
            if next_key is not None:
                nodes.drop_requests(closing)  # The nodes stay connected, because the key is about to be reopened.
            elif not remaining_keys:
                await end_jobs(nodes.disconnect())
            nodes.use(remaining_keys)
        self._replica.remove_key(closing.key_id)
        if is_async(closing.consensus_key) and closing.consensus_key is not next_key:
            closing.consensus_key.end()

    async def disconnect(self) -> None:
        """Disconnect from all nodes."""
        await end_jobs([*nodes.disconnect() for nodes in self._nodes.values()])

    def keys_of(self, chain_id: ChainId) -> tuple[OpenKey, ...]:
        """Return the keys being served for a chain, oldest first."""
        nodes = self._nodes.get(chain_id)
        return () if nodes is None else nodes.served

    @property
    def in_use(self) -> tuple[OpenKey, ...]:
        """Each chain's current key, meaning the key that signed most recently."""
        return tuple(self.key_in_use(nodes.served) for nodes in self._nodes.values() if nodes.served)

    def key_in_use(self, keys: Sequence[OpenKey]) -> OpenKey:
        # Fast path: every status and command calls this for every chain, and most chains have only one key.
        return keys[0] if len(keys) == 1 else ValidatorKeys(keys, self._ports.keys.stored).in_use

    async def run_housekeeping(self) -> None:
        """Periodically leave replaced nodes and save the last signatures, until canceled."""
        while True:
            await asyncio.sleep(SAVE_EVERY_SECONDS)
            for nodes in self._nodes.values():
                nodes.leave_replaced_nodes()
            await self._save_signatures()

    async def _save_signatures(self) -> None:
        """Save a few keys' last signatures, starting with the keys that have waited longest for their turn."""
        outdated = [key for key in self._replica.keys.values() if key.saved_signature.is_outdated]
        outdated.sort(key=lambda key: key.saved_signature.attempted_at)
        for key in outdated[:_SAVED_AT_ONCE]:
            await asyncio.to_thread(key.saved_signature.save)
            await self._erase_whole_key(key)

    async def _erase_whole_key(self, key: OpenKey) -> None:
        """Erase the files that a split has left behind, if the key's latest signature shows that its shares work."""
        last = key.signatures.last
        if last is None or not isinstance(key.consensus_key, KeyInShares):
            return
        log = self._services.log
        try:
            erased = await asyncio.to_thread(erase_if_due, self._config.current, key.key_id, last.hrs.height)
        except CmkmsError as error:
            log.warning("cannot erase the whole key", chain=key.key_id, reason=str(error))
            return
        for path in erased:
            log.info("erased the whole key, now that its shares have signed", chain=key.key_id, file=str(path))

    async def keep_watching(self) -> None:
        """Keep the on-chain statistics and the missed blocks up to date, until canceled."""
        recent = self._ports.recent
        while True:
            seconds = TICK_SECONDS * min(_MAX_TICKS, self._replica.slowdown)
            due_at = recent.clock() + seconds
            await asyncio.sleep(seconds)
            if recent.clock() - due_at >= STALL_SECONDS:  # The event loop was blocked or the process was paused.
                recent.pause = Period(due_at, recent.clock())
            await paced(self._tick_watches())

    def _tick_watches(self) -> Steps[None]:
        for chain_id, watch in tuple(self._watches.items()):
            self._tick_watch(chain_id, watch)
            yield

    def _tick_watch(self, chain_id: ChainId, watch: ChainWatch) -> None:
        nodes = self._nodes[chain_id]
        keys = nodes.served
        if not keys:
            return
        try:
            watch.tick(self._ports.recent.clock(), self.key_in_use(keys), keys, nodes.links, len(self._watches))
        except Exception as error:  # noqa: BLE001 - keep watching the other chains
            self._services.faults.report(chain_id, error)

    # ----------------------------------------------------------------------------------------------------------- reload

    def running(self, removed: Iterable[str], stale: Iterable[KeyId]) -> Running:
        """Return the state that a reload starts from. The arguments are as in `Running`."""
        keys = self._replica.keys
        return Running(
            self._config.current,
            {key_id: key.config for key_id, key in keys.items()},
            frozenset(removed),
            ended={key_id for key_id, entry in self._ports.keys.stored.items() if entry.has_ended},
            failing={key_id for key_id, key in keys.items() if key_problem(key.consensus_key)},
            stale=frozenset(stale),
        )

    async def apply_peer_list(self) -> None:
        """Switch to the saved peer list.

        A key that is not active yet is reopened with the new list. An active one follows its roster, and keeps signing.
        """
        config = self._config.current
        errors = ChainErrors({**self._errors.of_unserved_keys, **self._errors.of_new_settings})
        self._replica.set_peer_list(peer_list(config))
        for key in tuple(self._replica.keys.values()):
            key.loaded = with_peer_list(key.loaded, config)
            if key.guard.phase in {GuardPhase.UNBOUND, GuardPhase.BOUND, GuardPhase.REFUSED}:
                await self._replace(key.loaded, errors)
        self._errors.update(errors, self._replica.keys)
        await self._network.set_peers(config.peers, config.removed, authorities_of(config, self._replica))
        # Record the new peer list as the one in use, but leave the chains in `at_start` as they were.
        self._config.at_start = with_chains(config, self._config.at_start)

    async def apply(self, plan: ReloadPlan, loads: Mapping[KeyId, Load]) -> None:
        """Apply a reload plan. A key that is not among the finished `loads` stays as it is."""
        keys = self._replica.keys
        self.unlisted = plan.unlisted
        errors = ChainErrors({key_id: OperatorError(reason) for key_id, reason in plan.config.faulty.items()})
        usable = self._accept_loads(plan, loads, errors)
        new_settings = [loaded.config for loaded in usable]
        self._config.use_chains(plan.in_effect(new_settings))
        await self._drop_removed(plan)

        # Give each loaded key its new settings, in place if its guard can stay open.
        for loaded in usable:
            await asyncio.sleep(0)  # Yield to the other chains' votes.
            served = keys.get(loaded.config.id)
            if served is not None and served.can_adopt(loaded):
                with errors.catching(served.key_id):
                    self._update(served, loaded)
            else:
                await self._replace(loaded, errors, is_unused=loads[loaded.config.id].never_signed)

        # A key that failed to take its new settings is still open with the old ones, which take precedence.
        open_settings = [key.config for key in keys.values()]
        self._config.use_chains(plan.in_effect([*new_settings, *open_settings]))
        if any(load.began_at_startup for load in loads.values()):
            # Peers without a fingerprint recognize each other by their consensus keys.
            self._network.set_authorities(authorities_of(self._config.current, self._replica))
        self._errors.update(errors, keys)
        for nodes in self._nodes.values():
            nodes.changed.set()  # A cutover asks for a reload when it allows or forbids dialing.
        # If a working key failed to take its new settings, do not retry, because each attempt may close its guard.
        for settings in new_settings:
            if settings.id in errors and settings.id in plan.old.served:
                self._errors.stop_retrying(settings.id)

    async def _drop_removed(self, plan: ReloadPlan) -> None:
        """Close the dropped keys, and stop managing the shares of keys that are neither open nor configured."""
        replica = self._replica
        for key_id in plan.drop:
            await self._close(replica.keys[key_id])
        configured = {key.id for key in plan.config.chains}
        for key_id in replica.sharings.keys() - replica.keys.keys() - configured:
            del replica.sharings[key_id]

    def _accept_loads(self, plan: ReloadPlan, loads: Mapping[KeyId, Load], errors: ChainErrors) -> list[LoadedKey]:
        """Start managing the shares that were opened, and return the keys to serve. Record the others' errors."""
        usable: list[LoadedKey] = []
        for key in plan.load:
            load = loads.get(key.id)
            if load is None:
                # The key is still loading or waiting for a retry, so its last error stands.
                if (last_error := self._errors.of_key(key.id)) is not None:
                    errors[key.id] = last_error
                continue
            with errors.catching(key.id):
                if load.shares is not None and key.id not in self._replica.sharings:
                    current = self._config.current  # Its peer list may have changed in the meantime.
                    sharing = build_sharing(current, key.id, load.shares, self._ports, self._network.send)
                    self._replica.add_sharing(sharing)
                usable.append(self._require_improvement(load.key))
        return usable

    def _require_improvement(self, loaded: LoadedKey | CmkmsError) -> LoadedKey:
        """Return a key that should be served. Raises if it failed to load, or is no better than the served version."""
        if isinstance(loaded, CmkmsError):
            raise loaded
        served = self._replica.keys.get(loaded.config.id)
        if served is None:
            return loaded
        if problem := key_problem(loaded.key):
            # A failing key may replace only one that fails too, and only to bring in new settings.
            is_unchanged = served.config == loaded.config
            if is_unchanged or not key_problem(served.consensus_key):
                raise UnavailableError(problem)
        # The guard would refuse a different key, so reject it here without closing the guard first. A rotated key is
        # exempt, because a pending one can be replaced by a peer's.
        is_other_key = served.is_active and served.pub_key != loaded.key.pub_key
        if is_other_key and not loaded.config.is_rotated:
            raise OperatorError(key_objection(loaded.files))
        return loaded

    def _update(self, key: OpenKey, loaded: LoadedKey) -> None:
        """Apply new settings to a key that keeps its guard open and its nodes connected."""
        # This is called only for its errors, so that a failure leaves the key unchanged.
        noise_identity(loaded.config, loaded.files.home, loaded.key)
        former_key = key.consensus_key
        nodes = self._nodes[key.chain_id]
        if is_async(loaded.key):
            loaded.key.begin()
        key.adopt(loaded)
        nodes.use(nodes.served)  # The keys are the same, but the connections must pick up their new settings.
        if is_async(former_key) and former_key is not key.consensus_key:
            former_key.end()

    async def _replace(self, loaded: LoadedKey, errors: ChainErrors, *, is_unused: bool = False) -> None:
        """Open a key, closing any served version first. On failure, record the error and restore the previous version.

        `is_unused` means that, according to the operator, the key has never signed.
        """
        key_id = loaded.config.id
        chain_id = loaded.config.chain_id
        served = self._replica.keys.get(key_id)
        if served is not None:
            await self._close(served, next_key=loaded.key)
            never_signed = served.never_signed and not served.is_active
            versions = [loaded, served.loaded]
        else:
            self._ports.metrics.begin_at_zero(chain_id)
            self._ports.recent.add_chain(chain_id)
            never_signed = is_unused or key_id in self._config.generated_keys
            versions = [loaded]

        # Open the new version or, if that fails, the previous one.
        for version in versions:
            with errors.catching(key_id):
                # This does not run on a thread, because a restart in the meantime would leave the guard open and
                # locked.
                await self._serve(self._replica.add_key(version, never_signed=never_signed))
                break  # An error skips this line.

        if self.keys_of(chain_id):
            self._nodes[chain_id].connect()
            if loaded.config.is_rotated:
                self._replica.key_rotation.synchronize(chain_id)
        elif chain_id in self._nodes:
            await end_jobs(self._nodes[chain_id].disconnect())
