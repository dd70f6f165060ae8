"""Read other signers' consensus keys, and reconstruct a key from Horcrux shares.

Horcrux uses Shamir shares of the secret scalar, so they yield the key but not the seed it was derived from.
"""

from base64 import b64decode
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from cmkms.cli.bare_keys import parse_typed
from cmkms.cli.migration.locations import Files
from cmkms.cli.migration.signers import ForeignChain
from cmkms.cli.migration.sources import explain_denied, parse_document, read_text
from cmkms.core.errors import OperatorError, SecretFileError
from cmkms.keys.ed25519 import SEED_BYTES
from cmkms.keys.ed25519_scalar import Ed25519ScalarKey
from cmkms.keys.file import parse_key
from cmkms.keys.types import KEY_TYPES, KeyType, WholeKey, address_of, type_of
from cmkms.signing.shares.group import ED25519, Scalar
from cmkms.signing.shares.shamir import interpolate

_MAX_COSIGNERS: Final = 255
"""Upper bound on a share's number. Shares are numbered from 1."""


@dataclass(frozen=True, slots=True)
class Share:
    """A Shamir share: the value at `number` of a polynomial whose value at 0 is the secret scalar."""

    number: int
    value: Scalar = field(repr=False)
    pub_key: bytes


@explain_denied()
def read_key(sources: list[ForeignChain]) -> WholeKey:
    """Return a chain's key from the given homes and key files.

    Raises OperatorError if there is no key, if two keys differ, or if there are too few shares.
    """
    if not (files := key_files(sources)):
        raise OperatorError(f"{sources[0].home}: {sources[0].no_key_reason}")
    keys = _read_all(sources)
    first_file_of: dict[bytes, Path] = {}
    for path, key_or_share in zip(files, keys, strict=True):
        first_file_of.setdefault(key_or_share.pub_key, path)
    if len(first_file_of) > 1:
        both = " and ".join(f"{path} (validator {address_of(pub_key)})" for pub_key, path in first_file_of.items())
        raise OperatorError(
            f"{both} are different keys; pass the homes of only one validator, or add the correct key file"
        )
    if whole_keys := [key for key in keys if not isinstance(key, Share)]:
        return whole_keys[0]
    key = _combine_shares([share for share in keys if isinstance(share, Share)])
    if key is None:
        raise OperatorError(
            f"{files[0]} is a key share, and there are too few shares to rebuild the key; add more cosigners' homes, "
            "or a file with the whole key"
        )
    return key


def key_files(sources: list[ForeignChain]) -> list[Path]:
    return [*chain.files.keys for chain in sources]


def with_key_type(sources: list[ForeignChain], rpcs: Sequence[str], type_name: str | None) -> list[ForeignChain]:
    """Give the key files that the operator has named the type that `--type`, a configuration or the chain states."""
    configured = {chain.key_type for chain in sources if chain.key_type}
    if type_name is not None and not any(chain.is_key_file for chain in sources):
        raise OperatorError(f"--type {type_name} requires a key file among the paths")

    typed: list[ForeignChain] = []
    for chain in sources:
        key_type = chain.key_type
        if chain.is_key_file and type_name is None and len(configured) == 1:
            (key_type,) = configured
        elif chain.is_key_file:
            with suppress(SecretFileError):  # It is a share, or is reported as invalid when it is read.
                key_type = parse_typed(read_text(chain.home).encode(), chain.home, rpcs, type_name).type_name
        typed.append(replace(chain, key_type=key_type))
    return typed


def public_key_of(path: Path, chain: ForeignChain, expected: bytes) -> bytes | None:
    """Return the public key of one of a chain's key or share files, or None if the file is unreadable.

    A bare key of unknown type is read as the same type as `expected`, the public key that it will be compared with.
    """
    with suppress(OperatorError, OSError):
        return _read_key_or_share(path, KEY_TYPES.get(chain.key_type, type_of(expected))).pub_key
    return None


def narrow_to(chain: ForeignChain, pub_key: bytes) -> ForeignChain:
    """If the configuration could refer to several key files, select the one that matches `pub_key`."""
    if len(chain.files.keys) <= 1:
        return chain
    for path in chain.files.keys:
        if public_key_of(path, chain, pub_key) == pub_key:
            return replace(chain, files=chain.files.with_key(path))
    return chain


def prefer_named_key(sources: list[ForeignChain]) -> list[ForeignChain]:
    """Let a whole key named on the command line override the keys named in configurations."""
    named = [chain for chain in sources if chain.is_key_file]
    try:
        pub_key = read_key(named).pub_key if named else None
    except OperatorError:
        pub_key = None  # The file is a share or is corrupt. Corruption is reported when all keys are read.
    if pub_key is None:
        return sources
    return [chain if chain.is_key_file else _overridden(narrow_to(chain, pub_key), pub_key) for chain in sources]


def _overridden(chain: ForeignChain, pub_key: bytes) -> ForeignChain:
    """Return the chain without its devices, and without its key files unless they all contain `pub_key`."""
    keys = {path: public_key_of(path, chain, pub_key) for path in chain.files.keys}
    if set(keys.values()) == {pub_key}:
        return replace(chain, devices=())
    other_keys = [f"{path} (validator {address_of(key)})" for path, key in keys.items() if key is not None]
    # The state that belongs to a different key tells us nothing about this one.
    files = Files() if other_keys else replace(chain.files, keys=())
    left_out = [f"{other} and its state, because a different key was specified" for other in other_keys]
    return replace(chain, files=files, devices=(), left_out=(*chain.left_out, *left_out))


def read_shares(sources: list[ForeignChain]) -> tuple[int, dict[int, Scalar]]:
    """Return a split key's threshold and its shares by number. The threshold is 0 for a whole key."""
    shares = [key for key in _read_all(sources) if isinstance(key, Share)]
    by_number = {share.number: share.value for share in shares}
    # The threshold is the smallest number of shares that rebuilds the key.
    for count in range(1, len(shares) + 1):
        if _combine_shares(shares[:count]) is not None:
            return count, by_number
    return 0, by_number


def _combine_shares(shares: list[Share]) -> Ed25519ScalarKey | None:
    """Reconstruct a key, or return None if there are too few shares or they belong to different keys.

    Both failures can only be detected by comparing the resulting public key.
    """
    if not shares:
        return None
    key = Ed25519ScalarKey.from_scalar(interpolate(ED25519, {share.number: share.value for share in shares}))
    return key if all(share.pub_key == key.pub_key for share in shares) else None


def _read_all(sources: list[ForeignChain]) -> list[WholeKey | Share]:
    return [
        _read_key_or_share(path, KEY_TYPES[chain.key_type or "ed25519"])
        for chain in sources
        for path in chain.files.keys
    ]


def _read_key_or_share(path: Path, default_type: KeyType) -> WholeKey | Share:
    text = read_text(path)
    document = parse_document(text) or {}
    if "privateShard" not in document:
        return parse_key(text.encode(), path, default_type)
    number: Any = document.get("id")
    with suppress(LookupError, TypeError, ValueError):
        value = b64decode(document["privateShard"], validate=True)
        public = b64decode(document["pubKey"], validate=True)
        if not isinstance(number, bool) and number in range(1, _MAX_COSIGNERS + 1):
            # The raw key is at the end of both the protobuf and the older Amino encoding.
            return Share(int(number), ED25519.decode_scalar(value), public[-SEED_BYTES:])
    raise OperatorError(f"{path} is corrupt: expected a complete Horcrux share")
