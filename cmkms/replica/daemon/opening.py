"""Open the configured chains: load each one's key and key shares, and open its guard."""

from __future__ import annotations

import time
from collections.abc import Mapping
from functools import partial
from types import MappingProxyType
from typing import Final, NamedTuple

from cmkms.common.systemd import notify
from cmkms.config.model import NodeConfig
from cmkms.core.errors import CmkmsError, OperatorError, RefusedError, UnavailableError, needs_operator
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.expected_guard import GuardRefusedError, readable_expected_guard
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.status import GuardPhase
from cmkms.core.votes.names import KeyId
from cmkms.keys.guard_files import GuardFiles, load_released
from cmkms.monitoring.logs import Log
from cmkms.replica.chain_state import OpenedChain
from cmkms.replica.daemon.faults import ChainErrors, InternalError
from cmkms.replica.home.guard_opening import open_guard, recovery_hint, refused_guard
from cmkms.replica.home.guard_status import guard_status
from cmkms.replica.home.key_loading import (
    KeyToComeError,
    LoadedKey,
    load_key,
    noise_identity,
    open_shares,
    unsplit_shares,
)
from cmkms.replica.rotation.files import set_unused_guards_aside
from cmkms.signing.shares.store import ShareStore

_MORE_TIME: Final = "EXTEND_TIMEOUT_USEC=30000000"
"""Asks systemd for 30 s more, once for each chain: a silent key store may take 20 s."""
_SHARES_RETRY_SECONDS: Final = 2.0


class OpenedChains(NamedTuple):
    """The result of opening all chains. A chain may have shares without being open, as before its key is generated."""

    chains: list[OpenedChain]
    shares: dict[KeyId, ShareStore]
    errors: ChainErrors


def open_chains(
    config: NodeConfig,
    never_signed: frozenset[str],
    log: Log,
    former: Mapping[KeyId, LoadedKey] = MappingProxyType({}),
) -> OpenedChains:
    """Open every chain that can be opened. If none can, there is nothing to run, and this raises their errors.

    `former` has the chains as they were served before a restart within the process.
    """
    chains: list[OpenedChain] = []
    shares, errors = _open_all_shares(config, log)
    for chain in [chain for chain in config.chains if chain.id not in errors]:
        notify(_MORE_TIME)
        with errors.catching(chain.id):
            loaded = load_key(config, chain, log, former=former.get(chain.id))
            unsplit = unsplit_shares(config, loaded)
            chains.append(open_chain(loaded, log, never_signed=chain.id in never_signed))
            if unsplit is not None:
                shares[chain.id] = unsplit
    errors.update({name: OperatorError(why) for name, why in config.faulty.items()})
    if not chains and not any(isinstance(error, KeyToComeError) for error in errors.values()):
        raise _combined(list(errors.values()))
    return OpenedChains(chains, shares, errors)


def _open_all_shares(config: NodeConfig, log: Log) -> tuple[dict[KeyId, ShareStore], ChainErrors]:
    """Open the key shares of all chains.

    Waits if every chain depends on a passphrase whose store is offline, because a supervisor would restart the process
    ever more rarely.
    """
    while True:
        shares, errors = dict[KeyId, ShareStore](), ChainErrors()
        for chain in config.chains:
            with errors.catching(chain.id):
                if (store := open_shares(config, chain.id)) is not None:
                    shares[chain.id] = store
            if chain.id in shares or chain.id in errors:
                notify(_MORE_TIME)
        offline = [key_id for key_id, error in errors.items() if type(error) is UnavailableError]
        if not offline or len(errors) < len(config.chains):
            return shares, errors
        for key_id in offline:
            log.warning("the consensus key cannot be read yet", chain=key_id, reason=str(errors[key_id]))
        time.sleep(_SHARES_RETRY_SECONDS)


def _combined(errors: list[CmkmsError]) -> BaseException:
    """Return the error that ends the process. One that may be transient is enough for the supervisor to retry."""
    for error in errors:
        if isinstance(error, InternalError):
            return error.__cause__ or error  # Show the traceback.
    transient = RefusedError if any(isinstance(error, RefusedError) for error in errors) else UnavailableError
    kind = OperatorError if all(map(needs_operator, errors)) else transient
    return kind("\n".join(map(str, errors)) or "no chain is configured")


def open_chain(loaded: LoadedKey, log: Log, *, never_signed: bool) -> OpenedChain:
    """Open the guard of a chain. If this raises, the guard is closed, so a later attempt can lock it."""
    key_id, files, disk = loaded.config.id, loaded.files, Disk()
    # Raises what the operator has to know before a node is connected.
    noise_identity(loaded.config, files.home, loaded.key)
    opened = partial(OpenedChain, loaded.config, loaded.key, files, loaded.notice, loaded.former_nodes, disk=disk)
    released = load_released(files)
    if loaded.config.is_rotated:
        set_unused_guards_aside(files, disk)
    try:
        guard = open_guard(files, disk, tell=lambda note: log.warning(note, chain=key_id))
    except GuardRefusedError as error:
        marker = readable_expected_guard(files.marker_file)
        if files.alone or marker is None or not marker.is_of(files):
            raise
        # The other replicas may sign without this guard; requests that arrive here are forwarded to them.
        log.critical(
            "this replica's guard cannot be used: the other replicas sign without it", chain=key_id, why=str(error)
        )
        return opened(guard=refused_guard(files, disk, str(error)), released=released, marker=marker)
    try:
        guard.load_liveness()
        # A guard that was stopped during a membership change needs its marker, too, to finish that change.
        marker = readable_expected_guard(files.marker_file)
        if guard.phase not in {GuardPhase.ARMED, GuardPhase.FUSED}:
            return opened(guard=guard, released=released, marker=marker, never_signed=never_signed)
        if never_signed:
            log.warning(
                "--never-signed has no effect, because this guard is activated. Remove it from the start command: in "
                "an empty home it would let the key sign old heights again",
                chain=key_id,
            )
        _log_guard(guard, files, log)
        _log_members(guard, files, log)
        if released is not None and guard.record is not None and released.hrs < guard.record.hrs:
            # The process was killed before it wrote the newest one. Old requests are not answered any more.
            released = None
        return opened(guard=guard, released=released, marker=marker, never_signed=never_signed)
    except BaseException:
        guard.close()
        raise


def log_disabled_guard(guard: Guard, files: GuardFiles, reason: str, log: Log) -> None:
    at, hint = _position(guard), recovery_hint(files)
    fields = {"chain": files.key_id, "reason": reason, "last_readable": at, "what_to_do": hint}
    if files.alone:
        log.critical(
            "GUARD DISABLED: this replica signs nothing, and it is the only one",
            formerly="FUSE BLOWN: nothing is signed any more",
            **fields,
        )
    else:
        log.critical(
            "GUARD DISABLED: this replica no longer approves signatures; the other replicas sign without it",
            formerly="FUSE BLOWN: this replica's guard answers nothing any more; the other replicas sign without it",
            **fields,
        )


def _position(guard: Guard) -> str:
    status = guard_status(guard)
    return f"{status.height}/{status.round}/{status.step}"


def _log_guard(guard: Guard, files: GuardFiles, log: Log) -> None:
    status, at = guard_status(guard), _position(guard)
    if status.fuse is not None:
        log_disabled_guard(guard, files, status.fuse.reason, log)
        return
    log.info(
        "the guard is ready", chain=files.key_id, watermark=at, generation=status.generation, nonce=status.nonce[:8]
    )


def _log_members(guard: Guard, files: GuardFiles, log: Log) -> None:
    """Log a warning if the peer list names a replica that is not a member: a membership change has begun or is due.

    Members that the list does not name are no reason for it: they were added at another replica.
    """
    members = tuple(member.id for member in guard.members)
    if members and {*files.members} - {*members}:
        log.warning(
            "the peer list is not who signs",
            chain=files.key_id,
            signing=", ".join(members),
            peer_list=", ".join(files.members),
        )
