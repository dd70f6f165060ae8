"""Read a key file that the operator has named. If it is a bare key, `--type` or the chain must say what type it is."""

from collections.abc import Iterable
from pathlib import Path
from typing import Annotated, Final

from cmkms.cli.options import flag
from cmkms.config.home import read_secret
from cmkms.core.errors import OperatorError
from cmkms.keys.amino_json import MAX_KEY_FILE_BYTES
from cmkms.keys.file import UntypedKeyError, parse_key
from cmkms.keys.types import ED25519, KEY_TYPES, KeyType, WholeKey, type_of
from cmkms.replica.home.bare_keys import ask_chain

KeyTypeOption = Annotated[
    str | None,
    flag(
        "--type TYPE",
        f"Type of a bare or generated key: {' or '.join(KEY_TYPES)}. Default: as in the validator set, or "
        f"{ED25519.name} for a generated key.",
    ),
]
_REMEDY: Final = "add " + " or ".join(f"--type {name}" for name in KEY_TYPES)


def key_type_named(name: str) -> KeyType:
    """Return the type that `--type` names, raising OperatorError if it is unknown."""
    if name not in KEY_TYPES:
        raise OperatorError(f"--type {name!r}: expected {' or '.join(KEY_TYPES)}")
    return KEY_TYPES[name]


def read_key_file(path: Path, rpcs: Iterable[str], type_name: str | None) -> WholeKey:
    return parse_typed(read_secret(path, MAX_KEY_FILE_BYTES), path, rpcs, type_name)


def parse_typed(content: bytes, path: Path, rpcs: Iterable[str], type_name: str | None) -> WholeKey:
    """Parse a key file. `type_name` is the value of `--type`, without which a bare key causes a query."""
    try:
        key = parse_key(content, path, None if type_name is None else key_type_named(type_name))
    except UntypedKeyError as error:
        return parse_key(content, path, type_of(ask_chain(error, rpcs, _REMEDY)))
    if type_name not in {None, key.type_name}:
        raise OperatorError(f"--type {type_name}: {path} specifies its own type, which is {key.type_name}")
    return key
