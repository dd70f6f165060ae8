"""`priv/keys.json`, which records the keys created by rotations, their locations and their retirement status.

config.toml names a chain's first key. Later keys inherit that chain's settings, so a rotation never has to edit
config.toml, which may be read-only. `replica/home/key_lifecycle.py` derives each key's state from this file.
"""

import fcntl
import os
from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

import msgspec
from msgspec import Struct, structs

from cmkms.config.home import Home
from cmkms.config.ids import keys_by_chain
from cmkms.config.key_reference import parse_key_reference
from cmkms.config.model import ChainConfig
from cmkms.core.errors import ConfigError, DiskError, OperatorError
from cmkms.core.files import read_bounded, write_durably
from cmkms.core.json_text import read_json_as
from cmkms.core.votes.names import KeyId, keys_of

IN_SHARES: Final = "in-shares"
"""The key reference for a key that exists only as shares."""
_MAX_FILE_BYTES: Final = 1024 * 1024


class RotatedKey(Struct, frozen=True, omit_defaults=True):
    """One entry in `keys.json`."""

    key: str = ""
    """The key reference, in config.toml syntax. Empty for the key that config.toml names."""
    made_for: str = ""
    """A digest of the membership for which the key was created. Cleared once it replaces its predecessor."""
    is_discarded: bool = False
    """Whether the key must never be offered for a rotation transaction again."""
    is_foreign: bool = False
    """Whether someone else signs with the key on this chain, so that it must not replace ours."""
    pub_key: str = ""
    """The public key in hex. Set only once the key is no longer served."""
    last_height: int = 0
    """The last height that a retired key signed."""
    evidence_height: int = 0
    """The height until which a double-sign by a retired key can be slashed, or 0 if unknown."""
    evidence_until: float = 0.0
    """The same limit as a Unix timestamp."""
    is_deleted: bool = False
    """Whether the key has been deleted from this host."""

    @property
    def is_retired(self) -> bool:
        """Whether the key is no longer served, but has yet to be deleted from this host."""
        return bool(self.pub_key) and not self.is_deleted

    @property
    def has_ended(self) -> bool:
        """Whether the key is retired or deleted, and therefore no longer served."""
        return self.is_retired or self.is_deleted

    @property
    def is_candidate(self) -> bool:
        """Whether the key was created as a successor but has not replaced its predecessor."""
        return bool(self.made_for) or self.is_discarded


def read_rotated_keys(home: Home) -> dict[KeyId, RotatedKey]:
    """Return the entries by key ID, raising ConfigError if the file is corrupt."""
    path = home.rotated_keys_file
    try:
        return read_json_as(read_bounded(path, _MAX_FILE_BYTES), dict[KeyId, RotatedKey])
    except FileNotFoundError:
        return {}
    except OperatorError as error:
        raise ConfigError(str(error)) from None
    except ValueError:
        raise _corrupt_file_error(home) from None


@contextmanager
def editing_rotated_keys(home: Home) -> Generator[dict[KeyId, RotatedKey]]:
    """Yield the entries for editing, then write them back atomically.

    The directory is locked during the edit, because both the replica's threads and CLI commands modify this file.
    """
    try:
        descriptor = os.open(home.priv_dir, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError as error:
        raise DiskError(f"{home.priv_dir}: {error.strerror}") from error
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        keys = read_rotated_keys(home)
        yield keys
        write_durably(home.rotated_keys_file, msgspec.json.format(msgspec.json.encode(keys)) + b"\n")
    finally:
        os.close(descriptor)


def write_rotated_key(home: Home, key_id: KeyId, entry: RotatedKey) -> None:
    """Add or replace an entry."""
    with editing_rotated_keys(home) as keys:
        keys[key_id] = entry


def update_rotated_key(home: Home, key_id: KeyId, **changes: object) -> None:
    """Change some fields of an entry, creating it if necessary."""
    with editing_rotated_keys(home) as keys:
        keys[key_id] = structs.replace(keys.get(key_id, RotatedKey()), **changes)


def with_rotated_keys(home: Home, chains: tuple[ChainConfig, ...]) -> tuple[ChainConfig, ...]:
    """Expand each chain into one entry per live key, oldest first."""
    entries = read_rotated_keys(home)
    # Only a rotated key has its location in `keys.json`. That of a chain's first key is in config.toml.
    rotated_by_chain = keys_by_chain({key_id for key_id, entry in entries.items() if entry.key})
    live: list[ChainConfig] = []
    for chain in chains:
        rotated_ids = rotated_by_chain.get(chain.chain_id, ())
        for key_id in keys_of(chain.chain_id, {chain.id, *rotated_ids}):
            entry = entries.get(key_id, RotatedKey())
            if entry.has_ended:
                continue
            live.append(_later_key(home, chain, key_id, entry.key) if entry.key else chain)
    return tuple(live)


def _later_key(home: Home, chain: ChainConfig, key_id: KeyId, reference: str) -> ChainConfig:
    """Return the settings of a rotated key, which inherits everything but its ID, location and state file."""
    try:
        key = parse_key_reference(reference, home.path)
    except ValueError:
        raise _corrupt_file_error(home) from None
    state_file = home.chain_state_file(key_id)
    return structs.replace(chain, id=key_id, key=key, state_file=state_file, names_state=False, is_rotated=True)


def _corrupt_file_error(home: Home) -> ConfigError:
    return ConfigError(
        f"{home.rotated_keys_file} is corrupt; copy it from another replica, since all replicas have the same file"
    )
