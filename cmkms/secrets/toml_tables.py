"""Read and validate hand-written TOML files. Unknown keys are errors, and are reported with their location."""

from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Final

from pydantic import BaseModel, BeforeValidator, ConfigDict, ValidationError

from cmkms.config.bounded_toml import parse_toml
from cmkms.config.files import read_text_file
from cmkms.config.redaction import redact
from cmkms.config.shortening import excerpt
from cmkms.core.errors import ConfigError
from cmkms.secrets.encoding import decoded, from_base64

_MAX_FILE_BYTES: Final = 4 * 1024 * 1024
_KEY_BYTES: Final = 32
_SIGNATURE_BYTES: Final = 64


_MESSAGES: Final = {
    "extra_forbidden": "unknown key",
    "missing": "required key is missing",
    "tuple_type": "expected a list in [ ], or repeated tables that each start with [[ ]]",
}
"""Our replacements for pydantic's error messages, by error type."""


def key_of(decode: Callable[[str], bytes], expected: str, size: int = _KEY_BYTES) -> BeforeValidator:
    """Return a validator that decodes a key with `decode`. `expected` describes the key in error messages."""

    def read(text: object) -> bytes:
        key = decoded(decode, text)
        if len(key) != size:
            raise ValueError(f"expected {expected}")
        return key

    return BeforeValidator(read)


PublicKey = Annotated[bytes, key_of(from_base64, "a base64-encoded Ed25519 public key (32 bytes)")]
Signature = Annotated[bytes, key_of(from_base64, "a base64-encoded Ed25519 signature (64 bytes)", _SIGNATURE_BYTES)]


class Table(BaseModel):
    """A TOML table, or a whole file, that forbids unknown keys."""

    model_config = ConfigDict(extra="forbid", frozen=True)


def read_table[T: Table](path: Path, form: type[T]) -> T:
    """Read and validate a TOML file, or raise `ConfigError`."""
    try:
        if path.stat().st_nlink == 0:
            # A container that bind-mounts a single file keeps the old inode, and most editors replace a file rather
            # than write to it in place.
            raise ConfigError(
                f"{path} was replaced outside this container, which still sees the old file; restart the container, "
                "and mount the file's directory rather than the file itself"
            )
        text = read_text_file(path, _MAX_FILE_BYTES)
    except FileNotFoundError:
        raise ConfigError(f"{path}: no such file") from None
    except ValueError as error:
        raise ConfigError(f"{path}: {error}") from None
    return read_text(text, form, str(path))


def read_text[T: Table](text: str, form: type[T], path: str) -> T:
    """Parse and validate TOML text, or raise `ConfigError`."""
    try:
        return form.model_validate(parse_toml(text))
    except ValidationError as error:
        first_error = error.errors(include_input=False, include_url=False)[0]
        where = ", ".join(_describe_location(part) for part in first_error["loc"])
        reason = _MESSAGES.get(first_error["type"], first_error["msg"].removeprefix("Value error, "))
        raise ConfigError(f"{path}: {where}: {reason}") from None
    except ValueError as error:
        raise ConfigError(f"{path}: {error}") from None


def _describe_location(part: int | str) -> str:
    """Describe one step in the path to an invalid value: a list index or a key."""
    return f"entry {part + 1}" if isinstance(part, int) else excerpt(redact(part))
