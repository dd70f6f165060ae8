"""Key references: the value of `key` in config.toml, which says where a consensus key is stored.

A reference contains no secrets.
"""

import difflib
import os
import re
from pathlib import Path
from typing import Final

from msgspec import Struct

from cmkms.config.redaction import is_key
from cmkms.config.settings import KEY_STORE_ALIASES, KEY_STORES

FILE: Final = "file"
_IN_FILES: Final = (FILE, "encrypted-file")
_PUB_KEY: Final = re.compile(r"#((?:0[23])?[0-9A-Fa-f]{64})$")


class KeyReference(Struct, frozen=True):
    """The location of a consensus key."""

    store: str
    """`file`, or one of the key stores in `settings.py`."""
    name: str
    """The key's name in that store, or the absolute path of its file."""
    pub_key: str = ""
    """The expected public key in hex, or an empty string."""

    @property
    def path(self) -> Path | None:
        return Path(self.name) if self.store in _IN_FILES else None

    @property
    def is_in_signing_store(self) -> bool:
        return self.store != FILE and KEY_STORES[self.store].signs

    @property
    def place(self) -> str:
        return self.name if self.store == FILE else f"{self.store}:{self.name}"

    def written(self, home: Path) -> str:
        """Format the reference so that `parse_key_reference` can read it back."""
        path = self.path
        name = self.name
        if path is not None and path.is_relative_to(home):
            name = str(path.relative_to(home))
        place = name if self.store == FILE else f"{self.store}:{name}"
        return f"{place}#{self.pub_key}" if self.pub_key else place


def parse_key_reference(text: str, home: Path) -> KeyReference:
    """Parse `PATH` or `STORE:NAME`, optionally followed by `#` and the public key."""
    store, name = _split_store(text, home)
    pub_key = ""
    if match := _PUB_KEY.search(name):
        name = name[: match.start()]
        pub_key = match[1].lower()
    elif "#" in name and store not in _IN_FILES:
        raise ValueError("expected the hex public_key from `cmkms key show` after the #")
    if not name:
        raise ValueError(f"expected {store}:NAME")
    if store in _IN_FILES:
        name = os.path.normpath(home / name)
    return KeyReference(store, name, pub_key)


def _split_store(text: str, home: Path) -> tuple[str, str]:
    """Split a key reference into its store and the rest. Text that names no store is a path in the `file` store."""
    store, colon, name = _with_store(text, home).partition(":")
    store = KEY_STORE_ALIASES.get(store, store)
    looks_like_key = is_key(text) or is_key(name)
    if looks_like_key and not (home / text).exists():
        raise ValueError(
            "this looks like the key itself, which anyone who can read this file would obtain; specify the key's "
            "path or store instead"
        )
    if not text or not text.isprintable():
        raise ValueError("expected an absolute path, or a path relative to the home")
    if not colon:
        if store in KEY_STORES:
            raise ValueError(f"expected {text}:NAME")
        return FILE, text
    if store in {FILE, *KEY_STORES}:
        return store, name
    # A path may contain a colon, but a prefix that resembles a store's name is probably a typo.
    if similar_stores := difflib.get_close_matches(store.lower(), KEY_STORES, n=1):
        raise ValueError(f"expected a path or STORE:NAME; did you mean {similar_stores[0]}:{name}?")
    return FILE, text


def _with_store(text: str, home: Path) -> str:
    """Prefix a bare AWS KMS alias or ARN with its store, unless a file with that name exists.

    If it were read as a path, `key move` would write the key to a plain file.
    """
    is_aws = text.startswith(("arn:", "alias/")) and not os.path.lexists(home / text.partition("#")[0])
    return f"aws-kms:{text}" if is_aws else text
