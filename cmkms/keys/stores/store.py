"""The key store interfaces, and access to a store's settings in `config.toml`."""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Protocol

from cmkms.config.secret_sources import read_source
from cmkms.config.settings import KEY_STORES, Setting
from cmkms.core.errors import CmkmsError, ConfigError, OperatorError, RefusedError, UnavailableError
from cmkms.core.json_text import read_json_as
from cmkms.keys.consensus import ConsensusKey
from cmkms.keys.ed25519 import SEED_BYTES, Ed25519Key
from cmkms.keys.file import encode_key
from cmkms.keys.types import WholeKey

PROBE: Final = b"cmkms: does this key sign?"
"""A test message. It cannot be a vote or proposal, because it is shorter than the length in its first byte."""
REQUEST_SECONDS: Final = 2.0
"""The timeout for a remote signature, which leaves time for another attempt before the node gives up after 5 s."""
RECONNECT_SECONDS: Final = 0.5
"""How long a failed login or reconnection stands for all of a store's keys, each of which retries by itself."""
POOL_SIZE: Final = 16
"""How many idle TCP connections to keep to a store. Each key has at most one request in flight."""
_PKCS8_HEADER: Final = bytes.fromhex("302e020100300506032b657004220420")
"""The DER that precedes the seed in an Ed25519 private key (RFC 8410, section 7)."""


class InputRejectedError(UnavailableError):
    """A store rejected a sign request as invalid. The error is final only if the store signs other messages."""


class BusyError(UnavailableError):
    """A store is throttling requests or is briefly overloaded, which says nothing about the request itself."""


class LockoutError(RefusedError):
    """A store has locked the account, so it has not judged the credential. Logins are retried slowly."""


class LoginSuspendedError(RefusedError):
    """A replica is withholding a credential that the store has rejected. It keeps running, and retrying is harmless."""


class MissingKeyError(OperatorError):
    """A store does not have the key. The name may be wrong, or the key may not have replicated or been restored yet."""


def as_store_error(error: Exception) -> CmkmsError:
    """Return an error that is safe to print. A library's message could contain a secret."""
    return error if isinstance(error, CmkmsError) else UnavailableError(f"the key store failed: {type(error).__name__}")


def read_cache(path: Path) -> dict[str, str]:
    """Read a JSON object of strings that cmkms can do without. A missing or corrupt file is treated as empty."""
    try:
        return read_json_as(path.read_bytes(), dict[str, str])
    except OSError, ValueError:
        return {}


class KeyLog(Protocol):
    """The logger for key reads, key writes and errors."""

    def info(self, event: str, /, **fields: object) -> None: ...

    def warning(self, event: str, /, **fields: object) -> None: ...


class _Silent:
    """A logger that discards everything, for commands that print their own messages."""

    def info(self, event: str, /, **fields: object) -> None:
        """Ignore the event."""

    warning = info


SILENT: Final = _Silent()


class KeyStore(ABC):
    """Stores keys by name. Methods raise `UnavailableError` for a temporary failure and `OperatorError` otherwise."""

    @abstractmethod
    def create(self, name: str, key: WholeKey) -> None:
        """Write a new key. Raises `AlreadyThereError` if anything already exists under that name."""


class TextStore(KeyStore):
    """A store that holds key files and returns their contents."""

    def create(self, name: str, key: WholeKey) -> None:
        self.create_secret(name, encode_key(key).decode())

    @abstractmethod
    def create_secret(self, name: str, secret: str) -> None:
        """Write a new secret that consists of one line of text. Raises the same errors as `create`."""

    @abstractmethod
    def read(self, name: str) -> bytes:
        """Return the contents of the named secret."""


class SigningStore(KeyStore):
    """A store that signs with its keys and never reveals them."""

    @abstractmethod
    def load(self, name: str, pub_key: str, log: KeyLog) -> ConsensusKey:
        """Open a key. `pub_key` is the expected public key in hex, or empty if it is unknown."""

    def probe(self, key: ConsensusKey, _name: str) -> None:
        """Have a loaded key sign `PROBE`. The key verifies the signature, and raises if there is no valid one."""
        key.sign(PROBE)


@dataclass(frozen=True, slots=True)
class StoreTable:
    """One store's table in `config.toml`. Relative paths are resolved against `home`."""

    store: str
    home: Path
    values: Mapping[str, str] = field(repr=False)

    def get(self, key: str) -> str:
        """Return a setting or its default, or an empty string if it has neither."""
        return self.values.get(key) or self._setting(key).default or ""

    def require(self, key: str) -> str:
        """Return a required setting. Raises `ConfigError` if it is missing."""
        if value := self.get(key):
            return value
        setting = self._setting(key)
        variable = f", or set {setting.environ[0]}" if setting.environ else ""
        line = f'{key} = "{setting.example}"'
        raise ConfigError(f"[{self.store}] {key} is missing; add {line} under [{self.store}] in config.toml{variable}")

    def _setting(self, key: str) -> Setting:
        return next(setting for setting in KEY_STORES[self.store].settings if setting.key == key)

    @property
    def size_limit(self) -> int | None:
        """The size in bytes above which the store signs nothing, or None if only the store itself can tell."""
        return KEY_STORES[self.store].size_limit(self.values)

    def path(self, key: str) -> Path | None:
        value = self.get(key)
        return self.home / value if value else None

    def secret(self, key: str) -> str:
        """Return a secret setting, or an empty string if it is unset. A reference to a secret source is resolved."""
        value = self.get(key)
        resolved = read_source(value, self.home, f"{key} of {self.store}") if value else None
        if resolved is None:
            return value  # The setting is the secret itself.
        return resolved.decode(errors="replace")


def seed_of(key: WholeKey, place: str) -> bytes:
    """Return the Ed25519 seed to import into a signing store, or raise `OperatorError` if the key has none."""
    if isinstance(key, Ed25519Key):
        return key.expose_secret()[:SEED_BYTES]
    reason = (
        "this key was reconstructed from shares" if key.type_name == "ed25519" else f"this is a {key.type_name} key"
    )
    raise OperatorError(
        f"{place}: {reason}, but only an Ed25519 key with its seed can be imported; use an encrypted file or a store "
        "that holds key files, such as vault:secret/validator"
    )


def pkcs8_of(key: WholeKey, place: str) -> bytes:
    """Return a key as unencrypted PKCS#8. Raises the same error as `seed_of`."""
    return _PKCS8_HEADER + seed_of(key, place)
