"""The keys that replaced others: where each one is, and which of them sign nothing any more.

config.toml has a chain's first key. Each later one is a chain of its own to the replicas (`core/votes/names.py`), with
the same settings. So a new key needs no change of config.toml, which may be read-only.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec import Struct, structs

from cmkms.config.home import Home
from cmkms.config.key_reference import parse_key_reference
from cmkms.config.model import ChainConfig
from cmkms.core.errors import ConfigError, OperatorError
from cmkms.core.files import read_bounded, write_durably
from cmkms.core.json_text import read_json_as
from cmkms.core.votes.names import chain_of, number_of

_MAX_FILE_BYTES: Final = 1024 * 1024


class RotatedKey(Struct, frozen=True, omit_defaults=True):
    """One key. `key`: its reference, as in config.toml; empty for a first key.

    The others are of a retired key. `last_height`: the last one that it signed. Until `evidence_height` and
    `evidence_until` (Unix seconds), two votes by it still cost the stake; 0: not known.
    """

    key: str = ""
    pub_key: str = ""
    last_height: int = 0
    evidence_height: int = 0
    evidence_until: float = 0.0
    is_deleted: bool = False
    is_discarded: bool = False

    @property
    def has_ended(self) -> bool:
        """Whether the key is retired or deleted, and so is no longer served."""
        return bool(self.pub_key) or self.is_deleted


def read_rotated_keys(home: Home) -> dict[str, RotatedKey]:
    """Return the keys of this home by name. Raises ConfigError for a damaged file."""
    path = home.rotated_keys_file
    try:
        return read_json_as(read_bounded(path, _MAX_FILE_BYTES), dict[str, RotatedKey])
    except FileNotFoundError:
        return {}
    except OperatorError as error:
        raise ConfigError(str(error)) from None
    except ValueError:
        raise _damaged(home) from None


def write_rotated_key(home: Home, name: str, key: RotatedKey) -> None:
    """Add or update a key. Raises DiskError, ConfigError."""
    keys = read_rotated_keys(home) | {name: key}
    write_durably(home.rotated_keys_file, msgspec.json.format(msgspec.json.encode(keys)) + b"\n")


def with_later_keys(home: Home, chains: tuple[ChainConfig, ...]) -> tuple[ChainConfig, ...]:
    """Return the chains with one entry for each key that may sign, the oldest first. Raises ConfigError."""
    keys = read_rotated_keys(home)
    found: list[ChainConfig] = []
    for chain in chains:
        later = [name for name in keys if chain_of(name) == chain_of(chain.id) and name != chain.id and keys[name].key]
        of_chain = [chain, *(_later_key(home, chain, name, keys[name].key) for name in sorted(later, key=number_of))]
        found += [one for one in of_chain if one.id not in keys or not keys[one.id].has_ended]
    return tuple(found)


def _later_key(home: Home, chain: ChainConfig, name: str, reference: str) -> ChainConfig:
    try:
        key = parse_key_reference(reference, home.path)
    except ValueError:
        raise _damaged(home) from None
    state_file = home.chain_state_file(name)
    return structs.replace(chain, id=name, key=key, state_file=state_file, names_state=False, is_rotated=True)


def _damaged(home: Home) -> ConfigError:
    return ConfigError(f"{home.rotated_keys_file} is damaged. Copy it from another replica, where it is the same")
