"""The replica's home directory: its layout, permission checks for secret files, and the lock.

Secrets are never read through a symlink or from a file that another user could read or replace. Safety relies on each
guard's own lock; the home lock additionally covers a home that has no active guard.
"""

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
from typing import Final, NamedTuple, Self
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
)
from cmkms.core.votes.names import ChainId, KeyId, chain_of
from cmkms.problems.actions import Action, as_other_user

IF_EXISTING: Final = "If this host already has a {}, mount its disk or correct --home"
"""The first advice for a missing home. Creating another would abandon the identity and state in the real one."""
_CURRENT_FILES: Final = "..data"
"""The symlink to the current version of the files in a Kubernetes volume."""

_ACL_USER: Final = 0x02
_ACL_GROUPS: Final = frozenset({0x04, 0x08})
"""ACL_GROUP_OBJ and ACL_GROUP, from include/uapi/linux/posix_acl.h in Linux."""


class _HomePath:
    """A descriptor for a fixed path relative to the home directory."""

    def __init__(self, relative: str) -> None:
        self._relative = relative

    def __get__(self, home: Home, _kind: object) -> Path:
        return home.path / self._relative


class Home(Struct, frozen=True):
    """The paths within a replica's home directory, which do not necessarily exist."""

    path: Path

    config_file = _HomePath("config.toml")
    data_dir = _HomePath("data")
    """Runtime state, which must never be restored from a backup or snapshot."""
    priv_dir = _HomePath("priv")
    """Keys, the state file used for activation, and the guards' activation markers."""
    identity_file = _HomePath("priv/identity_key.json")
    """The replica's identity key, which authenticates its connections. This is not the consensus key."""
    default_key_file = _HomePath("priv/priv_validator_key.json")
    """The default consensus key file, in CometBFT's format."""
    default_state_file = _HomePath("priv/priv_validator_state.json")
    """The default state file for activation, in CometBFT's format."""
    # The "@" prevents collisions with chain directories (see `_file_name`), since a chain could be named "lock".
    lock_file = _HomePath("data/@lock")
    """The file locked by the process that is using this home."""
    control_socket = _HomePath("data/@control")
    history_file = _HomePath("data/@history")
    """The cluster's event history. It is safe to delete at any time."""
    contacts_file = _HomePath("data/@contacts")
    """The addresses that members have announced. It is safe to delete at any time."""
    markers_dir = _HomePath("priv/born")
    """What must outlast `data/`: each key's activation marker, shares marker and Noise identity."""
    contacts_backup_file = _HomePath("priv/born/@contacts")
    """A copy of `contacts_file` that is included in backups, in case the peer list names no current member."""
    public_keys_file = _HomePath("data/@keys")
    """A cache of the public keys that were read from key stores. It is safe to delete at any time."""
    key_servers_file = _HomePath("data/operators.json")
    """Every key server that has ever been listed. Only a key server's home has this file."""
    developers_file = _HomePath("data/developers.json")
    """The developer keys that a key server accepts."""
    releases_file = _HomePath("data/releases.json")
    """The releases that developers have published to a key server."""
    rotated_keys_file = _HomePath("priv/keys.json")
    """The keys created by rotations (see `rotated_keys.py`)."""
    saved_peers_file = _HomePath("priv/members.json")
    """The peer list, if an operator command has changed it."""
    pending_join_file = _HomePath("priv/join.json")
    """The invitation of a host that is waiting for its settings (see `invitation.py`)."""
    finished_join_file = _HomePath("priv/joined.json")
    """The name that `pending_join_file` gets once the settings have arrived."""
    relay_list_file = _HomePath("replicas.json")
    """In a relay's home, the list of replicas as it has followed the membership."""
    cutover_dir = _HomePath("priv/cutover")
    """What the home remembers about the signers that it has taken over from (see `cutover_record.py`)."""

    def chain_dir(self, key_id: KeyId) -> Path:
        return self.data_dir / _file_name(key_id)

    def chain_key_file(self, key_id: KeyId) -> Path:
        """Return a chain's default key file when there are several chains, each with its own directory."""
        return self.priv_dir / _file_name(key_id) / self.default_key_file.name

    def chain_state_file(self, key_id: KeyId) -> Path:
        return self.chain_key_file(key_id).with_name(self.default_state_file.name)

    def guard_file(self, key_id: KeyId) -> Path:
        return self.chain_dir(key_id) / "guard"

    def last_issued_file(self, key_id: KeyId) -> Path:
        """Return the file that holds the last signature issued for a key, with its sign-bytes."""
        return self.chain_dir(key_id) / "last_released.json"

    def erasure_order_file(self, key_id: KeyId) -> Path:
        """Return the file that lists the copies of a split key to erase once its shares have signed."""
        return self.chain_dir(key_id) / "erase.json"

    def disabled_file(self, key_id: KeyId) -> Path:
        """Return the file that marks a key's guard as disabled and records why."""
        return self.chain_dir(key_id) / "fuse.json"

    def activation_marker(self, key_id: KeyId) -> Path:
        """Return the file that identifies a key's activated guard.

        Without it, a lost guard would be indistinguishable from a first start.
        """
        return self.markers_dir / f"{_file_name(key_id)}.json"

    def shares_marker(self, key_id: KeyId) -> Path:
        """Return the file that marks a key as shared and holds its public key."""
        return self.markers_dir / f"{_file_name(key_id)}.shares"

    def noise_key_file(self, key_id: KeyId) -> Path:
        """Return the cluster-wide identity key for `noise://` nodes, in the format of CometBFT's `node_key.json`."""
        return self.markers_dir / f"{_file_name(chain_of(key_id))}.noise"

    def provisional_noise_key_file(self, key_id: KeyId) -> Path:
        """Return the identity key that this replica derived for `noise://` nodes, which the members' may replace."""
        return self.markers_dir / f"{_file_name(chain_of(key_id))}.noise-derived"

    def old_signer_file(self, key_id: KeyId) -> Path:
        """Return the file that names the signer from which a chain's cutover is pending."""
        return self.cutover_dir / f"{_file_name(chain_of(key_id))}.json"

    def former_signer_file(self, key_id: KeyId) -> Path:
        """Return the name that `old_signer_file` gets once the cutover is over."""
        return self.cutover_dir / f"{_file_name(chain_of(key_id))}.former"

    def old_state_file(self, key_id: KeyId) -> Path:
        """Return the copy of the old signer's final state. A node that starts without a key resets the original."""
        return self.cutover_dir / f"{_file_name(chain_of(key_id))}.state"

    def no_dialing_marker(self, key_id: KeyId) -> Path:
        """Return the file that keeps the replica from dialing a chain's nodes, which another signer is serving."""
        return self.cutover_dir / f"{_file_name(chain_of(key_id))}.no-dialing"

    def rejected_logins_file(self, store: str) -> Path:
        """Return the file that keeps a replica from presenting a rejected credential to a key store again."""
        return self.data_dir / f"@rejected-{store}"

    def known_peer_file(self, member: str) -> Path:
        """Return the file that pins a peer's fingerprint on first use.

        If it is missing, any fingerprint is accepted.
        """
        # The suffix is required because ".." is a valid replica ID.
        return self.priv_dir / "peers" / f"{member}.pin"

    def known_relay_file(self, host_port: str) -> Path:
        """Return the file that pins the ID of the relay at an address on first use."""
        return self.priv_dir / "relays" / f"{quote(host_port, safe=':')}.id"


def _file_name(id_: KeyId | ChainId) -> str:
    """Encode a chain ID as a single path component, since IDs such as `..` and `a/b` are valid."""
    name = quote(id_, safe="")
    return f"%{name}" if name in {".", ".."} else name


def read_secret(path: Path, max_bytes: int) -> bytes:
    """Read a secret after verifying that no other user can read or replace it.

    The checks use the open descriptor, so they apply to the file that is actually read. It must be a regular file
    rather than a symlink, be owned by the current user or root, and be inaccessible to group and others. Its directory
    must also be owned by the current user or root, and nobody else may be able to replace files in it. `_exposed_bits`
    and `_kubernetes_data_dir` make exceptions for Kubernetes volumes.

    Raises:
        SecretFileError: If a check fails. The message includes the command that fixes it.
    """
    try:
        with ExitStack() as opened:
            directory_fd = _open_directory(path.parent, opened)
            _check_directory(path.parent, directory_fd)
            # In a Kubernetes volume, `path` is a symlink. Open its target in the subdirectory instead.
            volume_dir = _kubernetes_data_dir(path.name, directory_fd)
            if volume_dir:
                directory_fd = _open_directory(Path(volume_dir), opened, within=directory_fd)
                _check_directory(path.parent / volume_dir, directory_fd)
            descriptor = os.open(path.name, OPEN_FOR_READING | os.O_NOFOLLOW, dir_fd=directory_fd)
            opened.callback(os.close, descriptor)
            # With `subPath`, Kubernetes mounts the file itself rather than its directory.
            is_mounted = os.fstat(descriptor).st_dev != os.fstat(directory_fd).st_dev
            _check_secret(path, descriptor, directory_fd, max_bytes, is_volume=is_mounted or volume_dir is not None)
            return read_at_most(descriptor, path, max_bytes)
    except OSError as error:
        raise SecretFileError(_why_unreadable(path, error)) from None


def is_private(path: Path) -> bool:
    """Return whether no other user can read or write this file."""
    return not _exposed_bits(path.stat(), path.parent.stat(), path, 0o077)


def _open_directory(path: Path, opened: ExitStack, within: int | None = None) -> int:
    """Open a directory, and have `opened` close it. If `path` is relative to `within`, it must not be a symlink."""
    no_link = 0 if within is None else os.O_NOFOLLOW
    descriptor = os.open(path, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC | no_link, dir_fd=within)
    opened.callback(os.close, descriptor)
    return descriptor


def _kubernetes_data_dir(name: str, directory_fd: int) -> str | None:
    """Return the directory that holds this file in a Kubernetes Secret volume, or None for any other file.

    The kubelet creates the symlinks NAME -> ..data/NAME and ..data -> ..TIME, and replaces the second symlink when the
    Secret changes. We require all of these to be owned by root, which ensures that no other user created them.
    """
    links = (name, _CURRENT_FILES)
    try:
        owners = {os.stat(link, dir_fd=directory_fd, follow_symlinks=False).st_uid for link in links}
        file_target = os.readlink(name, dir_fd=directory_fd)
        data_target = os.readlink(_CURRENT_FILES, dir_fd=directory_fd)
    except OSError:
        return None
    owners.add(os.fstat(directory_fd).st_uid)
    is_owned_by_root = owners == {0}
    if not is_owned_by_root:
        return None
    has_volume_layout = file_target == f"{_CURRENT_FILES}/{name}" and "/" not in data_target
    return data_target if has_volume_layout else None


def _exposed_bits(
    status: os.stat_result, directory: os.stat_result, path: Path | str, bits: int, *, is_volume: bool = False
) -> int:
    """Return the subset of the permission `bits` that grants access to other users.

    If the file has an ACL, its group bits are only a mask, so the ACL entries decide. systemd creates credentials this
    way (write_credential in its src/core/exec-credential.c).

    With `fsGroup`, the kubelet grants a group access to the volume and sets setgid on its directories. That is safe
    only if the current user is the group's sole member, as far as a container can tell; it cannot see its host's users.
    `is_volume` means that the file has already been recognized as part of a Secret volume.
    """
    granted_bits = status.st_mode & bits
    if not granted_bits & stat.S_IRWXG:
        return granted_bits
    # The group has access. That is harmless only if it extends to nobody but the current user.
    if acl := _access_list(path):
        group_permissions = granted_bits >> 3  # An ACL entry holds its permissions in the lowest three bits.
        group_has_others = any(entry.permissions & group_permissions for entry in acl if entry.is_for_others)
    else:
        inherits_group = bool(directory.st_mode & stat.S_ISGID) and directory.st_gid == status.st_gid
        looks_like_volume = is_volume or inherits_group
        group_has_others = not looks_like_volume or not _is_private_group(status.st_gid)
    return granted_bits if group_has_others else granted_bits & stat.S_IRWXO


class _AclEntry(NamedTuple):
    tag: int
    permissions: int
    id: int

    @property
    def is_for_others(self) -> bool:
        """Whether it applies to a group, or to a user other than the current one and root."""
        if self.tag == _ACL_USER:
            return self.id not in {0, os.geteuid()}
        return self.tag in _ACL_GROUPS


def _access_list(path: Path | str) -> list[_AclEntry]:
    """Return a file's ACL, or an empty list if it has none."""
    try:
        # A four-byte version is followed by eight bytes per entry (include/uapi/linux/posix_acl_xattr.h).
        content = os.getxattr(path, "system.posix_acl_access")
    except OSError as error:
        if error.errno in {errno.ENOTSUP, errno.ENODATA}:
            return []
        raise
    return [_AclEntry(*fields) for fields in struct.iter_unpack("<HHI", content[4:])]


def _is_private_group(group: int) -> bool:
    """Return whether the current user is the only known member of a group."""
    if group not in {os.getegid(), *os.getgroups()}:
        return False
    own_names = {user.pw_name for user in pwd.getpwall() if user.pw_uid == os.geteuid()}
    members = {user.pw_name for user in pwd.getpwall() if user.pw_gid == group}
    with suppress(KeyError):
        members.update(grp.getgrgid(group).gr_mem)
    return members <= own_names


def _check_directory(directory: Path, descriptor: int) -> None:
    """Raise `SecretFileError` if another user could replace the files in this directory."""
    status = os.fstat(descriptor)
    if status.st_uid not in {os.geteuid(), 0}:
        message = f"{directory} is owned by user {status.st_uid}, who could replace the secrets in it"
        raise SecretFileError(f"{message}; {_remedy_for_owner(status)}")
    # In a sticky directory such as /tmp, users cannot replace each other's files.
    is_sticky = bool(status.st_mode & stat.S_ISVTX)
    if not is_sticky and _exposed_bits(status, status, f"/proc/self/fd/{descriptor}", stat.S_IWGRP | stat.S_IWOTH):
        message = (
            f"{directory} is writable by other users (mode {_octal_mode(status)}), who could replace the secrets in it"
        )
        raise SecretFileError(f"{message}; run: chmod go-w {_shell_quoted(directory)}")


def _check_secret(path: Path, descriptor: int, directory_fd: int, max_bytes: int, *, is_volume: bool) -> None:
    """Raise `SecretFileError` unless the open file is regular, private, of a trusted owner and within `max_bytes`."""
    status = os.fstat(descriptor)
    if not stat.S_ISREG(status.st_mode):
        raise SecretFileError(f"{path} is not a regular file; put the file itself at this path")
    if status.st_uid not in {os.geteuid(), 0}:
        message = f"{path} is owned by user {status.st_uid}, not by the user that runs cmkms"
        raise SecretFileError(f"{message}; {_remedy_for_owner(status)}")
    if _exposed_bits(status, os.fstat(directory_fd), f"/proc/self/fd/{descriptor}", 0o077, is_volume=is_volume):
        message = (
            f"{path} is accessible to group or others (mode {_octal_mode(status)}), but a secret must be private to "
            "its owner"
        )
        raise SecretFileError(f"{message}; run: chmod 600 {_shell_quoted(path)}")
    if status.st_size > max_bytes:
        raise SecretFileError(too_long(path, status, max_bytes))


def _remedy_for_owner(status: os.stat_result) -> str:
    if os.geteuid() == 0:
        return f"run {as_user(status.st_uid)}"
    return f"run cmkms as user {user_name(status.st_uid)}, or use a copy that user {user_name(os.geteuid())} owns"


def as_user(uid: int) -> str:
    """Return the current command line, rewritten to run as the user who owns a home."""
    arguments = shlex.join(redact(word) for word in sys.argv[1:])
    return as_other_user(user_name(uid), f"cmkms {arguments}")


def check_private_dir(path: Path) -> None:
    """Reject a home subdirectory that other users can write to, since they could replace its guard or key.

    Raises:
        SecretFileError: If the directory is not private. The message includes the command that fixes it.
        OperatorError: If the directory is missing.
    """
    with ExitStack() as opened:
        try:
            directory_fd = _open_directory(path, opened)
        except OSError as error:
            advice = f"{IF_EXISTING.format('replica')}. Only for a new replica, run `cmkms init`"
            raise OperatorError(f"{path}: {error.strerror}. {advice}") from None
        mode = os.fstat(directory_fd).st_mode
        is_like_tmp = mode & stat.S_ISVTX and mode & (stat.S_IWGRP | stat.S_IWOTH)
        if is_like_tmp:  # `_check_directory` accepts such a directory for a single secret.
            raise SecretFileError(f"{path} is shared by all users; a home needs a private directory")
        _check_directory(path, directory_fd)


def _octal_mode(status: os.stat_result) -> str:
    return f"{stat.S_IMODE(status.st_mode):04o}"


def _shell_quoted(path: Path) -> str:
    return shlex.quote(str(path))


_MAX_HOLDER_BYTES: Final = 200


class HomeLockedError(UnavailableError):
    """Another process is using this home directory."""


class HomeLock:
    """An exclusive lock on a home directory, which lasts until it is closed."""

    def __init__(self, home: Home, holder: str) -> None:
        """Acquire the lock, or raise HomeLockedError. `holder` describes this process in that error's message."""
        make_private_dir(home.data_dir)
        try:
            self._descriptor = os.open(home.lock_file, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
        except OSError as error:
            raise DiskError(f"cannot open the lock file {home.lock_file}{why_denied(error)}") from error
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
                f"{path.parent.parent} is in use by {other or 'another process'}; stop it first, because two signers "
                f"that share a home would double-sign{Action.HOW_TO_STOP.render()}"
            ) from error
        except OSError as error:
            raise DiskError(
                f"{path}: this file system does not support locks ({error.strerror}); use a local disk"
            ) from error
        with suppress(OSError):
            # We already hold the lock, so a full disk only means that the file does not name us.
            os.ftruncate(self._descriptor, 0)
            os.pwrite(self._descriptor, f"{holder} (process {os.getpid()})\n".encode()[:_MAX_HOLDER_BYTES], 0)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Release the lock. A second call does nothing, because the number may belong to another file by then."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


def _why_unreadable(path: Path, error: OSError) -> str:
    """Return a message that explains why a secret file cannot be read and how to fix it."""
    if error.errno == errno.ENOENT:
        return f"{path}: no such file"
    if error.errno == errno.ELOOP:
        return (
            f"{path} is a symbolic link, but secrets are read only from regular files; replace the link with the "
            "file itself"
        )
    return f"{path} cannot be read{why_denied(error)}"
