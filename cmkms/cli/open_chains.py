"""Make sure that a command does not silently skip a chain or key that the running replica has not opened.

A replica keeps running when a chain fails to load, and its control requests cover only the keys that are open. Every
command that changes all chains, or all keys of one chain, must therefore call `require_open` first.
"""

import os
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Final

import typer

from cmkms.cli.deadline import settled
from cmkms.cli.replica_client import ReplicaClient, ask_status
from cmkms.cli.terminal import printable
from cmkms.config.ids import chain_named
from cmkms.config.load import load_running_config
from cmkms.config.model import NodeConfig
from cmkms.config.value_sources import Flags
from cmkms.core.errors import CmkmsError, ConfigError, OperatorError
from cmkms.core.votes.names import ChainId, KeyId, chain_of
from cmkms.monitoring.chain_status import GuardState
from cmkms.problems import Problem, Verbatim
from cmkms.problems.host import ChainInactiveHere, ChainNotOpen, ChainOnlyElsewhere, StillLoading
from cmkms.replica.control.requests import GetMachines
from cmkms.signing.shares.store import read_key_marker

_LOAD_SECONDS: Final = 3.0
"""How long to wait for a key that has not failed yet. The replica checks `config.toml` every 2 s."""


def client_for_open_chain(home: str | None, chain: str | None) -> ReplicaClient:
    """Return a client for a command that changes all keys of one chain, after `require_open`.

    If `chain` is None, every chain must be open. Otherwise, a replica with one open chain would assume that the
    operator means that one.
    """
    require_open(home, chain)
    return ReplicaClient(home, chain)


def require_unambiguous(home: str | None, chain: str | None) -> None:
    """Raise OperatorError if no chain is named, and only some of the configured chains are open."""
    if chain is not None:
        return
    config = saved_config(home)
    if config and len({*config.chain_ids, *config.faulty}) > 1:
        require_open(home)


def require_open(home: str | None, chain: str | None = None, *, ignoring: Collection[KeyId] = ()) -> None:
    """Raise OperatorError, with the cause and remedy, unless every key of `chain`, or of all chains, is open."""
    unopened = {key_id: cause for key_id, cause in unopened_keys(home, chain).items() if key_id not in ignoring}
    if unopened:
        raise _refusal(ChainNotOpen(key_id, cause) for key_id, cause in unopened.items())


def require_active(home: str | None, active: Collection[ChainId], distrusted: Collection[str]) -> None:
    """Raise OperatorError if the peers sign for a chain whose membership this replica cannot change.

    A chain that is not configured here causes only a warning, because hosts may serve different chains.

    Args:
        home: Home directory of the replica to query.
        active: The chains for which this replica knows the membership.
        distrusted: The replicas that are being removed or replaced, which must not be able to prevent that.
    """
    status = ask_status(home)
    active_peers = dict[str, tuple[str, ...]]()
    for peer in status.peers:
        if peer.id in distrusted:
            continue
        for guard in peer.guards:
            if guard.state == GuardState.ACTIVE and guard.chain_id not in active:
                active_peers[guard.chain_id] = (*active_peers.get(guard.chain_id, ()), peer.id)
    if inactive := [chain for chain in active_peers if chain in status.chain_ids]:
        raise _refusal(ChainInactiveHere(chain, active_peers[chain]) for chain in inactive)
    for chain, replicas in active_peers.items():
        typer.echo(printable(f"warning: {ChainOnlyElsewhere(chain, replicas)}"), err=True)


def _refusal(problems: Iterable[Problem]) -> OperatorError:
    lines = ("nothing was changed, because this command would skip a chain:", *map(str, problems))
    return OperatorError("\n  ".join(lines))


def unopened_keys(home: str | None, chain: str | None = None) -> dict[KeyId, Problem]:
    """Return the keys of `chain`, or of all chains, that are configured but not open, each with the cause."""
    replica = ReplicaClient(home)

    def query() -> dict[KeyId, Problem]:
        cluster = replica.call(GetMachines())
        errors = cluster.load_errors
        config = saved_config(home)
        configured = () if config is None else (*(key.id for key in config.chains), *config.faulty)
        open_keys = cluster.guard_problems.keys()  # Every open key has an entry, even without a problem.
        key_ids = [*dict.fromkeys((*errors, *configured))]
        if chain is not None:
            key_ids = [key_id for key_id in key_ids if chain_of(key_id) == chain_named(chain)]
        unopened = [key_id for key_id in key_ids if key_id not in open_keys and not _awaits_generation(config, key_id)]
        return {key_id: Verbatim(errors[key_id]) if key_id in errors else StillLoading() for key_id in unopened}

    return settled(query, lambda causes: StillLoading() in causes.values(), _LOAD_SECONDS)


def saved_config(home: str | None) -> NodeConfig | None:
    """Return the configuration on disk, or None if it is invalid, in which case the replica ignores it too."""
    with suppress(ConfigError):
        return load_running_config(Flags(home=home), os.environ)
    return None


def _awaits_generation(config: NodeConfig | None, key_id: KeyId) -> bool:
    """Return True if the key is to be generated as shares. It has no guard yet, and may need a change to proceed."""
    with suppress(CmkmsError):
        marker = None if config is None else read_key_marker(config.home, key_id)
        return marker is not None and not marker.key
    return False
