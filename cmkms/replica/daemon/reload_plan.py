"""Decide what a new config.toml changes for a running replica. `ServedChains.apply` carries the plan out.

What works keeps working until its replacement is ready: a chain keeps its settings until the new ones have loaded, and
a chain that is missing from the file is served until an operator removes it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import replace

from msgspec import Struct

from cmkms.config.conflicts import within_key_limit, without_faulty
from cmkms.config.model import ChainConfig, NodeConfig
from cmkms.core.votes.names import KeyId
from cmkms.replica.daemon.live_config import with_chains


class Running(Struct, frozen=True):
    """What a replica runs before a reload.

    Attributes:
        config: Its configuration, which also lists the chains that could not be opened.
        served: The settings of each key that it serves.
        removed: The chains and keys that an operator has removed.
        ended: The keys that are retired or deleted.
        failing: The served keys that cannot sign at the moment.
    """

    config: NodeConfig
    served: Mapping[KeyId, ChainConfig]
    removed: AbstractSet[str] = frozenset()
    ended: AbstractSet[KeyId] = frozenset()
    failing: AbstractSet[KeyId] = frozenset()


class ReloadPlan(Struct, frozen=True):
    """The difference between a running replica and its new configuration.

    Attributes:
        old: The running replica.
        config: Its configuration with the chains to serve from now on, and the mistakes of the others in `faulty`.
        load: The keys to open, or to open again with new settings.
        drop: The keys to close.
        unlisted: The keys that stay open although the file no longer has them.
        needs_restart: Whether a setting has changed that is read only at the start.
    """

    old: Running
    config: NodeConfig
    load: tuple[ChainConfig, ...]
    drop: frozenset[KeyId]
    unlisted: tuple[KeyId, ...]
    needs_restart: bool

    def in_effect(self, working: Iterable[ChainConfig]) -> NodeConfig:
        """Return the resulting configuration if these settings work. Any other served key keeps its old ones."""
        served, settings = self.old.served, {chain.id: chain for chain in self.config.chains}
        settings |= {key_id: served[key_id] for key_id in served.keys() - self.drop}
        settings |= {chain.id: chain for chain in working}
        order = dict.fromkeys([*served, *settings])
        return replace(self.config, chains=tuple(settings[key_id] for key_id in order if key_id in settings))


def plan_reload(old: Running, new: NodeConfig) -> ReloadPlan:
    """Compare a running replica with a configuration that was just read. Changes nothing."""
    listed, served = {chain.id for chain in new.chains}, old.served
    missing = [key_id for key_id in served if key_id not in listed]
    drop = frozenset(one for one in missing if one in old.ended or {one, served[one].chain_id} & old.removed)
    unlisted = tuple(key_id for key_id in missing if key_id not in drop)
    wanted = (*(served[key_id] for key_id in unlisted), *new.chains)
    config = without_faulty(replace(with_chains(old.config, new), chains=wanted), dict(new.faulty))
    config = within_key_limit(config, served.keys() - drop)
    # A failing key is tried again with new store settings, which may bring it back.
    retry = old.failing if new.key_stores != old.config.key_stores else frozenset()
    load = tuple(chain for chain in config.chains if served.get(chain.id) != chain or chain.id in retry)
    return ReloadPlan(old, config, load, drop, unlisted, needs_restart=with_chains(new, old.config) != old.config)
