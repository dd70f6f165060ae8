"""Load the key and the key shares of every configured chain, before the event loop starts."""

from __future__ import annotations

import time
from collections.abc import Container, Mapping, Sized
from contextlib import AbstractContextManager
from typing import Final

from cmkms.common.systemd import notify
from cmkms.config.model import NodeConfig
from cmkms.core.errors import CmkmsError, OperatorError, RefusedError, UnavailableError, needs_operator
from cmkms.core.votes.names import KeyId
from cmkms.keys.identity import load_identity
from cmkms.monitoring.logs import Log
from cmkms.replica.assembly import Keys
from cmkms.replica.daemon.faults import ChainErrors, InternalError
from cmkms.replica.home.key_loading import (
    KeyToComeError,
    LoadedKey,
    load_key,
    open_shares,
    unsplit_shares,
)
from cmkms.signing.shares.store import ShareStore

_MORE_TIME: Final = "EXTEND_TIMEOUT_USEC=30000000"
"""Asks systemd for 30 s more, once for each chain: a silent key store may take 20 s."""
_SHARES_RETRY_SECONDS: Final = 2.0


def load_keys(
    config: NodeConfig, never_signed: Container[str], log: Log, former: Mapping[KeyId, LoadedKey]
) -> tuple[Keys, ChainErrors]:
    """Load every key that can be loaded, and return the errors of the others. Raises as `require_a_chain`.

    `former` has the keys as they were served before a restart within the process.
    """
    loaded: list[LoadedKey] = []
    shares, errors = _open_all_shares(config, log)
    for chain in [chain for chain in config.chains if chain.id not in errors]:
        with starting(errors, chain.id):
            key = load_key(config, chain, log, former=former.get(chain.id))
            if (unsplit := unsplit_shares(config, key)) is not None:
                shares[chain.id] = unsplit
            loaded.append(key)
    errors.update({name: OperatorError(why) for name, why in config.faulty.items()})
    require_a_chain(loaded, errors)
    return Keys(load_identity(config.home.identity_file), loaded, shares, never_signed), errors


def starting(errors: ChainErrors, key_id: KeyId) -> AbstractContextManager[None]:
    """Return the context for one step in starting a chain: it records the error, and extends systemd's timeout."""
    notify(_MORE_TIME)
    return errors.catching(key_id)


def require_a_chain(usable: Sized, errors: ChainErrors) -> None:
    """Raise the errors of all chains if none is usable or about to be, because then there is nothing to run."""
    if not len(usable) and not any(isinstance(error, KeyToComeError) for error in errors.values()):
        raise _combined(list(errors.values()))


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
