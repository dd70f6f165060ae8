"""Open a key server's optionally encrypted shares, and recover the shares of lost servers."""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from cmkms.config.files import is_missing
from cmkms.config.home import Home, check_private_dir
from cmkms.config.secret_sources import FORMS, is_source, read_source
from cmkms.core.errors import ConfigError, OperatorError
from cmkms.core.files import write_durably
from cmkms.keys.encrypted_file import OwnSealer
from cmkms.keys.identity import create_identity
from cmkms.secrets.curve import G2
from cmkms.secrets.server.home import open_home
from cmkms.secrets.server.master_key import KEY_NAME
from cmkms.secrets.server.published import REVOCATIONS_FILE
from cmkms.secrets.server.recovery_key import record_own_recovery_key
from cmkms.signing.shares.epoch import Epoch
from cmkms.signing.shares.group import Group
from cmkms.signing.shares.store import KeyMarker, ShareStore, open_kept, read_key_marker, read_recovery_key


def open_shares(home: Home, operator: str, passphrase: str, group: Group = G2) -> ShareStore:
    """Open the shares in a home directory. `passphrase` is a passphrase source, or empty for none.

    May raise `OperatorError`.
    """
    sealer = None
    if passphrase:
        if not is_source(passphrase):
            raise ConfigError(f"--passphrase: expected a passphrase source: {FORMS}")

        def read(*, again: bool) -> bytes:
            return read_source(passphrase, home.path, "passphrase for the shares", again=again) or b""

        sealer = OwnSealer("share", operator, KEY_NAME, read)
    store = ShareStore(home, KEY_NAME, read_key_marker(home, KEY_NAME) or KeyMarker(), sealer=sealer, group=group)
    if sealer is not None:
        # Do this after opening the store. A passphrase that decrypted a share is known to be correct, so the user need
        # not type it twice.
        sealer.prepare()
    return store


class Recovery(NamedTuple):
    """The outcome of `recover_shares`."""

    homes: dict[str, Path]
    """The new home directories, by key server ID."""
    unused_keys: list[Path]
    """The recovery keys that decrypted no share."""
    missing_shares: int
    """How many more shares these homes and the survivor need to reach the threshold."""


def recover_shares(
    survivor: Path, operator: str, passphrase: str, key_files: Sequence[Path], out: Path, group: Group = G2
) -> Recovery:
    """Create new home directories from the backup shares that one key server holds for the others.

    Each new home gets a new identity, the survivor's publications and developer keys, and the recovery key that
    restored it. `key_files` are private recovery keys. This is safe to repeat, and may raise `OperatorError`.
    """
    if survivor.is_dir():
        check_private_dir(survivor)
    store = open_shares(Home(survivor), operator, passphrase, group)
    if not store.epochs:
        raise OperatorError(f"{survivor} contains no share; expected the --home of key server {operator}")
    shares_by_key = {key_file: open_kept(store, key_file) for key_file in key_files}
    if not any(shares_by_key.values()):
        raise OperatorError(
            f"{survivor} contains no share for the recovery key {', '.join(map(str, key_files))}; pass the keys of the "
            "lost servers, or the one that `recovery` names in the configuration file"
        )
    homes = dict[str, Path]()
    owners_by_epoch = {epoch.id: {operator} for epoch in store.epochs}
    for key_file, shares in shares_by_key.items():
        # Restore every epoch. After a resharing, only the previous one may have enough copies yet.
        for share in shares:
            [owner] = [holder for holder, index in share.holders.items() if index == share.index]
            home = _create_recovered_home(out / f"node-{owner}", Home(survivor))
            _restore_share(home, share, group, is_in_use=share.id not in store.staged)
            record_own_recovery_key(home, read_recovery_key(key_file).public_key)
            homes[owner] = home.path
            owners_by_epoch[share.id].add(owner)
    unused_keys = [key_file for key_file, shares in shares_by_key.items() if not shares]
    shortfall = min(epoch.threshold - len(owners_by_epoch[epoch.id]) for epoch in store.epochs)
    return Recovery(homes, unused_keys, missing_shares=max(0, shortfall))


def _create_recovered_home(path: Path, survivor: Home) -> Home:
    """Create a home with a new identity, and the survivor's developer keys and publications."""
    home = open_home(path)
    # Copy these, because the new servers would not accept them from a single peer.
    for file in (survivor.developers_file, survivor.releases_file, survivor.data_dir / REVOCATIONS_FILE):
        if not is_missing(file):
            write_durably(home.data_dir / file.name, file.read_bytes())
    if is_missing(home.identity_file):
        create_identity(home.identity_file)
    return home


def _restore_share(home: Home, share: Epoch, group: Group, *, is_in_use: bool) -> None:
    """Store a share in the state that the survivor's own has, unless an earlier run has done so."""
    store = ShareStore(home, KEY_NAME, read_key_marker(home, KEY_NAME) or KeyMarker(), group=group)
    if share not in store.epochs:
        store.stage(share)
    if is_in_use and share.id in store.staged:
        store.use(share.id)
