"""Finds the signer of a file or folder by its content."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from pathlib import Path
from shlex import quote
from typing import Any, Final, cast

import yaml
from msgspec import convert
from msgspec.structs import asdict

from cmkms.cli.migration.locations import Files
from cmkms.cli.migration.signers import READERS, Document, ForeignChain
from cmkms.config.bounded_toml import DeepKeyError, parse_toml
from cmkms.config.files import read_text_file
from cmkms.config.home import Home
from cmkms.config.home_detection import CONFIG_FILES, Kind, classify_folder, has_begun
from cmkms.core.errors import OperatorError

MAX_FILE_BYTES: Final = 256 * 1024
"""Configurations, keys and states have a few KiB."""

_BARE_KEY: Final = re.compile(r"[A-Za-z0-9+/]{43,128}={0,2}")
_EXPECTED: Final = (
    "expected tmkms.toml, the home of Horcrux, cosmos/kms, the Go CometKMS or a CometBFT node, or a key file"
)

_MAX_YAML_NODES: Final = 100_000
"""With aliases expanded. A few lines of nested aliases can stand for billions of values."""


@contextmanager
def explain_denied() -> Generator[None]:
    """Report what to do if this user may not read another signer's files."""
    try:
        yield
    except (OperatorError, PermissionError) as error:
        denied = error if isinstance(error, PermissionError) else error.__cause__
        if not isinstance(denied, PermissionError):
            raise
        raise OperatorError(
            f"{denied.filename}: user {os.geteuid()} may not read it. Make a copy that this user can read, with the "
            f"configuration, the key and the state in one directory, and name the copy"
        ) from None


@explain_denied()
def find_chains(paths: Iterable[Path]) -> list[ForeignChain]:
    """Find all chains in these files and folders. A folder can contain several homes. Raises OperatorError."""
    found: dict[tuple[Path, str | None], ForeignChain] = {}
    for path in paths:
        if path.is_dir() or path.suffix == ".toml":
            _refuse_own(path)
        chains = _in_folder(path) if path.is_dir() else _from_config(path) or _single_file(path)
        if not chains:
            raise OperatorError(f"{path}: has no complete file of a signer; {_EXPECTED}")
        found |= {(chain.home.resolve(), chain.id): chain for chain in chains}
    return list(found.values())


def _refuse_own(path: Path) -> None:
    """Raise OperatorError for a home of cmkms, or a folder with such homes."""
    found = classify_folder(path)
    for folder in (found, *(classify_folder(path / name) for name in found.homes)):
        if folder.kind is Kind.REPLICA:
            where = quote(str(folder.path))
            then = (
                f"`cmkms state export --home {where}` writes its last signed height"
                if has_begun(Home(folder.path))
                else f"It has signed nothing yet. `cmkms start --home {where}` uses it"
            )
            raise OperatorError(f"{folder.description}, not of another signer. {then}")
        if folder.kind in {Kind.RELAY, Kind.KEY_SERVER}:
            raise OperatorError(f"{folder.description}, which has no consensus key; {_EXPECTED}")


def _in_folder(folder: Path) -> list[ForeignChain]:
    # The configuration of this folder, or those of the homes in it.
    for homes in ([folder], sorted(entry for entry in folder.iterdir() if entry.is_dir())):
        files = [path for home in homes for pattern in CONFIG_FILES for path in sorted(home.glob(pattern))]
        if found := [chain for path in files if path.is_file() for chain in _from_config(path)]:
            return found
    # A node's own key for P2P lies beside the validator's.
    others = [path for path in sorted(folder.glob("*.json")) if path.name != "node_key.json"]
    if found := [chain for path in others for chain in _from_config(path)]:
        return found
    loose = [chain for path in others for chain in _single_file(path)]
    if len(keys := [chain.home.name for chain in loose if chain.is_key_file]) > 1:
        raise OperatorError(f"{folder}: has several keys and no configuration: {', '.join(keys)}. Name the file")
    return loose


def _from_config(path: Path) -> list[ForeignChain]:
    text = read_text(path)
    document = parse_document(text)
    if document is None:
        # Without this check, the import would continue with the other files.
        _refuse_mistakes(path, text)
        document = {}
    reader = next((reader for field, reader in READERS.items() if field in document), None)
    if reader is None:
        return []
    try:
        # The readers do not check types.
        return [_checked(chain) for chain in reader(path, document)]
    except PermissionError:
        raise
    except (LookupError, TypeError, ValueError, AttributeError, OverflowError, OSError) as error:
        # No value is shown, because it may be a password.
        missing = f"{error} is missing" if isinstance(error, KeyError) else "a value has another form than expected"
        raise OperatorError(f"{path}: {missing}. Is the file complete?") from None


def _checked(chain: ForeignChain) -> ForeignChain:
    return convert(asdict(chain) | {"devices": [asdict(device) for device in chain.devices]}, ForeignChain)


def _refuse_mistakes(path: Path, text: str) -> None:
    try:
        if path.suffix == ".toml":
            parse_toml(text)
        elif path.suffix in {".yaml", ".yml"}:
            # A file with several documents is valid, though no signer has one.
            for root in yaml.compose_all(text, Loader=yaml.BaseLoader):
                _check_size(root)
    except (DeepKeyError, _TooManyAliasesError) as error:
        raise OperatorError(f"{path}: {error}") from None
    except (ValueError, RecursionError, yaml.YAMLError) as error:
        # The parser's own text may quote a password.
        raise OperatorError(
            f"{path}: {_line_of(error)} is not valid. Correct it, or copy the file again from the signer that uses it"
        ) from None


def _line_of(error: Exception) -> str:
    """Return the line of a parser's error; `the file` if it names none."""
    if isinstance(error, yaml.MarkedYAMLError) and error.problem_mark is not None:
        return f"line {error.problem_mark.line + 1}"
    # The error of tomllib has this as an attribute only since Python 3.14.
    found = re.search(r"\(at line (\d+), column \d+\)$", str(error))
    return f"line {found[1]}" if found else "the file"


def _single_file(path: Path) -> list[ForeignChain]:
    """Recognise a single key or state file. Other JSON counts as a damaged state, which its reader refuses."""
    content = read_text(path).strip()
    if '"priv_key"' in content or '"privateShard"' in content or _BARE_KEY.fullmatch(content):
        # Before Tendermint 0.28 key and state were one file.
        states = (path,) if '"last_height"' in content else ()
        return [ForeignChain("a key", path, files=Files((path,), states))]
    is_config = not READERS.keys().isdisjoint(parse_document(content) or ())
    if not is_config and (content.startswith("{") or path.suffix == ".json"):
        return [ForeignChain("a state file", path, files=Files(states=(path,)))]
    return []


def read_text(path: Path) -> str:
    """Read a small text file, in any encoding of Windows' editors. Raises OperatorError."""
    try:
        return read_text_file(path, MAX_FILE_BYTES)
    except FileNotFoundError:
        raise OperatorError(f"{path}: no such file") from None
    except ValueError:
        raise OperatorError(f"{path}: is not UTF-8 text, so it is not a file of a signer") from None


def parse_document(text: str) -> Document | None:
    """Parse a JSON object, a TOML file or a YAML mapping; None for anything else."""
    for parse in (json.loads, parse_toml, _parse_yaml):
        try:
            loaded = parse(text)
        except (ValueError, RecursionError, yaml.YAMLError):
            continue
        return cast("Document", loaded) if isinstance(loaded, dict) else None
    return None


class _TooManyAliasesError(ValueError):
    """A YAML document is huge once its aliases are expanded."""


def _parse_yaml(text: str) -> Any:
    # BaseLoader reads everything as text, because a chain id can look like a number.
    _check_size(yaml.compose(text, Loader=yaml.BaseLoader))
    return yaml.load(text, Loader=yaml.BaseLoader)  # noqa: S506 - it constructs no objects


def _check_size(root: yaml.Node | None) -> None:
    pending = [root]
    for _ in range(_MAX_YAML_NODES):
        match pending.pop():
            case yaml.MappingNode(value=pairs):
                pending += [node for pair in pairs for node in pair]
            case yaml.SequenceNode(value=nodes):
                pending += nodes
        if not pending:
            return
        if len(pending) > _MAX_YAML_NODES:
            break
    raise _TooManyAliasesError(f"has more than {_MAX_YAML_NODES:,} values once its aliases are expanded: remove them")
