"""The relay's configuration, read from flags, environment variables and the `config.toml` in its home directory.

The public key and the fingerprints have no defaults, because without them the relay would accept any caller as a
replica.
"""

import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cmkms.config.files import is_missing
from cmkms.config.home import IF_EXISTING, Home
from cmkms.config.model import HostPort, LogFormat, LogLevel, Scheme, ValidatorAddress
from cmkms.config.settings import (
    IDENTITY,
    LISTEN,
    LOG_FORMAT,
    LOG_LEVEL,
    NODE,
    NODE_RPC,
    PUB_KEY,
    RELAY_HOME,
    RELAY_HTTP_ADDR,
    RELAY_SETTINGS,
    REPLICA,
)
from cmkms.config.syntax import (
    parse_listen_addr,
    parse_log_format,
    parse_log_level,
    parse_path,
    parse_replica_id,
    parse_rpc,
    parse_validator_addr,
)
from cmkms.config.value_sources import EffectiveValue, Reader, RelayFlags, find_home, raise_problems, read_config_file
from cmkms.keys.file import parse_pub_key

_PIN: Final = re.compile(r"[0-9A-Fa-f]{64}")
_NAME_DIGITS: Final = 8
"""How many hex digits of its fingerprint are used as the name of an unnamed replica."""


class RelayConfig(Struct, frozen=True):
    """The relay's settings. `replicas` maps each public identity key to a replica name."""

    home: Home
    node: ValidatorAddress
    listen: HostPort
    pub_key: bytes
    replicas: Mapping[bytes, str]
    identity_file: Path
    node_rpc: str
    http_addr: HostPort
    log_level: LogLevel
    log_format: LogFormat
    values: tuple[EffectiveValue, ...]

    @property
    def text(self) -> str:
        """The non-default settings, formatted as a `config.toml`."""
        return "".join(f"{value.key} = {value.value}\n" for value in self.values if value.source != "default")


def load_relay_config(flags: RelayFlags, environ: Mapping[str, str]) -> RelayConfig:
    """Load the configuration, or raise a `ConfigError` that lists every problem."""
    home, reader = _open_settings(flags, environ)
    reader.check_keys([setting.key for setting in RELAY_SETTINGS], {})
    replicas = reader.many(REPLICA, _parse_replica)
    config = RelayConfig(
        home=home,
        node=reader.one(NODE, parse_validator_addr),
        listen=reader.one(LISTEN, parse_listen_addr),
        pub_key=reader.one(PUB_KEY, parse_pub_key),
        replicas={},  # Filled in below, once duplicates have been ruled out.
        identity_file=_identity_file(home, reader),
        node_rpc=reader.one(NODE_RPC, parse_rpc),
        http_addr=reader.one(RELAY_HTTP_ADDR, parse_listen_addr),
        log_level=reader.one(LOG_LEVEL, parse_log_level),
        log_format=reader.one(LOG_FORMAT, parse_log_format),
        values=tuple(reader.values),
    )
    is_unconfigured = reader.given(NODE) is None and reader.given(REPLICA) is None
    if is_unconfigured and is_missing(home.config_file):
        reader.problems.insert(0, f"{home.config_file} does not exist. {IF_EXISTING.format('relay')}")
    raise_problems(reader.problems)
    raise_problems(_find_conflicts(config, replicas))
    return replace(config, replicas={key: name for name, key in replicas})


def find_identity_file(flags: RelayFlags, environ: Mapping[str, str]) -> Path:
    """Return the path of the identity key, even if the other settings are still missing."""
    home, reader = _open_settings(flags, environ)
    path = _identity_file(home, reader)
    raise_problems(reader.problems)
    return path


def _open_settings(flags: RelayFlags, environ: Mapping[str, str]) -> tuple[Home, Reader]:
    home, _ = find_home(flags, environ, RELAY_HOME)
    return home, Reader(home.config_file, read_config_file(home), flags, environ)


def _identity_file(home: Home, reader: Reader) -> Path:
    return reader.one(IDENTITY, lambda text: home.path / os.path.expanduser(parse_path(text)))  # noqa: PTH111 - never raises


def _find_conflicts(config: RelayConfig, replicas: tuple[tuple[str, bytes], ...]) -> list[str]:
    """Return a message for each duplicate replica, and for a listen address that cannot work."""
    problems: list[str] = []
    names = [name for name, _ in replicas]
    identities = [key.hex() for _, key in replicas]
    for label, values in (("name", names), ("identity", identities)):
        duplicates = sorted({value for value in values if values.count(value) > 1})
        problems += [
            f"replica: two replicas have the {label} {value}; list each replica only once" for value in duplicates
        ]
    if config.listen.port == 0:
        problems.append(
            f"listen {config.listen}: port 0 selects a random port, where the replicas could not find the relay"
        )
    node = config.node
    if node.scheme is not Scheme.UNIX and config.listen.is_certainly_at(HostPort(node.host, node.port)):
        problems.append(
            f"listen {config.listen}: this is the node's own address (the node setting); give the relay another port"
        )
    return problems


def _parse_replica(text: str) -> tuple[str, bytes]:
    """Parse `PIN`, `ID#PIN` or `ID=HOST:PORT#PIN` into a name and a public key."""
    prefix, _, pin = text.rpartition("#")
    if not _PIN.fullmatch(pin):
        raise ValueError("expected 64 hex digits, which `cmkms identity show` prints after the #")
    replica_id = prefix.partition("=")[0]
    name = parse_replica_id(replica_id) if replica_id else pin[:_NAME_DIGITS].lower()
    return name, bytes.fromhex(pin)
