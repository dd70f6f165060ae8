"""Durable storage for a replica's key shares: epochs in `data/`, and a marker with the public key in `priv/`.

An epoch is staged until all of its holders have stored it. The marker should be backed up, but the shares should not,
because the backups of enough hosts would contain the whole key.
"""

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final

from msgspec import Struct
from msgspec.structs import replace
from nacl.exceptions import CryptoError
from nacl.public import PrivateKey, SealedBox

from cmkms.config.home import Home, read_secret
from cmkms.core.errors import DiskError, OperatorError, SecretFileError
from cmkms.core.files import make_private_dir, read_bounded, remove_durably, rename_durably, write_durably
from cmkms.core.json_text import read_json
from cmkms.core.votes.names import KeyId
from cmkms.signing.shares.epoch import Epoch, decode_epoch, encode_epoch, share_of_another
from cmkms.signing.shares.group import ED25519, Group
lazy from cmkms.keys.encrypted_file import EitherSealer, OwnSealer

type _Sealer = OwnSealer | EitherSealer

_MAX_FILE_BYTES: Final = 64 * 1024
_MAX_KEY_BYTES: Final = 4096
_PROBE_BYTES: Final = 8 * 1024
"""The size of the disk space probe, which is larger than an epoch with nine holders."""
_STAGED: Final = ".staged"
_SEALED: Final = "sealed-"
_ENCRYPTED: Final = b'{"form"'
"""The start of an encrypted file. An unencrypted epoch never starts this way."""


class KeyMarker(Struct, frozen=True):
    """Marks a key as being split into shares."""

    key: bytes = b""
    """The public key, or empty until it has been generated."""
    threshold: int = 0
    """The threshold that an operator has set for future epochs, or 0 for the default."""
    why: str = ""
    """The operator's reason for that threshold."""


def read_key_marker(home: Home, key_id: KeyId) -> KeyMarker | None:
    """Return the marker, or None if the key has no shares. Raises `OperatorError` if it is corrupt."""
    path = home.shares_marker(key_id)
    try:
        document = read_json(read_bounded(path, _MAX_FILE_BYTES))
        return KeyMarker(bytes.fromhex(document["key"]), int(document["threshold"]), str(document["why"]))
    except FileNotFoundError:
        return None
    except ValueError, KeyError, TypeError:
        raise OperatorError(
            f"{path} is corrupt; restore it from your backup, or copy it from another replica"
        ) from None


def write_key_marker(home: Home, key_id: KeyId, marker: KeyMarker) -> None:
    """Write the marker durably. Raises `DiskError` on failure."""
    path = home.shares_marker(key_id)
    make_private_dir(path.parent)
    document = {"key": marker.key.hex(), "threshold": marker.threshold, "why": marker.why}
    write_durably(path, json.dumps(document).encode() + b"\n")


class ShareStore:
    """One key's epochs on this replica. Changes are durable once a method returns, and failures raise `DiskError`."""

    def __init__(
        self,
        home: Home,
        key_id: KeyId,
        marker: KeyMarker,
        whole: Epoch | None = None,
        sealer: _Sealer | None = None,
        *,
        group: Group = ED25519,
        is_owner: bool = True,
    ) -> None:
        """Load all epochs. A corrupt share counts as lost, and the next resharing replaces it.

        `whole` is the key as epoch 0 if it has not been split yet. `sealer` encrypts the epochs. Raises `OperatorError`
        or `UnavailableError` if an encrypted epoch cannot be decrypted. Without `is_owner`, partly written files are
        left alone, because a running replica may still be writing them.
        """
        self._home = home
        self._key_id = key_id
        self._directory = home.chain_dir(key_id)
        self.group: Final = group
        self.marker = marker
        self._sealer = sealer
        self.epochs: tuple[Epoch, ...] = () if whole is None else (whole,)
        """The stored epochs, sorted by number."""
        self.staged: frozenset[bytes] = frozenset()
        """The IDs of the epochs that are not in use yet."""
        self.damage: list[str] = []
        """Human-readable descriptions of the files that could not be read."""
        self._paths: dict[bytes, Path] = {}
        if is_owner:
            for unfinished in self._directory.glob(".share-*"):
                overwrite(unfinished)  # A process was killed while it was writing this share.
        for path in sorted(self._directory.glob("share-*")):
            self._load_share(path)

    def _load_share(self, path: Path) -> None:
        """Add the epoch in a share file, or record in `damage` why the file is unreadable or corrupt."""
        try:
            content = read_secret(path, _MAX_FILE_BYTES)
        except (OperatorError, DiskError) as error:
            self.damage.append(str(error))
            return
        if content.startswith(_ENCRYPTED):
            content = self._unsealed(content, path)
        try:
            epoch = decode_epoch(self.group, content)
        except ValueError as error:
            self.damage.append(f"{path}: {error}")
            return
        self._add(epoch, path, staged=path.name.endswith(_STAGED))

    def _unsealed(self, content: bytes, path: Path) -> bytes:
        if self._sealer is None:
            raise OperatorError(
                f"{path} is encrypted; configure its passphrase under [encrypted-file] in config.toml, or pass "
                "--passphrase if this is a key server"
            )
        try:
            return self._sealer.open(content, path)
        except SecretFileError as error:
            raise OperatorError(
                f"{error}. If the file is corrupt, remove it, and the next resharing will provide a new share"
            ) from None

    def check_disk(self) -> None:
        """Raise `DiskError` if there would be no room to store a new epoch."""
        make_private_dir(self._directory)
        probe = self._directory / ".share-probe"
        write_durably(probe, bytes(_PROBE_BYTES))
        remove_durably(probe)

    def stage(self, epoch: Epoch) -> None:
        """Store a new epoch without putting it to use yet."""
        make_private_dir(self._directory)
        path = self._directory / f"share-{epoch.number}{_STAGED}"
        content = encode_epoch(epoch)
        write_durably(path, content if self._sealer is None else self._sealer.seal(content, epoch.group_key))
        self._add(epoch, path, staged=True)
        # Any share file that we have not loaded is corrupt or another replica's, and the new share supersedes it.
        unusable_files = set(self._directory.glob("share-*")) - set(self._paths.values())
        for path_to_wipe in unusable_files:
            with suppress(DiskError):  # If the file remains, the next startup reports it.
                overwrite(path_to_wipe)

    def disown(self, epoch: Epoch) -> None:
        """Ignore a share that belongs to another replica. Its file is deleted when the next epoch is stored."""
        path = self._paths.pop(epoch.id)
        self.damage.append(f"{path} is another replica's share, or has been modified")
        self.epochs = tuple(other for other in self.epochs if other is not epoch)
        self.staged -= {epoch.id}

    def use(self, epoch_id: bytes) -> None:
        """Mark an epoch as in use, now that all of its holders have stored it."""
        path = self._paths[epoch_id]
        epoch = next(epoch for epoch in self.epochs if epoch.id == epoch_id)
        if not self.marker.key:
            # Record the key before anyone can see it, so that it is never regenerated.
            self.mark(replace(self.marker, key=epoch.group_key))
        final_path = path.with_name(path.name.removesuffix(_STAGED))
        rename_durably(path, final_path)
        self._paths[epoch_id] = final_path
        self.staged = self.staged - {epoch_id}

    def wipe(self, epoch_id: bytes) -> None:
        """Delete an epoch, overwriting its file first."""
        self.epochs = tuple(epoch for epoch in self.epochs if epoch.id != epoch_id)
        self.staged -= {epoch_id}
        if (path := self._paths.pop(epoch_id, None)) is not None:
            overwrite(path)

    def reseal(self, sealer: OwnSealer) -> None:
        """Re-encrypt all shares with another passphrase. This is safe to repeat after an interruption."""
        self._sealer = sealer
        for epoch in self.epochs:
            path = self._paths[epoch.id]
            try:
                # Replacing the file would leave the unencrypted share in its old blocks.
                with path.open("r+b") as replaced:
                    write_durably(path, sealer.seal(encode_epoch(epoch), epoch.group_key))
                    fill_with_zeros(replaced)
            except OSError as error:
                raise DiskError(f"cannot wipe {path}: {error.strerror}") from error

    def take_from(self, other: ShareStore) -> None:
        """Move everything from another key ID's store into this one. This is safe to repeat after an interruption."""
        self.mark(other.marker)
        for epoch in other.epochs:
            if epoch not in self.epochs:
                self.stage(epoch)
            # Every epoch arrives as a staged one. Put it into use if the other store had done so.
            was_in_use = epoch.id not in other.staged
            if was_in_use and epoch.id in self.staged:
                self.use(epoch.id)
        # Move the other replicas' backups, and then delete what is left of the other store.
        for path in other._directory.glob(f"{_SEALED}*"):
            write_durably(self._directory / path.name, read_secret(path, _MAX_FILE_BYTES))
            remove_durably(path)
        for epoch in other.epochs:
            other.wipe(epoch.id)
        remove_durably(self._home.shares_marker(other._key_id))

    def keep_sealed(self, member: str, number: int, sealed: bytes) -> None:
        """Store another replica's share, which is encrypted to the recovery key."""
        make_private_dir(self._directory)
        write_durably(self._directory / f"{_SEALED}{number}-{member}", sealed)

    def drop_sealed(self, before: int) -> None:
        """Delete the stored shares of other replicas for epochs numbered below `before`."""
        for path in self._directory.glob(f"{_SEALED}*"):
            number, _, _member = path.name.removeprefix(_SEALED).partition("-")
            if int(number) < before:
                remove_durably(path)

    def sealed(self) -> list[bytes]:
        """Return the stored shares of the other replicas, each encrypted to the recovery key."""
        return [read_secret(path, _MAX_FILE_BYTES) for path in sorted(self._directory.glob(f"{_SEALED}*"))]

    def sealed_owners(self, number: int) -> set[str]:
        """Return the replicas whose encrypted share of an epoch is stored here."""
        prefix = f"{_SEALED}{number}-"
        return {path.name.removeprefix(prefix) for path in self._directory.glob(f"{prefix}*")}

    def look_for_key(self) -> bool:
        """Pick up a public key that an operator may have entered since startup, and return True if one is known."""
        marker = read_key_marker(self._home, self._key_id)
        if marker is not None and marker.key:
            self.marker = marker
        return bool(self.marker.key)

    def mark(self, marker: KeyMarker) -> None:
        write_key_marker(self._home, self._key_id, marker)
        self.marker = marker

    def _add(self, epoch: Epoch, path: Path, *, staged: bool) -> None:
        self._paths[epoch.id] = path
        self.epochs = tuple(sorted((*self.epochs, epoch), key=lambda stored: stored.number))
        if staged:
            self.staged |= {epoch.id}


def read_recovery_key(key_file: Path) -> PrivateKey:
    """Read a recovery key's private half. Raises `OperatorError` or `DiskError`."""
    try:
        return PrivateKey(bytes.fromhex(read_secret(key_file, _MAX_KEY_BYTES).decode()))
    except ValueError, CryptoError:
        raise OperatorError(
            f"{key_file} is not a recovery key; expected a file written by `cmkms shares recovery-key`"
        ) from None


def open_kept(store: ShareStore, key_file: Path) -> list[Epoch]:
    """Return the other replicas' shares that the recovery key decrypts. Raises `OperatorError` or `DiskError`."""
    box = SealedBox(read_recovery_key(key_file))
    shares = []
    for sealed in store.sealed():
        with suppress(ValueError, CryptoError):  # Another holder could have sent anything.
            decrypted = decode_epoch(store.group, box.decrypt(sealed))
            if share := share_of_another(store.group, store.epochs, decrypted):
                shares.append(share)
    return shares


def share_files(home: Home, key_id: KeyId) -> list[Path]:
    """Return every file that holds a share of this key, including those stored for the recovery key."""
    directory = home.chain_dir(key_id)
    return sorted(path for pattern in ("share-*", ".share-*", f"{_SEALED}*") for path in directory.glob(pattern))


def count_recovery_copies(home: Home, key_id: KeyId, number: int) -> int:
    """Return how many peers' shares of an epoch this home stores for the recovery key."""
    return len([*home.chain_dir(key_id).glob(f"{_SEALED}{number}-*")])


def fill_with_zeros(file: BinaryIO) -> None:
    """Durably overwrite a file that has just been opened. May raise `OSError`."""
    file.write(bytes(os.fstat(file.fileno()).st_size))
    file.flush()
    os.fsync(file.fileno())


def overwrite(path: Path) -> None:
    """Overwrite and delete a secret file. Raises `DiskError` on failure."""
    try:
        # A file owned by another user cannot be overwritten, but can still be deleted.
        with suppress(PermissionError), path.open("r+b") as file:
            fill_with_zeros(file)
        path.unlink()
    except OSError as error:
        raise DiskError(f"cannot wipe {path}: {error.strerror}") from error
