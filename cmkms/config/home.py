"""The home directory of a replica: its layout, how secrets in it are read, and its lock.

It never follows a link to a secret, and never reads a secret that another user could read or replace. Safety depends on
the lock of each guard. The lock here also covers a home without an active guard.
"""

from __future__ import annotations

import errno
import fcntl
import grp
import os
import pwd
import shlex
import stat
import struct
import sys
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final, Self
from urllib.parse import quote

from msgspec import Struct

from cmkms.config.redaction import redact
from cmkms.core.errors import DiskError, OperatorError, SecretFileError, UnavailableError
from cmkms.core.files import (
    OPEN_FOR_READING,
    make_private_dir,
    read_at_most,
    too_long,
    user_name,
    why_denied,
    why_unreadable,
)
from cmkms.core.votes.names import ChainId, KeyId, chain_of

_CURRENT_FILES: Final = "..data"
"""The link to the current files in a Kubernetes volume."""

_ACL_USER: Final = 0x02
_ACL_GROUPS: Final = frozenset({0x04, 0x08})
"""ACL_GROUP_OBJ and ACL_GROUP (Linux' include/uapi/linux/posix_acl.h)."""


class _HomePath:
    """A path that is the same in every home."""

    def __init__(self, relative: str) -> None:
        self._relative = relative

    def __get__(self, home: Home, _kind: object) -> Path:
        return home.path / self._relative


class Home(Struct, frozen=True):
    """The paths in a replica's home. They may not exist."""

    path: Path

    config_file = _HomePath("config.toml")
    data_dir = _HomePath("data")
    """Files that cmkms writes while it runs. Never restore them from a backup or a snapshot."""
    priv_dir = _HomePath("priv")
    """Keys, the state file for the activation, and the markers of activated guards."""
    identity_file = _HomePath("priv/identity_key.json")
    """The replica's own key for connections (not the consensus key)."""
    default_key_file = _HomePath("priv/priv_validator_key.json")
    """The default consensus key file, in CometBFT's form."""
    default_state_file = _HomePath("priv/priv_validator_state.json")
    """The default state file for the activation, in CometBFT's form."""
    # The "@" keeps these apart from the folders of chains (`_file_name`), because a chain can have the id "lock".
    lock_file = _HomePath("data/@lock")
    """Locked by the process that uses this home."""
    control_socket = _HomePath("data/@control")
    history_file = _HomePath("data/@history")
    """The history of the cluster. May be deleted at any time."""
    contacts_file = _HomePath("data/@contacts")
    """The addresses of the members, as they announced them. May be deleted at any time."""
    contacts_backup_file = _HomePath("priv/born/@contacts")
    """A copy of `contacts_file` that backups include, since the peer list may name none of the current members."""
    public_keys_file = _HomePath("data/@keys")
    """The public half of each key that was read from a store. May be deleted at any time."""
    key_servers_file = _HomePath("data/operators.json")
    """All key servers that were ever listed. No replica has this file."""
    developers_file = _HomePath("data/developers.json")
    """The developers' keys that a key server accepts."""
    releases_file = _HomePath("data/releases.json")
    """Releases that developers sent to a key server."""
    rotated_keys_file = _HomePath("priv/keys.json")
    """The keys that replaced others (`rotation.py`)."""
    saved_peers_file = _HomePath("priv/members.json")
    """The peer list, if a command of the operator has changed it."""

    def chain_dir(self, key_id: KeyId) -> Path:
        return self.data_dir / _file_name(key_id)

    def chain_key_file(self, key_id: KeyId) -> Path:
        """The default key file of one of several chains. Each has its own folder."""
        return self.priv_dir / _file_name(key_id) / self.default_key_file.name

    def chain_state_file(self, key_id: KeyId) -> Path:
        return self.chain_key_file(key_id).with_name(self.default_state_file.name)

    def guard_file(self, key_id: KeyId) -> Path:
        return self.chain_dir(key_id) / "guard"

    def released_file(self, key_id: KeyId) -> Path:
        """The last signature that was released for one chain, with its sign-bytes."""
        return self.chain_dir(key_id) / "last_released.json"

    def fuse_file(self, key_id: KeyId) -> Path:
        """Exists if the guard of one chain is disabled, and has the reason."""
        return self.chain_dir(key_id) / "fuse.json"

    def activation_marker(self, key_id: KeyId) -> Path:
        """Names the guard that was activated for this chain. Without it, a lost guard would look like a first start."""
        return self.priv_dir / "born" / f"{_file_name(key_id)}.json"

    def shares_marker(self, key_id: KeyId) -> Path:
        """Exists if this chain uses key shares, and has the public key."""
        return self.priv_dir / "born" / f"{_file_name(key_id)}.shares"

    def noise_key_file(self, key_id: KeyId) -> Path:
        """The identity of all replicas for nodes at `noise://`, in the form of CometBFT's `node_key.json`."""
        return self.priv_dir / "born" / f"{_file_name(chain_of(key_id))}.noise"

    def known_peer_file(self, member: str) -> Path:
        """The fingerprint that another replica had at its first connection. Without it, any is accepted."""
        # The suffix is needed, because a replica can have the id "..".
        return self.priv_dir / "peers" / f"{member}.pin"


def _file_name(id_: KeyId | ChainId) -> str:
    """Encode a chain id as one path component. A chain can have the id `..` or `a/b`."""
    name = quote(id_, safe="")
    return f"%{name}" if name in {".", ".."} else name


def read_secret(path: Path, max_bytes: int) -> bytes:
    """Read a secret, after checking that no other user could read or replace its file.

    The checks use the open descriptor, so they apply to the file that is read. It must be a regular file and no link,
    belong to this process' user or root, and be closed to group and others. Its folder must belong to one of these
    users, and nobody else may replace files in it. `_exposed_bits` and `_secret_version` accept what Kubernetes
    does.

    Raises SecretFileError with the command that corrects it.
    """
    try:
        with ExitStack() as opened:
            folder = _open_folder(path.parent, opened)
            _check_directory(path.parent, folder)
            version = _secret_version(path.name, folder)
            if version:
                folder = _open_folder(Path(version), opened, within=folder)
                _check_directory(path.parent / version, folder)
            descriptor = os.open(path.name, OPEN_FOR_READING | os.O_NOFOLLOW, dir_fd=folder)
            opened.callback(os.close, descriptor)
            # With `subPath`, Kubernetes mounts the file alone.
            is_mounted = os.fstat(descriptor).st_dev != os.fstat(folder).st_dev
            _check_secret(path, descriptor, folder, max_bytes, is_volume=is_mounted or version is not None)
            return read_at_most(descriptor, path, max_bytes)
    except OSError as error:
        raise SecretFileError(why_unreadable(path, error)) from None


def is_private(path: Path) -> bool:
    """Return whether no other user can read or write this file. Raises OSError."""
    return not _exposed_bits(path.stat(), path.parent.stat(), path, 0o077)


def _open_folder(path: Path, opened: ExitStack, within: int | None = None) -> int:
    no_link = 0 if within is None else os.O_NOFOLLOW
    descriptor = os.open(path, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC | no_link, dir_fd=within)
    opened.callback(os.close, descriptor)
    return descriptor


def _secret_version(name: str, folder: int) -> str | None:
    """Return the folder that has this file in a Kubernetes volume of a Secret; None for any other file.

    The kubelet writes the links NAME -> ..data/NAME and ..data -> ..TIME, and replaces the second when the Secret
    changes. All must belong to root, so that no other user could have made them.
    """
    links = (name, _CURRENT_FILES)
    try:
        owners = {os.stat(link, dir_fd=folder, follow_symlinks=False).st_uid for link in links}
        file, version = (os.readlink(link, dir_fd=folder) for link in links)
    except OSError:
        return None
    is_owned_by_root = owners | {os.fstat(folder).st_uid} == {0}
    return version if is_owned_by_root and file == f"{_CURRENT_FILES}/{name}" and "/" not in version else None


def _exposed_bits(
    status: os.stat_result, folder: os.stat_result, path: Path | str, bits: int, *, is_volume: bool = False
) -> int:
    """Return which of the permission `bits` give access to another user.

    With an access list, the group's bits are only the maximum for all entries, so the entries count. systemd makes such
    files for credentials (its src/core/exec-credential.c, write_credential).

    With `fsGroup`, the kubelet opens a volume to a group, and sets setgid on each folder. `is_volume`: the volume of a
    Secret was recognised by its links. That is safe if only this process' user is in the group. A container cannot see
    the users of its host.
    """
    open_to = status.st_mode & bits
    if not open_to & 0o070:
        return open_to
    if access := _access_list(path):
        ours = {0, os.geteuid()}
        is_open = any(
            permissions & (open_to >> 3) and (tag in _ACL_GROUPS or (tag == _ACL_USER and number not in ours))
            for tag, permissions, number in access
        )
    else:
        is_volume = is_volume or (bool(folder.st_mode & stat.S_ISGID) and folder.st_gid == status.st_gid)
        is_open = not is_volume or not _is_private_group(status.st_gid)
    return open_to if is_open else open_to & 0o007


def _access_list(path: Path | str) -> list[tuple[int, int, int]]:
    """Return the access list of a file as tags, permissions and ids; empty if there is none."""
    try:
        # A version of four bytes, then eight bytes for each entry (Linux' include/uapi/linux/posix_acl_xattr.h).
        content = os.getxattr(path, "system.posix_acl_access")
    except OSError as error:
        if error.errno in {errno.ENOTSUP, errno.ENODATA}:
            return []
        raise
    return list(struct.iter_unpack("<HHI", content[4:]))


def _is_private_group(group: int) -> bool:
    """Return whether this process' user is the only user in a group, as far as this system knows."""
    if group not in {os.getegid(), *os.getgroups()}:
        return False
    ours = {user.pw_name for user in pwd.getpwall() if user.pw_uid == os.geteuid()}
    members = {user.pw_name for user in pwd.getpwall() if user.pw_gid == group}
    with suppress(KeyError):
        members.update(grp.getgrgid(group).gr_mem)
    return members <= ours


def _check_directory(directory: Path, descriptor: int) -> None:
    status = os.fstat(descriptor)
    if status.st_uid not in {os.geteuid(), 0}:
        message = f"{directory}: belongs to user {status.st_uid}, who could replace the secrets in it"
        raise SecretFileError(f"{message}; {_remedy_for_owner(directory, status)}")
    # In a folder with the sticky bit, such as /tmp, nobody can replace another user's files.
    if not status.st_mode & stat.S_ISVTX and _exposed_bits(status, status, f"/proc/self/fd/{descriptor}", 0o022):
        message = f"{directory}: other users could replace the secrets in it (mode {_octal(status)})"
        raise SecretFileError(f"{message}; run: chmod go-w {_shell(directory)}")


def _check_secret(path: Path, descriptor: int, folder: int, max_bytes: int, *, is_volume: bool) -> None:
    status = os.fstat(descriptor)
    if not stat.S_ISREG(status.st_mode):
        raise SecretFileError(f"{path}: is not a regular file. Put the file itself there")
    if status.st_uid not in {os.geteuid(), 0}:
        message = f"{path}: belongs to user {status.st_uid}, not to the user cmkms runs as"
        raise SecretFileError(f"{message}; {_remedy_for_mount(path, status) or _remedy_for_owner(path, status)}")
    if _exposed_bits(status, os.fstat(folder), f"/proc/self/fd/{descriptor}", 0o077, is_volume=is_volume):
        message = f"{path}: open to group or others (mode {_octal(status)}). Only its owner may read a secret"
        raise SecretFileError(f"{message}; {_remedy_for_mount(path, status) or f'run: chmod 600 {_shell(path)}'}")
    if status.st_size > max_bytes:
        raise SecretFileError(too_long(path, status, max_bytes))


def _remedy_for_mount(path: Path, status: os.stat_result) -> str:
    """Return how to set the owner and mode of a mounted secret; empty if that can be done here.

    By default everybody in the container can read it: Docker uses mode 0444, Kubernetes and Vault's agent injector
    0644.
    """
    is_mounted = status.st_dev != path.parent.parent.stat().st_dev
    if not is_mounted or (status.st_uid == os.geteuid() and not os.statvfs(path).f_flag & os.ST_RDONLY):
        return ""
    return (
        "it is mounted, so set its owner and mode where it comes from: on the host, or by defaultMode: 0400 "
        "(Kubernetes), uid and mode: 0400 (a secret of Docker), agent-run-as-same-user and agent-inject-perms (Vault's "
        "injector)"
    )


def _remedy_for_owner(path: Path, status: os.stat_result) -> str:
    if os.geteuid() != 0 and path.parent.stat().st_uid == os.geteuid():
        # Usually root has copied it into the home.
        return f"run: sudo chown {shlex.quote(user_name(os.geteuid()))} {_shell(path)}"
    return f"run {as_user(status.st_uid)}"


def as_user(uid: int) -> str:
    """Return the command line of this process for another user, who owns a home."""
    arguments = shlex.join(redact(word) for word in sys.argv[1:])
    return f"`sudo -u {shlex.quote(user_name(uid))} cmkms {arguments}`"


def check_private_dir(path: Path) -> None:
    """Refuse a folder of the home that other users can write to, because they could replace its guard or its key.

    Raises SecretFileError with the command that corrects it, and OperatorError if the folder is missing.
    """
    with ExitStack() as opened:
        try:
            folder = _open_folder(path, opened)
        except OSError as error:
            raise OperatorError(f"{path}: {error.strerror}; make the home with: cmkms init") from None
        mode = os.fstat(folder).st_mode
        if mode & stat.S_ISVTX and mode & 0o022:
            raise SecretFileError(f"{path}: belongs to everybody. A home needs its own folder")
        _check_directory(path, folder)


def _octal(status: os.stat_result) -> str:
    return f"{stat.S_IMODE(status.st_mode):04o}"


def _shell(path: Path) -> str:
    return shlex.quote(str(path))


_MAX_HOLDER_BYTES = 200


class HomeLockedError(UnavailableError):
    """Another process uses this home."""


class HomeLock:
    """Locks a home until it is closed."""

    def __init__(self, home: Home, holder: str) -> None:
        """Take the lock. `holder` names this process to others. Raises HomeLockedError, DiskError."""
        make_private_dir(home.data_dir)
        try:
            self._descriptor = os.open(home.lock_file, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
        except OSError as error:
            raise DiskError(f"{home.lock_file}: cannot be opened to lock the home{why_denied(error)}") from error
        try:
            self._acquire(home.lock_file, holder)
        except BaseException:
            os.close(self._descriptor)
            raise

    def _acquire(self, path: Path, holder: str) -> None:
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            other = os.pread(self._descriptor, _MAX_HOLDER_BYTES, 0).decode(errors="replace").strip()
            raise HomeLockedError(
                f"{path.parent.parent} is in use by {other or 'another process'}: two signers on one home would sign "
                f"twice. Stop it first"
            ) from error
        except OSError as error:
            raise DiskError(f"{path}: this file system has no locks ({error.strerror}); use a local disk") from error
        with suppress(OSError):
            # The process has the lock. If the disk is full, the file only does not name the process.
            os.ftruncate(self._descriptor, 0)
            os.pwrite(self._descriptor, f"{holder} (process {os.getpid()})\n".encode()[:_MAX_HOLDER_BYTES], 0)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        os.close(self._descriptor)
