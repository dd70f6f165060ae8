"""Plan a config reload by comparing a running replica with a new `config.toml`.

`ServedChains.apply` executes the plan. A working component stays in service until its replacement is ready: a chain
keeps its settings until the new settings have loaded, and a chain that is missing from the file is served until it is
clear that the file is not just half-written.
"""

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import replace

from msgspec import Struct

from cmkms.config.chain_conflicts import within_key_limit, without_faulty
from cmkms.config.model import ChainConfig, NodeConfig
from cmkms.core.votes.names import KeyId
from cmkms.daemon.live_config import with_chains


class Running(Struct, frozen=True):
    """A replica's state before a reload."""

    config: NodeConfig
    """The configuration, including chains that failed to open."""
    served: Mapping[KeyId, ChainConfig]
    """The settings of each key being served."""
    removed: AbstractSet[str] = frozenset()
    """The chains and keys that an operator has removed."""
    ended: AbstractSet[KeyId] = frozenset()
    """The keys that have been retired or deleted."""
    failing: AbstractSet[KeyId] = frozenset()
    """The served keys that currently cannot sign."""
    stale: AbstractSet[KeyId] = frozenset()
    """The served keys that were loaded with earlier key store settings."""

    def may_drop(self, key_id: KeyId) -> bool:
        """Return True if a served key has ended, or an operator has removed it or its chain."""
        if key_id in self.ended:
            return True
        return key_id in self.removed or self.served[key_id].chain_id in self.removed


class ReloadPlan(Struct, frozen=True):
    """The difference between a running replica and its new configuration."""

    old: Running
    """The state before the reload."""
    config: NodeConfig
    """The configuration with the chains to serve. Errors in the other chains are listed in `faulty`."""
    load: tuple[ChainConfig, ...]
    """The keys to open, or to give new settings."""
    drop: frozenset[KeyId]
    """The keys to close."""
    unlisted: tuple[KeyId, ...]
    """The keys that stay open although they are no longer in the file."""
    needs_restart: bool
    """Whether a setting that is read only at startup has changed."""

    def in_effect(self, working: Iterable[ChainConfig]) -> NodeConfig:
        """Return the configuration that is in effect once the keys in `working` have taken their new settings."""
        served = self.old.served
        # Each line overrides the previous one: a served key keeps its old settings unless it is among `working`.
        settings = {key.id: key for key in self.config.chains}
        settings |= {key_id: served[key_id] for key_id in served.keys() - self.drop}
        settings |= {key.id: key for key in working}
        # The served keys keep their order, and new ones follow.
        still_served = [key_id for key_id in served if key_id in settings]
        new = [key_id for key_id in settings if key_id not in served]
        return replace(self.config, chains=tuple(settings[key_id] for key_id in (*still_served, *new)))


def plan_reload(old: Running, new: NodeConfig, *, is_settled: bool = False) -> ReloadPlan:
    """Compare a running replica with a freshly read configuration. Has no side effects.

    `is_settled` says that whoever wrote the file has finished, so that a chain that it lacks was deleted on purpose.
    """
    # A served key that is missing from the file is closed only if it has ended, or an operator has removed it.
    listed = {key.id for key in new.chains}
    served = old.served
    missing = [key_id for key_id in served if key_id not in listed]
    is_complete = is_settled and not new.faulty
    deleted = {key_id for key_id in missing if is_complete and _is_deleted(served[key_id], new)}
    drop = frozenset(key_id for key_id in missing if key_id in deleted or old.may_drop(key_id))
    unlisted = tuple(key_id for key_id in missing if key_id not in drop)
    chains_to_serve = (*(served[key_id] for key_id in unlisted), *new.chains)

    config = replace(with_chains(old.config, new), chains=chains_to_serve)
    config = without_faulty(config, dict(new.faulty))
    config = within_key_limit(config, served.keys() - drop)

    # Load the keys that are new or have new settings. Also reload a failing key if there are key store settings that it
    # has not tried, because those may fix it.
    have_stores_changed = new.key_stores != old.config.key_stores
    retry = old.failing if have_stores_changed else old.failing & old.stale
    load = tuple(key for key in config.chains if served.get(key.id) != key or key.id in retry)

    # Any difference other than in the chains and key stores needs a restart.
    # The exception is a standalone replica's own address, which nobody dials until it gains peers and moves there.
    rest = with_chains(new, old.config)
    if len(rest.peers) == len(old.config.peers) == 1:
        rest = replace(
            rest, peers=old.config.peers, peer_setting=old.config.peer_setting, raft_addr=old.config.raft_addr
        )
    needs_restart = rest != old.config
    return ReloadPlan(old, config, load, drop, unlisted, needs_restart)


def _is_deleted(missing: ChainConfig, config: NodeConfig) -> bool:
    """Return True if a missing key was deleted from `config.toml`, which lists a rotated key only through its chain."""
    return not missing.is_rotated or missing.chain_id not in config.chain_ids
