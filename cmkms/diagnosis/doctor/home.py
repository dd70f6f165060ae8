"""Preflight checks for a replica's home directory: permissions, file system, identity and keys."""

from __future__ import annotations

import ctypes
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from cmkms.config.files import is_missing
from cmkms.config.home import check_private_dir
from cmkms.config.load import fingerprint_problem
from cmkms.config.model import NodeConfig
from cmkms.core.errors import ConfigError, OperatorError, UnavailableError
from cmkms.core.guard.activation_marker import readable_expected_guard
from cmkms.diagnosis.doctor import Finding
from cmkms.keys.guard_files import GuardFiles, missing_state
from cmkms.keys.identity import load_identity
from cmkms.keys.key_stores import KeyStores
from cmkms.problems import Problem, all_of
from cmkms.problems.host import UnsafeDisk, UnsafeDiskAllowed, WholeKeyLeftOver
from cmkms.replica.home.guard_opening import inspect_guard
from cmkms.replica.home.guard_recovery import may_have_been_active
from cmkms.replica.home.key_deletion import is_key_file_in_use
from cmkms.replica.home.key_loading import KeyNotGeneratedError, LoadedKey, check_size_limit, load_all_keys
from cmkms.replica.home.stored_members import stored_members


def check_home(config: NodeConfig) -> list[str]:
    """Return any warnings about the home directory, or raise `OperatorError` if a replica cannot run in it."""
    findings = tuple(diagnose_home(config))
    if faults := [finding.text for finding in findings if finding.kind == "bad"]:
        raise OperatorError("\n".join(faults))
    return [finding.text for finding in findings if finding.kind == "doubt"]


def diagnose_home(config: NodeConfig) -> Iterator[Finding]:
    home = config.home
    checks: list[Callable[[], None]] = [
        lambda: check_private_dir(home.path),
        lambda: check_private_dir(home.priv_dir),
        # A home restored from a backup has no `data/`. The markers in `priv/born/` reveal that its contents were lost.
        lambda: None if is_missing(home.data_dir) else check_private_dir(home.data_dir),
        lambda: check_own_pin(config),
    ]
    faults: dict[str, None] = {}  # An ordered set, since several checks can fail with the same error.
    for check in checks:
        try:
            check()
        except OperatorError as error:
            faults[str(error)] = None
    yield from (Finding("bad", "home", fault) for fault in faults)
    warnings = config.warnings_for(len(stored_members(config)))
    yield from (Finding("doubt", "configuration", str(warning)) for warning in warnings)
    # Chains can share a key file, but it can be deleted only once.
    key_files_of_split_keys = {
        chain.key.path: chain for chain in config.chains if not is_missing(home.shares_marker(chain.id))
    }
    for path, chain in key_files_of_split_keys.items():
        if path is not None and not is_missing(path) and not is_key_file_in_use(config, path):
            yield Finding.of("doubt", chain.chain_id, WholeKeyLeftOver(path))
    if not faults:
        yield Finding("good", "home", f"{home.path} is private")
        yield from _diagnose_file_systems(config)


def check_own_pin(config: NodeConfig) -> None:
    """Raise `ConfigError` if the peer list's fingerprint for this replica does not match its identity key."""
    pin = load_identity(config.home.identity_file).public_key.hex()
    if fault := fingerprint_problem(config.peers, config.own_peer, pin):
        raise ConfigError(f"{config.home.identity_file}: {fault}")


def diagnose_chains(config: NodeConfig, loaded: list[LoadedKey]) -> Iterator[Finding]:
    """Try to load each chain's key, appending those that succeed to `loaded`, and check its store's size limit."""
    for chain, loading in load_all_keys(config):
        try:
            opened = loading.result()
            loaded.append(opened)
            state_problem = None if may_have_been_active(opened.files) else missing_state(opened.files)
        except KeyNotGeneratedError as error:
            yield Finding("doubt", chain.chain_id, str(error))
        except (OperatorError, UnavailableError) as error:
            yield Finding("bad", chain.chain_id, str(error))
        else:
            yield Finding("good", chain.chain_id, f"loaded the key for validator {opened.key.address}")
            if state_problem:
                yield Finding("bad", chain.chain_id, str(state_problem))
        try:
            if is_missing(config.home.shares_marker(chain.id)):
                check_size_limit(KeyStores(config.home.path, config.key_stores), chain, chain.key)
        except OperatorError as error:
            yield Finding("doubt", chain.chain_id, str(error))


def why_not_started(files: GuardFiles) -> Problem | None:
    """Return why `cmkms start` would refuse this guard, or None if it would start (perhaps without the guard)."""
    report = inspect_guard(files)
    marker = readable_expected_guard(files.marker_file)
    if not files.is_standalone and marker is not None and marker.is_of(files):
        return None  # A member of a cluster starts without its guard, and the others sign.
    if report.disabled is not None or not may_have_been_active(files):
        return None  # A replica starts with a disabled or inactive guard, and reports that in its status.
    return all_of(report.problems)


def _diagnose_file_systems(config: NodeConfig) -> Iterator[Finding]:
    """Check each directory's file system, since a chain's directory may be a mount point or a symlink."""
    folders = (config.home.path, config.home.data_dir, *(config.home.chain_dir(chain.id) for chain in config.chains))
    unsafe = {
        file_system: folder for folder in folders if folder.exists() and (file_system := untrusted_file_system(folder))
    }
    for file_system, folder in unsafe.items():
        if config.allow_unsafe_disk:
            yield Finding.of("doubt", "disk", UnsafeDiskAllowed(file_system))
        else:
            yield Finding.of("bad", "disk", UnsafeDisk(folder, file_system))


# Magic numbers from linux/magic.h or, for those not listed there, from the file system's own header.
_UNTRUSTED: Final = {
    0x6969: ("nfs", "a network file system"),
    0xFF534D42: ("cifs", "a network file system"),
    0xFE534D42: ("smb2", "a network file system"),
    0x517B: ("smb", "a network file system"),
    0x564C: ("ncp", "a network file system"),
    0x5346414F: ("afs", "a network file system"),
    0x00C36400: ("ceph", "a network file system"),
    0x01161970: ("gfs2", "a cluster file system"),
    0x7461636F: ("ocfs2", "a cluster file system"),
    0x0BD00BD0: ("lustre", "a network file system"),
    0x47504653: ("gpfs", "a cluster file system"),
    0x19830326: ("beegfs", "a cluster file system"),
    0x73757245: ("coda", "a network file system"),
    0x786F4256: ("vboxsf", "a host directory shared with a virtual machine"),
    0xBACBACBC: ("vmhgfs", "a host directory shared with a virtual machine"),
    0x65735546: ("fuse", "a user-space file system"),
    0x01021997: ("9p", "a host directory shared with a virtual machine"),
    0x01021994: ("tmpfs", "an in-memory file system, erased on reboot"),
    0x858458F6: ("ramfs", "an in-memory file system, erased on reboot"),
    0x958458F6: ("hugetlbfs", "an in-memory file system, erased on reboot"),
    0x794C7630: ("overlay", "a container layer, deleted with the container"),
    0x61756673: ("aufs", "a container layer, deleted with the container"),
}
_F_TYPE_MASK: Final = 0xFFFFFFFF


class _StatFs(ctypes.Structure):
    # On every Linux architecture except s390x, `struct statfs` starts with `f_type` as a long. We ignore the rest.
    _fields_ = (("f_type", ctypes.c_long), ("rest", ctypes.c_char * 512))


def untrusted_file_system(path: Path) -> str | None:
    """Describe the file system that holds `path` if it is unsafe for a guard, otherwise return None.

    Raises:
        OSError: If `statfs` fails.
    """
    buffer = _StatFs()
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.statfs(os.fsencode(path), ctypes.byref(buffer)) != 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code), str(path))
    untrusted = _UNTRUSTED.get(buffer.f_type & _F_TYPE_MASK)
    if untrusted is None:
        return None
    name, description = untrusted
    return f"{name}: {description}"
