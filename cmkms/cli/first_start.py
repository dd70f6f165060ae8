"""Initialize a home on its first `cmkms start`, since the Go CometKMS needs only a key in `priv/` and its flags.

A home that has lost files must not pass for a new one, so anything unexpected in it leaves the decision to the operator
and `cmkms init`. One that has lost everything but its key cannot be recognized, but it starts inactive.
"""

from pathlib import Path

from msgspec.structs import replace

from cmkms.cli.home_setup import make_home
from cmkms.common.hardening import harden_process
from cmkms.config.files import is_missing
from cmkms.config.home import IF_EXISTING, check_private_dir
from cmkms.config.model import NodeConfig
from cmkms.config.value_sources import Flags
from cmkms.config.writing import check_new_ids, render_sample
from cmkms.core.errors import OperatorError
from cmkms.core.files import create_durably
from cmkms.keys.file import load_key_file
from cmkms.keys.types import ED25519
from cmkms.monitoring.logs import ChainsLog, configure_logging


def initialize_if_new(config: NodeConfig, flags: Flags, *, never_signed: bool) -> None:
    """Create the identity key and config.toml if the home has a key and no sign of earlier use by cmkms."""
    home = config.home
    if not _is_new(config):
        return
    if never_signed:
        # Left in a service's command line, the flag would activate a home that was wiped and given its key again.
        raise OperatorError(
            f"{home.path} is not initialized, so --never-signed cannot be used yet. {IF_EXISTING.format('replica')}. "
            "For a new key, start without that flag and run `cmkms cluster activate --never-signed`"
        )
    check_new_ids(*(peer.id for peer in config.peers), *config.chain_ids)
    check_private_dir(home.path)
    harden_process()
    # Reject an unusable key before anything is written. A bare key's type is established when the replica loads it.
    load_key_file(home.default_key_file, bare=ED25519)
    # The identity comes first: with it, the same command line works even if config.toml is never written.
    make_home(home)
    create_durably(home.config_file, render_sample(replace(flags, id=config.id, allow_unsafe_disk=None)).encode())
    configure_logging(config.log_level, config.log_format)
    ChainsLog().info("initialized a new home, and saved the flags in config.toml", home=str(home.path))


def _is_new(config: NodeConfig) -> bool:
    home = config.home
    if not is_missing(home.config_file):
        return False
    if config.own_peer.pin is not None:
        return False  # A fingerprint shows that this replica has had an identity.
    private_files = _entries(home.priv_dir) - {home.default_state_file}
    if private_files != {home.default_key_file}:
        return False
    go_raft_log = home.data_dir / config.id  # This is all that the Go CometKMS keeps in `data/`.
    if _entries(home.data_dir) - {go_raft_log}:
        return False
    return all(is_missing(home.chain_dir(chain.id)) for chain in config.chains)


def _entries(directory: Path) -> set[Path]:
    """List a directory without `lost+found` and hidden files, which include those of an interrupted write."""
    return {path for path in directory.glob("[!.]*") if path.name != "lost+found"}
