"""Tidy up the home, and load the key and key shares of every configured chain, before the event loop starts."""

import time
from collections.abc import Mapping, Sized
from contextlib import AbstractContextManager, suppress
from typing import Final

from cmkms.common.permanent_errors import needs_operator
from cmkms.common.systemd import extend_startup
from cmkms.config.home import Home
from cmkms.config.model import NodeConfig
from cmkms.core.errors import CmkmsError, OperatorError, RefusedError, UnavailableError
from cmkms.core.votes.names import KeyId
from cmkms.daemon.faults import ChainErrors, InternalError
from cmkms.daemon.key_loader import KeyLoader, Load, StillLoadingError
from cmkms.keys.identity import load_identity
from cmkms.keys.stores.store import LoginSuspendedError
from cmkms.replica.assembly import Keys
from cmkms.replica.home.key_loading import KeyNotGeneratedError, LoadedKey, unsplit_shares

_SHARES_RETRY_SECONDS: Final = 2.0


def remove_unfinished_writes(home: Home) -> None:
    """Delete the temporary files that a killed process left in `data/`. The caller must hold the home's lock."""
    with suppress(OSError):
        # `write_durably` names its temporary files `.NAME.<16 hex digits>.tmp`.
        for path in home.data_dir.rglob(f".*.{'[0-9a-f]' * 16}.tmp"):
            path.unlink()


def load_keys(config: NodeConfig, loader: KeyLoader, former: Mapping[KeyId, LoadedKey]) -> tuple[Keys, ChainErrors]:
    """Load every key that can be loaded promptly, and return the keys along with the errors for the rest.

    `former` holds the keys that were being served before an in-process restart. If no chain is usable, this raises the
    same errors as `require_a_chain`.
    """
    loads = _load_despite_outage(config, loader, former)
    loaded = list[LoadedKey]()
    errors = ChainErrors({key_id: StillLoadingError() for key_id in loader.pending})
    shares = {key_id: load.shares for key_id, load in loads.items() if load.shares is not None}
    for key_id, load in loads.items():
        if isinstance(load.key, CmkmsError):
            errors[key_id] = load.key
            continue
        with errors.catching(key_id):
            # A whole key gets a share store too, so that it can be split later.
            if (unsplit := unsplit_shares(config, load.key)) is not None:
                shares[key_id] = unsplit
            loaded.append(load.key)
    errors.update({name: OperatorError(reason) for name, reason in config.faulty.items()})
    require_a_chain(loaded, errors)
    return Keys(load_identity(config.home.identity_file), loaded, shares, loader.never_signed), errors


def starting(errors: ChainErrors, key_id: KeyId) -> AbstractContextManager[None]:
    """Return a context manager for one step of a key's startup that records errors. Extends systemd's timeout."""
    extend_startup()
    return errors.catching(key_id)


def require_a_chain(usable: Sized, errors: ChainErrors) -> None:
    """Raise the chains' combined errors if no chain is usable or worth waiting for.

    We keep running after a rejected credential too. A restart would not help, and in a container the commands that fix
    it need a running process.
    """
    worth_waiting_for = KeyNotGeneratedError | StillLoadingError | LoginSuspendedError
    if not len(usable) and not any(isinstance(error, worth_waiting_for) for error in errors.values()):
        raise _combined(list(errors.values()))


def _load_despite_outage(config: NodeConfig, loader: KeyLoader, former: Mapping[KeyId, LoadedKey]) -> dict[KeyId, Load]:
    """Load the keys.

    If no chain can start and at least one is waiting for its shares' passphrase from an offline key store, keep
    retrying. Exiting instead would trigger the supervisor's increasing restart backoff.
    """
    while True:
        loads = loader.load_at_startup(config, former)
        offline = {
            key_id: load.key for key_id, load in loads.items() if load.share_store_failed and _is_outage(load.key)
        }
        if not offline or any(load.is_usable for load in loads.values()):
            return loads
        for key_id, error in offline.items():
            loader.log.warning("the consensus key cannot be read yet", chain=key_id, reason=str(error))
        time.sleep(_SHARES_RETRY_SECONDS)


def _is_outage(error: object) -> bool:
    """Return True for a transient error that is safe to retry quickly.

    That excludes a bug, and also denied access, because a key store may lock out a client that keeps trying.
    """
    return isinstance(error, UnavailableError) and not isinstance(error, RefusedError | InternalError)


def _combined(errors: list[CmkmsError]) -> BaseException:
    """Return the error to exit with. It counts as transient if any error is, so that the supervisor retries."""
    for error in errors:
        if isinstance(error, InternalError):
            return error.__cause__ or error  # Show the traceback.
    distinct_messages = dict.fromkeys(str(error) for error in errors)
    message = "\n".join(distinct_messages) or "no chains are configured"
    if all(needs_operator(error) for error in errors):
        return OperatorError(message)
    if any(isinstance(error, RefusedError) for error in errors):
        return RefusedError(message)
    return UnavailableError(message)
