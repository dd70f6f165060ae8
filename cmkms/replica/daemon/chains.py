"""The chains that a running replica serves. They follow its configuration, and no chain affects another one."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import replace
from shlex import quote
from typing import Final

from msgspec.structs import replace as replace_fields

from cmkms.common.binary import quoted
from cmkms.common.reports import KeyState
from cmkms.config.ids import chain_named
from cmkms.config.load import without_faulty
from cmkms.config.model import ChainConfig, NodeConfig
from cmkms.core.errors import CmkmsError, CredentialError, OperatorError, RefusedError, UnavailableError
from cmkms.core.guard.guard import Guard
from cmkms.core.votes.names import ChainId, KeyId, chain_of, key_id_of, keys_of, number_of
from cmkms.keys.consensus import AsyncKey, ConsensusKey, KeyInShares, trouble_of
from cmkms.keys.identity import Identity
from cmkms.monitoring.can_sign import Code
from cmkms.monitoring.logs import ChainsLog, Log
from cmkms.monitoring.metrics import Metrics
from cmkms.monitoring.recent_requests import RecentRequests
from cmkms.monitoring.refresh import TICK_SECONDS
from cmkms.monitoring.request_log import Journal
from cmkms.monitoring.status import ChainStatus, OwnGuardStatus, PeerStatus, PubKey
from cmkms.monitoring.unhandled import end_jobs
from cmkms.replica.chain.chain import ReplicaChain
from cmkms.replica.chain_state import OpenedChain
from cmkms.replica.daemon.chain_nodes import ChainNodes
from cmkms.replica.daemon.chain_watch import ChainWatch, validator_report
from cmkms.replica.daemon.faults import ChainErrors, Faults, InternalError
from cmkms.replica.daemon.opening import OpenedChains, log_disabled_guard, open_chain
from cmkms.replica.daemon.served_chain import ServedChain
from cmkms.replica.home.key_loading import KeyToComeError, LoadedKey, load_key, open_shares
from cmkms.replica.replica import Replica
from cmkms.replica.rotation.files import retired_addresses
from cmkms.replica.rotation.keys import ValidatorKeys
from cmkms.replica.rotation.notes import key_statuses, missing_key_note, rotation_note

RELEASED_EVERY_SECONDS: Final = 1.0
"""How often the last released signature is written: off the signing path, and an old one costs nothing."""
_RELEASED_AT_ONCE: Final = 2
"""Chains whose file is written at a time; they take turns. Each file takes the disk as long as several votes."""
AGAIN_SECONDS: Final = 5.0
"""After which a chain is tried again that could not be opened, or not with its new settings."""
REFUSED_AGAIN_SECONDS: Final = 600.0
"""The same where a store refuses its key: whoever asks more often may be shut out."""
NOT_SERVED: Final = "nothing is signed for this chain here"
_FORMER_USED: Final = "the new settings of this chain cannot be used yet: it is signed with the former ones"
_FORMER_WHY: Final = "its new settings in config.toml cannot be used yet, so the former ones are: {}"
_LOST: Final = (
    "config.toml does not have this chain any more. It is signed until this replica restarts: put it back into the "
    "file, or run `cmkms chain remove {}` to stop signing for it"
)


class ServedChains:
    """Those that could be opened, and why others could not."""

    def __init__(
        self,
        config: NodeConfig,
        identity: Identity,
        replica: Replica,
        journal: Journal,
        metrics: Metrics,
        recent: RecentRequests,
        faults: Faults,
    ) -> None:
        self._key_home = replica.key_rotation.home
        self._config = config
        self._identity = identity
        self._replica = replica
        self._journal = journal
        self._metrics = metrics
        self._recent = recent
        self._log: Log = ChainsLog()
        self._faults = faults
        self.served: Final[dict[KeyId, ServedChain]] = {}
        self.refused: Final[dict[KeyId, ChainStatus]] = {}
        """As they are shown for as long as they are refused."""
        self.unused: dict[KeyId, str] = {}
        """The chains that are not served as config.toml says, and why."""
        self._errors: dict[KeyId, CmkmsError] = {}
        self._again: dict[KeyId, float] = {}
        """When each of these is tried again, by the monotonic clock."""
        self._tasks: dict[ChainId, asyncio.Task[None]] = {}
        self._watches: dict[ChainId, ChainWatch] = {}
        self._addresses: dict[ChainId, set[str]] = {}
        """The addresses of all keys that the validator has had on each chain."""
        self.make_in_shares: Callable[[NodeConfig, KeyId], Awaitable[None]] = _make_nothing
        """Called with the configuration and id of a new key that the replicas make in shares."""
        self.nodes: Final[dict[ChainId, ChainNodes]] = {}
        """The nodes of each chain, by its id."""

    # ---------------------------------------------------------------------------------------------- from start to end

    async def start(self, opened: OpenedChains) -> None:
        """Serve the chains that were opened at the start of the process."""
        for chain in opened.chains:
            with opened.errors.catching(chain.config.id):
                await (self._end(chain) if chain.config.id in opened.errors else self._serve(chain))
        self._show(opened.errors)

    async def _serve(self, opened: OpenedChain) -> None:
        """Sign for a chain and connect to its nodes. If this raises, the chain is closed again."""
        try:
            if isinstance(opened.key, AsyncKey):
                opened.key.begin()
            chain = self._replica.chains.get(opened.config.id) or self._replica.add_chain(opened)
            served = self._take(chain)
            self._watch_guard(chain.guard, chain)
            if rpcs := chain.config.rpc:
                served.ask(rpcs, self._addresses[served.name])
            self._serve_nodes(served.name)
        except Exception:
            await self._end(opened)
            raise

    def _take(self, chain: ReplicaChain) -> ServedChain:
        rotation = self._replica.key_rotation
        served = self.served[chain.key_id] = ServedChain(chain, self._journal, self._recent, rotation.retirement)
        if served.name not in self.nodes:
            self._addresses[served.name] = retired_addresses(self._config.home, served.name)
            self._watches[served.name] = ChainWatch(self._recent.votes[served.name])
            self.nodes[served.name] = ChainNodes(
                self._identity, self._journal, self._log, self._faults, rotation.ineligible
            )
        self._addresses[served.name].add(chain.key.address)
        keys = {one.chain.key_id: one for one in (*self.keys_of(served.name), served)}
        self.nodes[served.name].use(tuple(keys[key_id] for key_id in sorted(keys, key=number_of)))
        return served

    def keys_of(self, chain_id: ChainId) -> tuple[ServedChain, ...]:
        """Return all keys of one chain, the oldest first."""
        nodes = self.nodes.get(chain_id)
        return () if nodes is None else nodes.served

    def _serve_nodes(self, chain_id: ChainId) -> None:
        if chain_id not in self._tasks:
            self._tasks[chain_id] = self._faults.start(chain_id, self.nodes[chain_id].keep)

    async def disconnect(self) -> None:
        """Serve no node any more."""
        await end_jobs(self._tasks.values())

    def close(self) -> None:
        """Keep what was signed last, and close the guards."""
        for served in self.served.values():
            served.close(self._log)

    def roster_changed(self) -> None:
        """Others may sign than before."""
        for nodes in self.nodes.values():
            nodes.roster_changed.set()

    def _watch_guard(self, guard: Guard, chain: ReplicaChain) -> None:
        loop = asyncio.get_running_loop()
        chain_id = chain.chain_id

        def tell(seconds: float) -> None:
            self._metrics.guard_fsync(chain_id, seconds)
            self._recent.synced(seconds)

        def synced(seconds: float) -> None:
            loop.call_soon(tell, seconds)  # What the write was for is answered first.

        guard.on_sync = synced
        guard.on_disabled = lambda reason, disk_failed: self._guard_disabled(reason, chain, disk_failed=disk_failed)

    def _guard_disabled(self, reason: str, chain: ReplicaChain, *, disk_failed: bool) -> None:
        """Tell it. A disk that failed one guard is trusted with none: the whole replica stops answering then."""
        log_disabled_guard(chain.guard, chain.files, reason, self._log)
        for other in self.served.values() if disk_failed else ():
            if other.chain is not chain:
                other.chain.guard.disable(f"the guard of {chain.key_id}, on the same disk, failed: {reason}")
        self._replica.guard_disabled()

    async def keep_released(self) -> None:
        """Write what was released last, for as long as this runs."""
        while True:
            await asyncio.sleep(RELEASED_EVERY_SECONDS)
            for nodes in self.nodes.values():
                nodes.leave_former()
            unwritten = [served for served in self.served.values() if served.has_news]
            for served in sorted(unwritten, key=lambda served: served.written_at)[:_RELEASED_AT_ONCE]:
                served.written_at = time.monotonic()
                await asyncio.to_thread(served.keep_released, self._log)

    async def keep_watching(self) -> None:
        """Keep the on-chain figures current, for as long as this runs."""
        while True:
            await asyncio.sleep(TICK_SECONDS)
            for chain_id, watch in self._watches.items():
                if (keys := self.keys_of(chain_id)) and keys[0].chain.config.rpc:
                    try:
                        watch.tick(time.monotonic(), self._key_in_use(chain_id), keys)
                    except Exception as error:  # noqa: BLE001 - the other chains are still watched
                        self._faults.report(chain_id, error)

    def statuses(self) -> tuple[ChainStatus, ...]:
        """Return every configured chain's status, in the order of the configuration; those with a mistake come last."""
        shown: dict[str, ChainStatus] = {served.name: self._status_or_error(served) for served in self.in_use}
        shown |= {one.chain_id: one for key_id, one in self.refused.items() if chain_of(key_id) not in shown}
        order = dict.fromkeys([*(chain.chain_id for chain in self._config.chains), *shown])
        return tuple(shown[name] for name in order if name in shown)

    @property
    def in_use(self) -> tuple[ServedChain, ...]:
        """Return one key of each chain: the one that signed last."""
        chains = dict.fromkeys(served.name for served in self.served.values())
        return tuple(map(self._key_in_use, chains))

    def _key_in_use(self, chain: ChainId) -> ServedChain:
        keys = self.keys_of(chain)
        # Every status and command asks this for every chain, and most chains have one key.
        return keys[0] if len(keys) == 1 else self.served[self._validator_keys(chain).in_use.key_id]

    def _validator_keys(self, chain: ChainId) -> ValidatorKeys:
        return ValidatorKeys([served.chain for served in self.keys_of(chain)], self._key_home.stored)

    def load_error(self, chain: ChainId) -> str:
        """Return why a key of a served chain cannot be loaded, or an empty string."""
        errors = (self._errors[key_id] for key_id in keys_of(chain, self.refused))
        return next((str(error) for error in errors if not isinstance(error, KeyToComeError)), "")

    def key_name(self, named: object) -> object:
        """Return the id of the key in use on the chain that a command names; None names the only chain."""
        in_use = {served.name: served.chain.key_id for served in self.in_use}
        if named is None and len(in_use) == 1:
            (named,) = in_use
        return in_use.get(chain_named(named), named) if isinstance(named, str) else named

    def _status_or_error(self, served: ServedChain) -> ChainStatus:
        try:
            return self._status(served)
        except Exception as error:  # noqa: BLE001 - the other chains are still shown
            return self._error_status(key_id_of(served.name, 1), self._faults.report(served.name, error))

    def _error_status(self, key_id: KeyId, why: str) -> ChainStatus:
        guard = OwnGuardStatus("refused", str(self._config.home.guard_file(key_id)))
        # A key that config.toml names is listed under that name, which may have a suffix.
        is_rotated = any(key.id == key_id and key.is_rotated for key in self._config.chains)
        return ChainStatus(
            chain_of(key_id) if is_rotated else ChainId(key_id), "", PubKey("", ""), guard, waiting_for=why
        )

    def _status(self, served: ServedChain) -> ChainStatus:
        """Return a chain's status. Other keys of it are no trouble, and show what their rotation waits for."""
        keys, rotation = self._validator_keys(served.name), self._replica.key_rotation
        status = replace_fields(
            served.status(validator_report(served, self.keys_of(served.name))),
            connections=tuple(link.status() for link in self.nodes[served.name].links),
            rotation=rotation_note(rotation, keys, self._replica.chains.values()),
            keys=key_statuses(keys),
        )
        if any(report.state is KeyState.SIGNING for report in rotation.exchange.missing(keys)):
            reason = missing_key_note(rotation, keys)
        elif keys.states[served.chain.key_id] is not KeyState.SIGNING:
            reason = self.load_error(served.name)
        else:
            return status
        return replace_fields(status, can_sign=False, spare=0, waiting_for=reason, code=Code.NOT_READY)

    def as_chains(self, peer: PeerStatus) -> PeerStatus:
        """Return a replica's status with one guard for each chain: that of the key in use.

        The name of a chain that is not configured here is a text of that replica.
        """
        names = {served.chain.key_id: served.name for served in self.in_use}
        known = {key_id: status.chain_id for key_id, status in self.refused.items()} | names
        guards = (
            replace_fields(guard, chain_id=known.get(key_id) or quoted(key_id))
            for guard in peer.guards
            if (key_id := KeyId(guard.chain_id)) in names or chain_of(key_id) not in names.values()
        )
        return replace_fields(peer, guards=tuple(guards))

    # --------------------------------------------------------------------------------------- another configuration

    @property
    def config(self) -> NodeConfig:
        """The configuration in force, whose chains may differ from those of the file."""
        return self._config

    @property
    def troubles(self) -> dict[str, str]:
        """What of config.toml is not in force, and why, by chain."""
        former = ((chain_id, nodes.why_former) for chain_id, nodes in self.nodes.items() if nodes.why_former)
        return dict([*former, *self.unused.items()])

    @property
    def is_due(self) -> bool:
        """Whether it is time to try again what was refused."""
        return any(again <= time.monotonic() for again in self._again.values())

    async def follow(self, config: NodeConfig, removed: AbstractSet[str] = frozenset(), *, is_new: bool = True) -> bool:
        """Serve the chains of this configuration, each with its new settings once these can sign.

        Until then a chain that is served goes on as before, and so does one that the file has lost, unless an operator
        `removed` it. `is_new`: also those are tried again that were refused a moment ago.
        Returns whether all has to be opened again, as after a change of a key in shares.
        """
        before, former = self._config, {key_id: served.chain.config for key_id, served in self.served.items()}
        faulty, listed = dict(config.faulty), {chain.id for chain in config.chains}
        ended = {key_id for key_id, entry in self._key_home.stored.items() if entry.has_ended}
        dropped = {
            one for one in former if one not in listed and (one in ended or {one, former[one].chain_id} & removed)
        }
        lost = {key_id: chain for key_id, chain in former.items() if key_id not in {*listed, *dropped}}
        wanted = without_faulty(replace(config, chains=(*lost.values(), *config.chains)), faulty).chains
        self.unused = {key_id: _LOST.format(quote(key_id)) for key_id in lost}
        changed = {chain.id: chain for chain in wanted if self._differs(chain, config)}
        errors = ChainErrors({one: OperatorError(why) for one, why in faulty.items()})
        loaded: list[LoadedKey] = []
        for key_id, chain in changed.items():
            if not is_new and self._again.get(key_id, 0.0) > time.monotonic():
                errors[key_id] = self._errors[key_id]
                continue
            with errors.catching(key_id):
                loaded.append(await asyncio.to_thread(self._load, config, chain))
        ready = {one.config.id: one.config for one in loaded}
        in_force = {chain.id: ready.get(chain.id) or former.get(chain.id, chain) for chain in wanted}
        in_force |= {key_id: former[key_id] for key_id in faulty if key_id in former and key_id not in dropped}
        order = [key_id for key_id in dict.fromkeys([*former, *in_force]) if key_id in in_force]
        self._config = replace(config, chains=tuple(in_force[key_id] for key_id in order), faulty=faulty)
        differing = {*self._config.chains} ^ {*before.chains}
        to_come = [one for one in changed if isinstance(errors.get(one), KeyToComeError)]
        to_come = [one for one in to_come if one not in self._replica.sharings]
        if 1 in map(number_of, to_come) or self._is_shared({one for one in differing if one.id not in dropped}, loaded):
            return True
        for key_id in to_come:
            pending = errors.pop(key_id)
            with errors.catching(key_id):
                await self.make_in_shares(config, key_id)
            errors.setdefault(key_id, pending)
        for key_id in dropped & {*self.served}:
            await self._end(self.served[key_id].opened)
            self._replica.sharings.pop(key_id, None)
        for one in loaded:
            await asyncio.sleep(0)  # Votes of the other chains go first.
            await self._replace(one, errors)
        in_force |= {key_id: served.chain.config for key_id, served in self.served.items()}
        self._config = replace(self._config, chains=tuple(in_force[key_id] for key_id in order))
        self._show(errors)
        # A guard is not closed again and again to see whether it opens with other settings.
        self._again |= {
            one.config.id: math.inf for one in loaded if one.config.id in errors and one.config.id in former
        }
        return False

    def _differs(self, chain: ChainConfig, config: NodeConfig) -> bool:
        """Whether a chain is not served with these settings, or has a key that another setting may bring back."""
        served = self.served.get(chain.id)
        if served is None or served.chain.config != chain:
            return True
        return bool(trouble_of(served.chain.key)) and config.key_stores != self._config.key_stores

    def _is_shared(self, changed: AbstractSet[ChainConfig], loaded: Iterable[LoadedKey]) -> bool:
        sharings = self._replica.sharings
        is_first = any(isinstance(one.key, KeyInShares) and one.config.id not in sharings for one in loaded)
        return is_first or any(chain.id in sharings and not sharings[chain.id].is_whole for chain in changed)

    def _load(self, config: NodeConfig, chain: ChainConfig) -> LoadedKey:
        """Load what a chain needs, beside what signs for it. Also raises if a new key cannot sign yet."""
        if chain.id not in self._replica.sharings:
            open_shares(config, chain.id)  # Serving them reopens all chains, so first make sure that they open.
        served = self.served.get(chain.id)
        signs = served is not None and not trouble_of(served.chain.key)
        loaded = load_key(config, chain, self._log, waits=False, former=None if served is None else served.opened)
        if signs and (trouble := trouble_of(loaded.key)):
            raise UnavailableError(trouble)
        return loaded

    async def _replace(self, loaded: LoadedKey, errors: ChainErrors) -> None:
        """Serve a loaded chain in place of its current version. On failure, record why and restore that one."""
        key_id = loaded.config.id
        served = self.served.get(key_id)
        if served is not None:
            await self._end(served.opened, loaded.key)
        else:
            self._metrics.begin_at_zero(loaded.config.chain_id)
            self._recent.begin_chain(loaded.config.chain_id)
        never_signed = served is not None and served.opened.never_signed and not served.chain.is_active
        for one in (loaded, *([served.opened] if served is not None else [])):
            with errors.catching(key_id):
                # Not in a thread: if the replica restarted meanwhile, the guard would stay open and locked.
                await self._serve(open_chain(one, self._log, never_signed=never_signed))
                break
        if others := self.keys_of(loaded.config.chain_id):
            self._serve_nodes(others[0].name)
            if loaded.config.is_rotated:
                self._replica.key_rotation.synchronise(others[0].name)

    def _show(self, errors: Mapping[KeyId, CmkmsError]) -> None:
        """Keep why chains are not served, or not with their new settings, and when each is tried again."""
        now, before = time.monotonic(), {key_id: str(error) for key_id, error in self._errors.items()}
        self._errors = dict(errors)
        self._again = {
            key_id: self._again[key_id] if self._again.get(key_id, 0.0) > now else now + _pause_after(error)
            for key_id, error in errors.items()
        }
        self.refused.clear()
        for key_id, error in errors.items():
            why = str(error)
            if key_id in self.served:
                self.unused[key_id] = _FORMER_WHY.format(why)
            else:
                self.refused[key_id] = self._error_status(key_id, why)
            if before.get(key_id) != why:
                tell = self._log.info if isinstance(error, KeyToComeError) else self._log.error
                cause = error.__cause__ if isinstance(error, InternalError) else None
                tell(_FORMER_USED if key_id in self.served else NOT_SERVED, chain=key_id, reason=why, exc_info=cause)

    async def _end(self, opened: OpenedChain, next_key: ConsensusKey | None = None) -> None:
        """Stop serving a key and close its guard, however far `_serve` got. `next_key` is about to replace it."""
        key_id, chain_id = opened.config.id, opened.config.chain_id
        keys = tuple(one for one in self.keys_of(chain_id) if one.chain.key_id != key_id)
        if (next_key is not None or not keys) and chain_id in self._tasks:  # Else its nodes use the other keys.
            await end_jobs([self._tasks.pop(chain_id)])
        served = self.served.pop(key_id, None)
        if chain_id in self.nodes:
            self.nodes[chain_id].use(keys)
        if key_id in self._replica.chains:
            self._replica.remove_chain(key_id)
        if served is not None:
            served.close(self._log)
        else:
            opened.guard.close()
        if isinstance(opened.key, AsyncKey) and opened.key is not next_key:
            opened.key.end()


async def _make_nothing(_config: NodeConfig, _key_id: KeyId) -> None:
    """Do nothing."""


def _pause_after(error: CmkmsError) -> float:
    """Return after how many seconds that which failed is tried again. A store that refuses shuts out who asks often."""
    return (
        math.inf
        if isinstance(error, CredentialError)
        else REFUSED_AGAIN_SECONDS
        if isinstance(error, RefusedError)
        else AGAIN_SECONDS
    )
