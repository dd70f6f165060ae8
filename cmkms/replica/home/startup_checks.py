"""The checks that a home directory must pass before a replica starts in it: permissions, identity and file system.

`cmkms doctor` and `cmkms config check` report the same checks, one result at a time.
"""

from collections.abc import Callable, Iterator

from cmkms.config.files import is_missing
from cmkms.config.home import check_private_dir
from cmkms.config.load import fingerprint_problem
from cmkms.config.model import NodeConfig
from cmkms.core.errors import ConfigError, OperatorError
from cmkms.core.votes.names import ChainId
from cmkms.keys.identity import load_identity
from cmkms.problems import Problem
from cmkms.problems.host import UnsafeDisk, UnsafeDiskAllowed, WholeKeyLeftOver
from cmkms.replica.home.file_system import untrusted_file_system
from cmkms.replica.home.key_deletion import is_key_file_in_use
from cmkms.replica.home.stored_members import stored_members


def check_home(config: NodeConfig) -> list[str]:
    """Return any warnings about the home directory, or raise `OperatorError` if a replica cannot run in it."""
    if faults := home_faults(config):
        raise OperatorError("\n".join(faults))
    unsafe_disks = [str(problem) for problem in disk_problems(config)]
    if unsafe_disks and not config.allow_unsafe_disk:
        raise OperatorError("\n".join(unsafe_disks))
    leftovers = [str(problem) for _, problem in leftover_keys(config)]
    return [*config_warnings(config), *leftovers, *unsafe_disks]


def home_faults(config: NodeConfig) -> list[str]:
    """Return what is wrong with the directories' permissions and the replica's identity."""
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
    return list(faults)


def check_own_pin(config: NodeConfig) -> None:
    """Raise `ConfigError` if the peer list's fingerprint for this replica does not match its identity key."""
    pin = load_identity(config.home.identity_file).public_key.hex()
    if fault := fingerprint_problem(config.peers, config.own_peer, pin):
        raise ConfigError(f"{config.home.identity_file}: {fault}")


def disk_problems(config: NodeConfig) -> Iterator[Problem]:
    """Yield a problem for each file system that is unsafe for a guard. It is fatal unless `allow_unsafe_disk` is set.

    Every directory is checked, since a chain's directory may be a mount point or a symlink.
    """
    home = config.home
    directories = (home.path, home.data_dir, *(home.chain_dir(chain.id) for chain in config.chains))
    unsafe = {}
    for directory in directories:
        if directory.exists() and (file_system := untrusted_file_system(directory)):
            unsafe[file_system] = directory
    for file_system, directory in unsafe.items():
        yield UnsafeDiskAllowed(file_system) if config.allow_unsafe_disk else UnsafeDisk(directory, file_system)


def config_warnings(config: NodeConfig) -> list[str]:
    """Return the warnings about the settings, for a cluster of the size that the home records."""
    return [str(warning) for warning in config.warnings_for(len(stored_members(config)))]


def leftover_keys(config: NodeConfig) -> Iterator[tuple[ChainId, Problem]]:
    """Yield each key file that is still in the home although its key has been split into shares."""
    # Chains can share a key file, but it can be deleted only once.
    key_files_of_split_keys = {
        chain.key.path: chain for chain in config.chains if not is_missing(config.home.shares_marker(chain.id))
    }
    for path, chain in key_files_of_split_keys.items():
        if path is not None and not is_missing(path) and not is_key_file_in_use(config, path):
            yield chain.chain_id, WholeKeyLeftOver(path)
