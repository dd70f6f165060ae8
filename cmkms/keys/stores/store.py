"""The interfaces of key stores, and their settings in config.toml."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Protocol

from cmkms.config.secret_sources import read_source
from cmkms.config.settings import KEY_STORES, Setting
from cmkms.core.errors import ConfigError, UnavailableError
from cmkms.keys.consensus import ConsensusKey
from cmkms.keys.file import encode_key
from cmkms.keys.types import WholeKey

PROBE: Final = b"cmkms: does this key sign?"
"""It cannot be a vote or proposal: these begin with their length, and this is shorter than its first byte means."""


class InputRejectedError(UnavailableError):
    """A store blames the request for its failure to sign. That is final only if the store signs other messages."""


class KeyLog(Protocol):
    """Logs reads and writes of keys, and errors."""

    def info(self, event: str, /, **fields: object) -> None: ...

    def warning(self, event: str, /, **fields: object) -> None: ...


class _Silent:
    """For commands, which print their own messages."""

    def info(self, event: str, /, **fields: object) -> None:
        """Ignore the event."""

    warning = info


SILENT: Final = _Silent()


class KeyStore(ABC):
    """Stores keys by name. All methods raise UnavailableError for a temporary error, and OperatorError."""

    @abstractmethod
    def create(self, name: str, key: WholeKey) -> None:
        """Write a key where there is none. Raises AlreadyThereError if there is anything."""


class TextStore(KeyStore):
    """Stores keys as key files, and returns them."""

    def create(self, name: str, key: WholeKey) -> None:
        self.create_secret(name, encode_key(key).decode())

    @abstractmethod
    def create_secret(self, name: str, secret: str) -> None:
        """Store another secret, one line of text, where there is none. Raises as `create`."""

    @abstractmethod
    def read(self, name: str) -> bytes:
        """Return the content."""


class SigningStore(KeyStore):
    """Signs with its keys, and never returns them."""

    @abstractmethod
    def load(self, name: str, pub_key: str, log: KeyLog) -> ConsensusKey:
        """Open a key. `pub_key`: the expected public key in hex, if it is known."""


@dataclass(frozen=True, slots=True)
class StoreTable:
    """One store's table in config.toml; relative paths start at `home`."""

    store: str
    home: Path
    values: Mapping[str, str] = field(repr=False)

    def get(self, key: str) -> str:
        """Return a setting or its default; empty without either."""
        return self.values.get(key) or self._setting(key).default or ""

    def needed(self, key: str) -> str:
        """Return a required setting. Raises ConfigError if it is missing."""
        if value := self.get(key):
            return value
        setting = self._setting(key)
        variable = f", or set {setting.environ[0]}" if setting.environ else ""
        line = f'{key} = "{setting.example}"'
        raise ConfigError(
            f"[{self.store}] {key} is missing; write {line} below [{self.store}] in config.toml{variable}"
        )

    def _setting(self, key: str) -> Setting:
        return next(setting for setting in KEY_STORES[self.store] if setting.key == key)

    def path(self, key: str) -> Path | None:
        return self.home / value if (value := self.get(key)) else None

    def secret(self, key: str) -> str:
        """Return the setting itself, or the content of its source; empty if it is missing. Raises OperatorError."""
        value = self.get(key)
        found = read_source(value, self.home, f"{key} of {self.store}") if value else b""
        return value if found is None else found.decode(errors="replace")
