"""Determine the type of a bare key: 32 bytes in base64, as tmkms stores them.

The same bytes make a valid Ed25519 key and a valid secp256k1 key, which belong to different validators. Unless the
operator or the old signer's settings state the type, we ask the chain which of the two it knows. If it cannot tell us,
we assume Ed25519 and say so.
"""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import typer

from cmkms.cli.terminal import printable
from cmkms.config.home import read_secret
from cmkms.core.errors import SecretFileError
from cmkms.keys.amino_json import MAX_KEY_FILE_BYTES
from cmkms.keys.file import parse_key
from cmkms.keys.types import ED25519, KEY_TYPES, KeyType, WholeKey
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.standing import Standing


def read_key_file(path: Path, rpcs: Iterable[str], stated: KeyType | None = None) -> WholeKey:
    """Load a key file that the operator has named. `stated` is the type to use if it is a bare key."""
    content = read_secret(path, MAX_KEY_FILE_BYTES)
    return parse_key(content, path, stated or find_type(content, path, rpcs))


def find_type(content: bytes, path: Path, rpcs: Iterable[str]) -> KeyType:
    """Return the type with which to read a key file. It matters only for a bare key, so no other causes a query."""
    types_by_address: dict[str, KeyType] = {}
    for key_type in KEY_TYPES.values():
        with suppress(SecretFileError):  # The caller reports an invalid file when it reads the key.
            types_by_address.setdefault(parse_key(content, path, key_type).address, key_type)
    if len(types_by_address) <= 1:
        return ED25519
    for url in rpcs:
        with suppress(RpcError):
            validators = types_by_address.keys() & Standing(url).powers.keys()
            if len(validators) == 1:
                return types_by_address[validators.pop()]
    readings = " or ".join(f"{address} ({key_type.name})" for address, key_type in types_by_address.items())
    warning = (
        f"Warning: {path} does not state its key type, so {ED25519.name} was assumed. The validator is {readings}. If "
        "it is the second, start over as described in docs/MIGRATING.md#bare-keys"
    )
    typer.echo(printable(warning), err=True)
    return ED25519
