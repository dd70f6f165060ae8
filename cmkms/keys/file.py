"""Consensus key files: CometBFT's `priv_validator_key.json` (`privval/file.go`), gno.land's variant and bare base64.

We never overwrite a key or load one that other users could read.
"""

import base64
import json
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from nacl.utils import random as random_bytes

from cmkms.config.home import read_secret
from cmkms.core.errors import SecretFileError
from cmkms.core.files import create_durably
from cmkms.core.json_text import read_json
from cmkms.keys.amino_json import MAX_KEY_FILE_BYTES, decode_bare_key, decode_entry, parse_key_document
from cmkms.keys.bech32 import bech32
from cmkms.keys.ed25519 import GO_PRIVATE_BYTES
from cmkms.keys.ed25519_scalar import Ed25519ScalarKey
from cmkms.keys.types import ED25519, KEY_TYPES, SECRET_BYTES, KeyType, WholeKey, type_of

_EXPECTED: Final = "CometBFT's priv_validator_key.json"

_SCALAR_KEY_TYPE: Final = "cmkms/PrivKeyEd25519Expanded"
"""Our own type name for an expanded key, which has no seed.

CometBFT rejects the name instead of misreading the value.
"""

_PRIVATE_KEY_LOADERS: Final = {kind.priv_key_name: kind.load for kind in KEY_TYPES.values()} | {
    _SCALAR_KEY_TYPE: Ed25519ScalarKey,
    "/tm.PrivKeyEd25519": ED25519.load,
}
_PUBLIC_KEY_CHECKS: Final = {kind.pub_key_name: kind.check_pub_key for kind in KEY_TYPES.values()} | {
    "/tm.PubKeyEd25519": ED25519.check_pub_key
}
"""The public key validators by type name. Names that start with a slash are gno.land's."""
_GNO_ADDRESS_PREFIX: Final = "g"

_ADDRESS: Final = re.compile(r"[0-9A-Fa-f]{0,40}|g1[a-z0-9]{38}")
"""Matches addresses that are safe to show in an error. Anything else could be the key itself."""


class UntypedKeyError(SecretFileError):
    """A bare key does not state its type. `pub_keys` has its public key for each type that it could be."""

    def __init__(self, path: Path, secret: bytes) -> None:
        readings = list[WholeKey]()
        for key_type in KEY_TYPES.values():
            with suppress(ValueError):  # Not every number is a secp256k1 key.
                readings.append(key_type.make(secret))
        validators = " or ".join(f"{key.address} ({key.type_name})" for key in readings)
        super().__init__(f"{path} does not state its key type, so the validator could be {validators}")
        self.pub_keys: Final = [key.pub_key for key in readings]


def load_key_file(path: Path, bare: KeyType | None = None) -> WholeKey:
    """Load a consensus key, as `parse_key` does, from a file that only its owner can read."""
    return parse_key(read_secret(path, MAX_KEY_FILE_BYTES), path, bare)


def parse_key(content: bytes, path: Path, bare: KeyType | None = None) -> WholeKey:
    """Parse a consensus key, checking that any public key or address in the file matches the private key.

    A bare base64 file does not state its key type. 64 bytes (as in cosmos/kms) can only be Ed25519, and 32 bytes (as in
    tmkms) are of type `bare`. Raises `UntypedKeyError` if that is None, or `SecretFileError` for invalid contents.
    """

    def load_secret(secret: bytes) -> WholeKey:
        if bare is None:
            raise UntypedKeyError(path, secret)
        return bare.make(secret)

    loaders = {SECRET_BYTES: load_secret, GO_PRIVATE_BYTES: ED25519.load}
    bare_key = decode_bare_key(content, loaders, path)
    if bare_key is not None:
        return bare_key
    document = parse_key_document(content, path, _EXPECTED)
    key = decode_entry(document.get("priv_key"), "priv_key", _PRIVATE_KEY_LOADERS, path)
    if "pub_key" not in document and "address" not in document:
        raise SecretFileError(
            f"{path} has neither an address nor a public key, so it may be the node's P2P key (node_key.json); the "
            "validator's key is in priv_validator_key.json"
        )
    # CometBFT derives both fields from the private key, so a tool may have left them empty.
    if document.get("pub_key") is not None:
        stated_pub_key = decode_entry(document["pub_key"], "pub_key", _PUBLIC_KEY_CHECKS, path)
        if stated_pub_key != key.pub_key:
            raise SecretFileError(_describe_mismatch(path, "pub_key", stated_pub_key.hex(), key.pub_key.hex()))
    if document.get("address") not in (None, ""):
        _check_address(document["address"], key, path)
    return key


def _check_address(address: object, key: WholeKey, path: Path) -> None:
    """Raise `SecretFileError` unless `address` is the key's, either in hex or in gno.land's Bech32."""
    in_bech32 = bech32(_GNO_ADDRESS_PREFIX, bytes.fromhex(key.address))
    if isinstance(address, str) and address.upper() in {key.address, in_bech32.upper()}:
        return
    shown = address if isinstance(address, str) and _ADDRESS.fullmatch(address) else "not a valid address"
    raise SecretFileError(_describe_mismatch(path, "address", shown, key.address))


def _describe_mismatch(path: Path, field: str, stated: str, derived: str) -> str:
    message = f"{path}: {field} is {stated}, but the private key in the same file belongs to {derived}"
    return f"{message}; two keys have been mixed up, so restore the node's original file"


def write_key_file(path: Path, key: WholeKey) -> None:
    """Write a consensus key in CometBFT's format with mode 0600. Raises `AlreadyThereError` if the file exists."""
    create_durably(path, encode_key(key, indent=2))


def encode_key(key: WholeKey, indent: int | None = None) -> bytes:
    """Encode a key file. A key without a seed uses our own type name, with the scalar and prefix as its value."""
    standard_type = type_of(key.pub_key).priv_key_name
    document = {
        "address": key.address,
        "pub_key": genesis_pub_key(key.pub_key),
        "priv_key": {
            "type": _SCALAR_KEY_TYPE if isinstance(key, Ed25519ScalarKey) else standard_type,
            "value": base64.b64encode(key.expose_secret()).decode("ascii"),
        },
    }
    return json.dumps(document, indent=indent).encode("ascii")


def genesis_pub_key(pub_key: bytes) -> dict[str, str]:
    """Return a public key in the format used by `validators` in a genesis file."""
    return {"type": type_of(pub_key).pub_key_name, "value": base64.b64encode(pub_key).decode("ascii")}


def sdk_pub_key(pub_key: bytes) -> dict[str, str]:
    """Return a public key in the format used by Cosmos SDK transactions."""
    value = base64.b64encode(pub_key).decode("ascii")
    return {"@type": f"/cosmos.crypto.{type_of(pub_key).name}.PubKey", "key": value}


def parse_pub_key(text: str) -> bytes:
    """Parse a public key in any form that `cmkms key show` prints: hex, either JSON object, or the base64 in those."""
    with suppress(ValueError):
        if text.lstrip().startswith("{"):
            return _pub_key_in(read_json(text))
        # No type's base64 has the length of another's hex.
        is_hex = len(text) in {2 * kind.pub_key_bytes for kind in KEY_TYPES.values()}
        pub_key = bytes.fromhex(text) if is_hex else base64.b64decode(text, validate=True)
        type_of(pub_key)
        return pub_key
    raise ValueError("expected the validator's public key in hex, base64 or JSON, as printed by `cmkms key show`")


def _pub_key_in(document: dict[str, object]) -> bytes:
    pub_key = base64.b64decode(str(document.get("value") or document.get("key")), validate=True)
    # A secp256k1 private key has the same fields, and the length of an Ed25519 public key.
    if document not in (genesis_pub_key(pub_key), sdk_pub_key(pub_key)):
        raise ValueError("not a public key")
    return pub_key


def generate_key(key_type: KeyType = ED25519) -> WholeKey:
    """Generate a consensus key from the kernel's random number generator."""
    return key_type.make(random_bytes(SECRET_BYTES))
