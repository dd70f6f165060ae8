"""Detect which signer a file or directory belongs to from its contents."""

import codecs
import json
import os
import re
from collections.abc import Generator, Iterable
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, cast

import yaml
from msgspec import Struct, convert
from msgspec.structs import asdict, replace

from cmkms.cli.migration.locations import Files
from cmkms.cli.migration.signers import Document, ForeignChain, reader_for
from cmkms.config.bounded_toml import parse_toml
from cmkms.config.files import read_text_file
from cmkms.config.home_kind import home_kind
from cmkms.core.errors import OperatorError
from cmkms.core.files import read_bounded
from cmkms.core.json_text import read_json_as

MAX_FILE_BYTES: Final = 256 * 1024
"""Size limit for configuration, key and state files, which are normally a few KiB."""

_MAX_GENESIS_BYTES: Final = 64 * 1024 * 1024
"""Largest genesis file to read. Some are gigabytes in size, in which case the operator supplies the chain ID."""

_CONFIG_FILES: Final = ("*.toml", "*.yaml", "*.yml", "config/config.toml")
_BARE_KEY: Final = re.compile(r"[A-Za-z0-9+/]{43,128}={0,2}")
_EXPECTED: Final = (
    "expected a tmkms.toml, a key file, or the home of Horcrux, cosmos/kms, the Go CometKMS or a CometBFT node"
)


_MAX_YAML_NODES: Final = 100_000
"""Limit on a YAML document's size after alias expansion, which prevents a "billion laughs" attack."""


@contextmanager
def explain_denied() -> Generator[None]:
    """Turn a permission error on another signer's files into advice for the operator."""
    try:
        yield
    except (OperatorError, PermissionError) as error:
        denied = error if isinstance(error, PermissionError) else error.__cause__
        if not isinstance(denied, PermissionError):
            raise
        raise OperatorError(
            f"cannot read {denied.filename} as user {os.geteuid()}: permission denied. Copy the configuration, key "
            "and state into one directory that this user can read, and pass that instead"
        ) from None


class _Genesis(Struct):
    """The only field of a genesis file that is decoded. The rest would take many times the file's size in memory."""

    chain_id: str


def find_chains(paths: Iterable[Path]) -> list[ForeignChain]:
    """Return all chains found in these files and directories. A directory may contain several homes."""
    return [_with_genesis_chain_id(chain) for chain in find_signers(paths)]


def _with_genesis_chain_id(chain: ForeignChain) -> ForeignChain:
    if chain.node is not None:
        with suppress(OperatorError, OSError, ValueError):
            content = read_bounded(chain.node.home / chain.node.genesis, _MAX_GENESIS_BYTES)
            return replace(chain, id=read_json_as(content.removeprefix(codecs.BOM_UTF8), _Genesis).chain_id)
    return chain


@explain_denied()
def find_signers(paths: Iterable[Path]) -> list[ForeignChain]:
    """Like `find_chains`, but leave a node's chain ID unknown instead of reading its genesis file."""
    distinct: dict[tuple[Path, str | None], ForeignChain] = {}
    for path in paths:
        _reject_cmkms_home(path)
        chains = _chains_in_directory(path) if path.is_dir() else (read_config(path) or _chains_in_key_or_state(path))
        if not chains:
            raise OperatorError(
                f"no chain was found in {path}; {_EXPECTED}. For any other signer, pass the key and state files, with "
                "--chain-id and --validator-addr"
            )
        distinct |= {(chain.home.resolve(), chain.id): chain for chain in chains}
    return list(distinct.values())


def _reject_cmkms_home(path: Path) -> None:
    """Raise OperatorError for a cmkms home, its config.toml or a directory of homes.

    The new homes would have no record of what the old ones have signed.
    """
    directories = [path, *sorted(path.iterdir())] if path.is_dir() else []
    if path.suffix == ".toml":
        directories.append(path.parent)
    for directory in directories:
        if kind := home_kind(directory):
            raise OperatorError(f"{directory} is a cmkms {kind}'s home, not another signer's; {_EXPECTED}")


@explain_denied()
def node_configs_in(directory: Path) -> list[Path]:
    """Return the configuration of the node whose home this is, or none if it is not a node's home.

    There may be two, because CometBFT itself prefers one at the top of the home, which the Cosmos SDK ignores.
    """
    usual = directory / "config" / "config.toml"
    files = (directory / usual.name, usual) if usual.is_file() else ()
    return [file for file in files if file.is_file() and any(chain.node for chain in read_config(file))]


def _chains_in_directory(directory: Path) -> list[ForeignChain]:
    """Return the chains in a directory's configurations or, failing that, in its loose key and state files."""
    # Nothing else in a node's home matters, unless it may be the configuration of the node's remote signer.
    nodes = [*read_config(path) for path in node_configs_in(directory)]
    if any(chain.files.keys for chain in nodes):
        return nodes
    # Look for a configuration in this directory first, and then in its subdirectories.
    for homes in ([directory], sorted(entry for entry in directory.iterdir() if entry.is_dir())):
        files = [file for home in homes for pattern in _CONFIG_FILES for file in sorted(home.glob(pattern))]
        if chains := [*read_config(path) for path in files if path.is_file()]:
            return chains
    # A node keeps its P2P key next to the validator key.
    json_files = [path for path in sorted(directory.glob("*.json")) if path.name != "node_key.json"]
    if chains := [*read_config(path) for path in json_files]:
        return chains
    loose = [*_chains_in_key_or_state(path) for path in json_files]
    keys = [chain.home.name for chain in loose if chain.is_key_file]
    if len(keys) > 1:
        raise OperatorError(
            f"{directory} contains several keys and no configuration: {', '.join(keys)}. Specify the key file"
        )
    return loose


def read_config(path: Path) -> list[ForeignChain]:
    """Return the chains in a signer's configuration, or none if the file is something else."""
    text = read_text(path)
    document = parse_document(text)
    if document is None:
        # Otherwise a malformed configuration would be ignored and the import would use the remaining files.
        _require_valid_syntax(path, text)
        document = {}
    reader = reader_for(path, document)
    if reader is None:
        return []
    try:
        # The readers do not validate types themselves.
        return [_type_checked(chain) for chain in reader(path, document)]
    except PermissionError:
        raise
    except (LookupError, TypeError, ValueError, AttributeError, OverflowError, OSError) as error:
        # Do not show the value, which may be a password.
        problem = f"{error} is missing" if isinstance(error, KeyError) else "a value has an unexpected type"
        raise OperatorError(f"{path}: {problem}; check that the file is complete") from None


def _type_checked(chain: ForeignChain) -> ForeignChain:
    """Rebuild the chain with `convert`, which validates the field types that a struct's constructor does not."""
    return convert(asdict(chain) | {"devices": [asdict(device) for device in chain.devices]}, ForeignChain)


def _require_valid_syntax(path: Path, text: str) -> None:
    """Raise OperatorError if the file is not the valid TOML or YAML that its suffix implies."""
    try:
        if path.suffix == ".toml":
            parse_toml(text)
        elif path.suffix in {".yaml", ".yml"}:
            # Multi-document files are valid YAML, even though no signer uses them.
            for root in yaml.compose_all(text, Loader=yaml.BaseLoader):
                _check_size(root)
    except ValueError as error:
        raise OperatorError(f"{path}: {error}") from None
    except (RecursionError, yaml.YAMLError) as error:
        # The YAML parser's message may quote a password.
        mark = error.problem_mark if isinstance(error, yaml.MarkedYAMLError) else None
        where = "the file" if mark is None else f"line {mark.line + 1}"
        raise OperatorError(f"{path}: {where} is not valid; correct it, or copy it from the signer again") from None


def _chains_in_key_or_state(path: Path) -> list[ForeignChain]:
    """Recognize a standalone key or state file. Any other JSON is treated as a corrupt state and rejected later."""
    content = read_text(path).strip()
    if '"priv_key"' in content or '"privateShard"' in content or _BARE_KEY.fullmatch(content):
        # Before Tendermint 0.28, the key and the state shared one file.
        states = (path,) if '"last_height"' in content else ()
        return [ForeignChain("a key", path, files=Files((path,), states))]
    document = parse_document(content) or {}
    is_config = reader_for(path, document) is not None
    if not is_config and (content.startswith("{") or path.suffix == ".json"):
        return [ForeignChain("a state file", path, files=Files(states=(path,)))]
    return []


def read_text(path: Path) -> str:
    """Read a small UTF-8 file, or raise OperatorError."""
    try:
        return read_text_file(path, MAX_FILE_BYTES)
    except FileNotFoundError:
        raise OperatorError(f"{path}: no such file") from None
    except ValueError:
        raise OperatorError(f"{path} is not UTF-8 text, so it cannot be a signer's file") from None


def parse_document(text: str) -> Document | None:
    """Parse a JSON object, TOML document or YAML mapping, or return None for anything else."""
    for parse in (json.loads, parse_toml, _parse_yaml):
        try:
            loaded = parse(text)
        except ValueError, RecursionError, yaml.YAMLError:
            continue
        return cast("Document", loaded) if isinstance(loaded, dict) else None
    return None


def _parse_yaml(text: str) -> Any:
    # BaseLoader keeps every scalar as a string, which matters because a chain ID can look like a number.
    _check_size(yaml.compose(text, Loader=yaml.BaseLoader))
    return yaml.load(text, Loader=yaml.BaseLoader)  # noqa: S506 - BaseLoader constructs no objects


def _check_size(root: yaml.Node | None) -> None:
    """Walk a YAML document as its aliases expand, and raise if it has too many values."""
    pending = [root]
    for _ in range(_MAX_YAML_NODES):
        match pending.pop():
            case yaml.MappingNode(value=pairs):
                pending += [*pair for pair in pairs]
            case yaml.SequenceNode(value=nodes):
                pending += nodes
        if not pending:
            return
        if len(pending) > _MAX_YAML_NODES:
            break
    raise ValueError(f"the file expands to more than {_MAX_YAML_NODES:,} values; remove its YAML aliases")
