"""Tidy up the home, and load the key and key shares of every configured chain, before the event loop starts."""

from __future__ import annotations

import time
from collections.abc import Container, Mapping, Sized
from contextlib import AbstractContextManager, suppress
from typing import Final

from cmkms.common.systemd import notify
from cmkms.config.home import Home
from cmkms.config.model import NodeConfig
from cmkms.core.errors import CmkmsError, OperatorError, RefusedError, UnavailableError, needs_operator
from cmkms.core.votes.names import KeyId
from cmkms.keys.identity import load_identity
from cmkms.monitoring.logs import Log
from cmkms.replica.assembly import Keys
from cmkms.replica.daemon.fault_isolation import ChainErrors, InternalError
from cmkms.replica.home.key_loading import (
    KeyNotGeneratedError,
    LoadedKey,
    load_key,
    open_shares,
    unsplit_shares,
)
from cmkms.signing.shares.store import ShareStore

_MORE_TIME: Final = "EXTEND_TIMEOUT_USEC=30000000"
"""Extends systemd's startup timeout by 30 s. Sent per chain, since an unresponsive key store can take 20 s."""
_SHARES_RETRY_SECONDS: Final = 2.0


def remove_unfinished_writes(home: Home) -> None:
    """Delete the temporary files that a killed process left in `data/`. The caller must hold the home's lock."""
    with suppress(OSError):
        for path in home.data_dir.rglob(f".*.{'[0-9a-f]' * 16}.tmp"):  # See `cmkms.core.files.write_durably`.
            path.unlink()


def load_keys(
    config: NodeConfig, never_signed: Container[str], log: Log, former: Mapping[KeyId, LoadedKey]
) -> tuple[Keys, ChainErrors]:
    """Load every key that can be loaded, and return the keys along with the errors for the rest.

    `former` holds the keys that were being served before an in-process restart. If no chain is usable, this raises the
    same errors as `require_a_chain`.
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
    """Return a context manager for one step of a chain's startup that records errors. Extends systemd's timeout."""
    notify(_MORE_TIME)
    return errors.catching(key_id)


def require_a_chain(usable: Sized, errors: ChainErrors) -> None:
    """Raise the chains' combined errors if no chain is usable or about to become usable."""
    if not len(usable) and not any(isinstance(error, KeyNotGeneratedError) for error in errors.values()):
        raise _combined(list(errors.values()))


def _open_all_shares(config: NodeConfig, log: Log) -> tuple[dict[KeyId, ShareStore], ChainErrors]:
    """Open the key shares of all chains.

    If no chain can start and at least one is waiting for a passphrase from an offline key store, keep retrying. Exiting
    instead would trigger the supervisor's increasing restart backoff.
    """
    while True:
        shares, errors = dict[KeyId, ShareStore](), ChainErrors()
        for chain in config.chains:
            with errors.catching(chain.id):
                if (store := open_shares(config, chain.id)) is not None:
                    shares[chain.id] = store
            if chain.id in shares or chain.id in errors:
                notify(_MORE_TIME)
        offline = [key_id for key_id, error in errors.items() if _is_outage(error)]
        if not offline or len(errors) < len(config.chains):
            return shares, errors
        for key_id in offline:
            log.warning("the consensus key cannot be read yet", chain=key_id, reason=str(errors[key_id]))
        time.sleep(_SHARES_RETRY_SECONDS)


def _is_outage(error: CmkmsError) -> bool:
    """Return True for a transient error, except a bug or denied access (fast retries could cause a lockout)."""
    return isinstance(error, UnavailableError) and not isinstance(error, RefusedError | InternalError)


def _combined(errors: list[CmkmsError]) -> BaseException:
    """Return the error to exit with. It counts as transient if any error is, so that the supervisor retries."""
    for error in errors:
        if isinstance(error, InternalError):
            return error.__cause__ or error  # Show the traceback.
    transient = RefusedError if any(isinstance(error, RefusedError) for error in errors) else UnavailableError
    kind = OperatorError if all(map(needs_operator, errors)) else transient
    return kind("\n".join(map(str, errors)) or "no chains are configured")
