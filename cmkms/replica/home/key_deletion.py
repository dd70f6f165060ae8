"""Delete a consensus key from a home directory, unless a chain still signs with it.

Several chains can share one key, as a provider and its consumers do under Interchain Security. Every command that
deletes a key must therefore call `delete_key`, and whatever erases a copy, or suggests doing so, must get its path from
`spare_copies`. Before it deletes the last copy, a command must also ask the chains (`key_necessity.py`).
"""

import os
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from pathlib import Path

from cmkms.config.cutover_record import set_aside_keys
from cmkms.config.files import is_missing
from cmkms.config.home import Home, read_secret
from cmkms.config.key_reference import KeyReference
from cmkms.config.model import NodeConfig
from cmkms.config.rotated_keys import read_rotated_keys
from cmkms.core.errors import CmkmsError, ConfigError, DiskError, OperatorError
from cmkms.core.files import PRIVATE_FILE_MODE, read_bounded, remove_durably, why_denied
from cmkms.core.votes.names import KeyId
from cmkms.keys.file import parse_key
from cmkms.keys.key_stores import KeyStores, Owner
from cmkms.keys.types import address_of, type_of
from cmkms.replica.home.key_loading import public_key_of
from cmkms.signing.shares.store import fill_with_zeros, overwrite, share_files


class KeyInUseError(OperatorError):
    """A key was not deleted because a chain signs with it or might do so."""


def delete_key(
    config: NodeConfig,
    pub_key: bytes,
    *,
    discarded: KeyId | None = None,
    served: Collection[str] = (),
    confirm: Callable[[Sequence[Path]], None],
) -> list[Path]:
    """Delete a key's files and retired shares from the home, and return their paths.

    Args:
        config: The current configuration, including all chains.
        pub_key: The public key of the key to delete.
        discarded: The ID under which the key is still configured although it is discarded. `confirm` must unload it.
        served: The chains that the running replica signs for with this key, even if no longer in `config.toml`.
        confirm: Called with the files before any is deleted. It can raise to cancel.

    Raises:
        KeyInUseError: If a chain signs with the key, or that cannot be ruled out. Nothing is deleted.
    """
    if users := sorted({*served, *_chains_using(config, pub_key, discarded)}):
        raise KeyInUseError(
            f"key {address_of(pub_key)} was not deleted because it still signs for {', '.join(users)}; keep it "
            "and its backups until you have rotated that chain's key too, or removed the chain"
        )
    # A retired or discarded key may also have left key shares behind.
    entries = read_rotated_keys(config.home)
    key_ids = [key_id for key_id, entry in entries.items() if entry.pub_key == pub_key.hex() or key_id == discarded]
    shares = [file for key_id in key_ids for file in share_files(config.home, key_id)]
    files = [*copies_of(pub_key, config.home), *shares]
    confirm(files)
    for file in files:
        if file.is_relative_to(config.home.path):
            overwrite(file)
        else:
            erase(file)  # The old signer's file may be a link to the operator's backup.
    return files


def erase(path: Path) -> None:
    """Delete a copy of a key, and overwrite its blocks. Raises `DiskError` on failure.

    A file that has another name, as a hard link or a bind mount, may be the operator's backup and must stay intact. We
    therefore overwrite it only after the removal has succeeded and has left it without a name.
    """
    try:
        if not os.access(path, os.W_OK):
            path.chmod(PRIVATE_FILE_MODE)  # A key file may have mode 0400.
        with path.open("r+b") as file:
            remove_durably(path)
            if os.fstat(file.fileno()).st_nlink == 0:
                fill_with_zeros(file)
    except OSError as error:
        raise DiskError(f"{path} could not be erased{why_denied(error)}") from error


def spare_copies(config: NodeConfig, pub_key: bytes) -> list[Path]:
    """Return the home's copies of a key that no configured chain reads."""
    return [path for path in copies_of(pub_key, config.home) if not is_key_file_in_use(config, path)]


def is_key_file_in_use(config: NodeConfig, path: Path) -> bool:
    """Return True if a configured chain reads its key or fallback from this file, following symlinks."""
    stores = KeyStores(config.home.path, config.key_stores)
    used = list[KeyReference | None]()
    for key_config in config.chains:
        if is_missing(config.home.shares_marker(key_config.id)):  # A key in shares has no key file.
            used.append(key_config.key)
            with suppress(ConfigError):  # An invalid `fallback` is reported when the chain loads.
                used.append(stores.fallback(key_config.key, Owner(config.id, key_config.id)))
    used_paths = {os.path.realpath(reference.path) for reference in used if reference and reference.path}
    return os.path.realpath(path) in used_paths


def _chains_using(config: NodeConfig, pub_key: bytes, discarded: KeyId | None) -> set[str]:
    users = set[str]()
    for key_config in config.chains:
        try:
            if key_config.id != discarded and public_key_of(config, key_config) == pub_key:
                users.add(key_config.chain_id)
        except CmkmsError as error:
            raise KeyInUseError(
                f"key {address_of(pub_key)} was not deleted because {key_config.chain_id} may sign with it; fix or "
                f"remove that chain, whose key cannot be read: {error}"
            ) from error
    return users


def copies_of(pub_key: bytes, home: Home) -> list[Path]:
    """Return the home's files that contain this key, whether encrypted or not, and any that a cutover has set aside.

    The identity file is always excluded, even if it holds the same key, because the guard depends on it.
    """
    if is_missing(home.priv_dir):
        return []
    files = [path for path in sorted(home.priv_dir.rglob("*")) if path.is_file() and path != home.identity_file]
    in_home = [path for path in files if _contains_key(path, pub_key, read_secret)]
    # The old signer's file has whatever owner and mode that signer accepted.
    set_aside = [path for path in set_aside_keys(home) if _contains_key(path, pub_key, read_bounded)]
    return list(dict.fromkeys(in_home + set_aside))


def _contains_key(path: Path, pub_key: bytes, read: Callable[[Path, int], bytes]) -> bool:
    from cmkms.keys.encrypted_file import MAX_SEALED_BYTES, sealed_for  # noqa: PLC0415 - the daemon never needs this

    with suppress(CmkmsError, FileNotFoundError):
        content = read(path, MAX_SEALED_BYTES)
        with suppress(CmkmsError):
            return parse_key(content, path, type_of(pub_key)).pub_key == pub_key
        # It is not a plain key file. An encrypted one names its public key in the clear.
        return sealed_for(content, path).get("cluster") == pub_key.hex()
    return False
