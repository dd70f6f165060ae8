"""Open a key server's optionally encrypted shares, and recover the shares of lost servers."""

from pathlib import Path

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
from cmkms.signing.shares.epoch import Epoch
from cmkms.signing.shares.group import Group
from cmkms.signing.shares.store import KeyMarker, ShareStore, open_kept, read_key_marker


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


def recover_shares(
    survivor: Path, operator: str, passphrase: str, key_file: Path, out: Path, group: Group = G2
) -> dict[str, Path]:
    """Create new home directories from the backup shares that one key server holds for the others.

    Each new home gets a new identity, and the survivor's publications and developer keys. `key_file` is the private
    recovery key. May raise `OperatorError`.

    Returns:
        The new home directories, by key server ID.
    """
    if survivor.is_dir():
        check_private_dir(survivor)
    store = open_shares(Home(survivor), operator, passphrase, group)
    if not store.epochs:
        raise OperatorError(f"{survivor} contains no share; expected the --home of key server {operator}")
    newest_by_owner = dict[str, Epoch]()
    for share in open_kept(store, key_file):
        [owner] = [holder for holder, index in share.holders.items() if index == share.index]
        if owner not in newest_by_owner or share.number >= newest_by_owner[owner].number:
            newest_by_owner[owner] = share
    if not newest_by_owner:
        raise OperatorError(
            f"{survivor} contains no share for the recovery key {key_file}; check that `recovery` was set in the "
            "configuration file"
        )
    return {
        owner: _create_recovered_home(out / f"node-{owner}", epoch, Home(survivor), group)
        for owner, epoch in newest_by_owner.items()
    }


def _create_recovered_home(path: Path, epoch: Epoch, survivor: Home, group: Group) -> Path:
    """Create a home with a recovered share, a new identity, and the survivor's developer keys and publications."""
    home = open_home(path)
    # Copy these, because the new servers would not accept them from a single peer.
    for file in (survivor.developers_file, survivor.releases_file, survivor.data_dir / REVOCATIONS_FILE):
        if not is_missing(file):
            write_durably(home.data_dir / file.name, file.read_bytes())
    store = ShareStore(home, KEY_NAME, KeyMarker(), group=group)
    store.stage(epoch)
    store.use(epoch.id)
    if is_missing(home.identity_file):
        create_identity(home.identity_file)
    return path
