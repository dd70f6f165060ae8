"""Writes config.toml: a new file with every setting explained, or one value into an existing file.

The new file comes from the table of settings, so it is always up to date. configs/config.toml is a sample.
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from cmkms.config import settings
from cmkms.config.bounded_toml import parse_toml
from cmkms.config.conflicts import chain_conflicts
from cmkms.config.home import Home
from cmkms.config.load import list_faults, read_values, sole_entry
from cmkms.config.model import CELESTIA, Peer
from cmkms.config.settings import CHAIN_TABLE, CHAIN_TABLE_SETTINGS, ENV_PREFIXES, Setting
from cmkms.config.syntax import parse_listen_addr
from cmkms.config.value_sources import Flags, Given, Reader, raise_problems, show_toml, split_list, toml_string
from cmkms.core.errors import ConfigError, DiskError, OperatorError
from cmkms.core.files import PRIVATE_FILE_MODE, write_durably

DEFAULT_ID: Final = "node-0"

_EXAMPLES: Final = {settings.PEER.key: tuple(f"node-{number}=10.0.0.1{number}:9430" for number in range(3))}
"""Commented examples where one item would be dangerous: a replica must not become the only signer because somebody
activates the line without reading it."""

_WIDTH: Final = 100

_HEAD: Final = f"""\
# Configuration of one cmkms replica.
#
# Flags (--http-addr) win over environment variables ({ENV_PREFIXES[0]}HTTP_ADDR or {ENV_PREFIXES[1]}HTTP_ADDR).
# Variables win over this file, and this file over defaults. "File only" settings have no flag and no variable. A
# setting that is commented out has its default, or must still be given.
#
#   cmkms config check    lists all mistakes
#   cmkms config show     shows all values, and where each comes from
"""

_TAIL: Final = f"""\
# How often key shares (docs/KEYS.md) are renewed, which makes stolen shares worthless.
#
# [{settings.SHARES_TABLE}]
# {settings.RENEW.key} = "{settings.RENEW.default}"
#
# To sign for several chains, write a table for each, instead of chain_id and everything after it above:
#
# [[{CHAIN_TABLE}]]
# id = "testnet-1"
# validator_addr = ["tcp://10.0.0.20:26659", "unix:///run/testnet-1/privval.sock"]
# key = "priv/testnet-1/priv_validator_key.json"
#
# [[{CHAIN_TABLE}]]
# id = "testnet-2"
# validator_addr = "tcp://10.0.0.30:26659"
# key = "priv/testnet-2/priv_validator_key.json"
"""


class ChainTable(NamedTuple):
    """The settings of one of several chains in a new file."""

    id: str
    validator_addr: tuple[str, ...]
    key: str
    rpc: tuple[str, ...] = ()


def render_sample(given: Flags, chains: Sequence[ChainTable] = ()) -> str:
    """Return a new configuration file with the `given` values. Only the id has a default, not the peer list.

    If there are several `chains`, `given` has none. The caller checks the values first (`check_flags`).
    """
    reader = Reader(Path(), {}, replace(given, id=given.id or DEFAULT_ID))
    every = (*settings.NODE_SETTINGS, *settings.CHAIN_SETTINGS)
    proposed = {settings.RAW_BYTES: Given(("celestia",), "", "")} if CELESTIA.fullmatch(given.chain_id or "") else {}
    keys = [_render(setting, reader.given(setting) or proposed.get(setting)) for setting in every]
    tables = [_new_chain_table(chain) for chain in chains]
    return "\n".join([_HEAD, *keys, *(tables or [_TAIL])])


def _new_chain_table(chain: ChainTable) -> str:
    more = {settings.RAW_BYTES.key: "celestia"} if CELESTIA.fullmatch(chain.id) else {}
    rpc = {settings.RPC.key: chain.rpc} if chain.rpc else {}
    return _chain_table({"id": chain.id, "validator_addr": chain.validator_addr, "key": chain.key, **rpc, **more})


def check_flags(given: Flags) -> tuple[Peer, ...]:
    """Check the values for a new configuration file, and return its peer list. Raises ConfigError with all problems."""
    reader = Reader(Path(), {}, replace(given, id=given.id or DEFAULT_ID), partial=True)
    config = read_values(reader, Home(Path()))
    raise_problems(reader.problems)
    faults = list_faults(config.peers, config.id) if given.peer else []
    raise_problems([f"{settings.PEER.flag}: {fault}" for fault in faults])
    # Otherwise the replica would refuse them later, after homes and keys were made.
    raise_problems(chain_conflicts(config))
    return config.peers


def listed_alone(given: Flags) -> Flags:
    """Add the peer list of a single replica. `given` was checked. Raises ConfigError if it has several peers."""
    if not given.peer:
        listening = parse_listen_addr(given.raft_addr) if given.raft_addr else None
        return replace(given, peer=(str(sole_entry(given.id or DEFAULT_ID, listening)),))
    count = len(split_list(given.peer))
    if count > 1:
        raise ConfigError(
            f"--alone is for a single replica, but --peer names {count}. Leave out one of the two options"
        )
    return given


def _render(setting: Setting, given: Given | None) -> str:
    meaning = setting.meaning + ("" if setting.hint else " File only.")
    lines = [f"# {line}" for line in textwrap.wrap(meaning, _WIDTH, break_long_words=False, break_on_hyphens=False)]
    if given is None:
        examples = _EXAMPLES.get(setting.key) or (setting.default or setting.example,)
        lines.append(f"# {setting.key} = {show_toml(setting, examples)}")
    elif len(given.texts) == 1:
        lines.append(f"{setting.key} = {show_toml(setting, given.texts)}")
    else:
        # A peer with its fingerprint fills a line, and people paste lines.
        lines += [f"{setting.key} = [", *(f"    {toml_string(text)}," for text in given.texts), "]"]
    return "\n".join(lines) + "\n"


# --------------------------------------------------------------------------------------------- edit an existing file

_TABLE_HEADER: Final = re.compile(r"^[ \t]*\[.*$", re.MULTILINE)


def with_values(content: str, chain_id: str, values: Mapping[str, str]) -> str | None:
    """Return the file with other values for a chain: in its table, or at the top for a single chain.

    None if the file has an unusual form, so that the result would not have exactly these values.
    """
    wanted = parse_toml(content)
    index = _table_index(wanted, chain_id)
    if (found := _chain_span(content, wanted, index)) is None:
        return None
    _, begin, end = found
    (wanted if index is None else wanted[CHAIN_TABLE][index]).update(values)
    section = content[begin:end]
    for key, value in values.items():
        section = _with_line(section, key, f"{key} = {toml_string(value)}")
    return _checked(content[:begin] + section + content[end:], wanted)


def _table_index(table: Mapping[str, Any], chain_id: str) -> int | None:
    """Return the index of a chain's table; None if it has none."""
    tables = enumerate(table.get(CHAIN_TABLE, []))
    return next((index for index, chain in tables if chain.get(CHAIN_TABLE_SETTINGS[0].key) == chain_id), None)


def _chain_span(content: str, table: Mapping[str, Any], index: int | None) -> tuple[int, int, int] | None:
    """Return where a chain's table begins, where the line after its header begins, and where it ends.

    Without an index, the chain is at the top of the file. None if a table has an unusual form.
    """
    headers = [*_TABLE_HEADER.finditer(content)]
    ends = [*(header.start() for header in headers), len(content)]
    if index is None:
        return 0, 0, ends[0]
    chains = [at for at, header in enumerate(headers) if header[0].split("#")[0].split() == [f"[[{CHAIN_TABLE}]]"]]
    if len(chains) != len(table[CHAIN_TABLE]):
        return None
    at = chains[index]
    return headers[at].start(), min(headers[at].end() + 1, len(content)), ends[at + 1]


def _checked(edited: str, wanted: Mapping[str, Any]) -> str | None:
    """Return the edited file if it has exactly the wanted values, else None."""
    try:
        return edited if parse_toml(edited) == wanted else None
    except ValueError:
        return None


def with_chain(content: str, values: Mapping[str, str | Sequence[str]]) -> tuple[str, str]:
    added = _chain_table(values)
    return f"{_with_tables_only(content).rstrip()}\n\n{added}", added


def _chain_table(values: Mapping[str, str | Sequence[str]]) -> str:
    lines = [f"[[{CHAIN_TABLE}]]"]
    for key, value in values.items():
        text = toml_string(value) if isinstance(value, str) else f"[{', '.join(map(toml_string, value))}]"
        lines.append(f"{key} = {text}")
    return "\n".join(lines) + "\n"


def _with_tables_only(content: str) -> str:
    """Move the chain at the top of the file into a table, because older releases cannot read a file with both forms."""
    wanted = parse_toml(content)
    top = {setting.key: wanted.pop(setting.key) for setting in settings.CHAIN_SETTINGS if setting.key in wanted}
    if settings.CHAIN_ID.key not in top:
        return content
    table = {CHAIN_TABLE_SETTINGS[0].key: top.pop(settings.CHAIN_ID.key), **top}
    wanted[CHAIN_TABLE] = [table, *wanted.get(CHAIN_TABLE, [])]
    first = _TABLE_HEADER.search(content)
    end = first.start() if first else len(content)
    above = _commented_out(content[:end], [setting.key for setting in settings.CHAIN_SETTINGS])
    return _checked(f"{above.rstrip()}\n\n{_chain_table(table)}\n{content[end:]}", wanted) or content


def without_chain(content: str, chain_id: str) -> str | None:
    """Return the file without a chain: its table is removed, or its lines at the top become comments.

    None if the file has no such chain, or has an unusual form.
    """
    wanted = parse_toml(content)
    index = _table_index(wanted, chain_id)
    found = _chain_span(content, wanted, index)
    if found is None or (index is None and wanted.get(settings.CHAIN_ID.key) != chain_id):
        return None
    begin, _, end = found
    rest = ""
    if index is None:
        keys = [setting.key for setting in settings.CHAIN_SETTINGS]
        rest = _commented_out(content[:end], keys)
        wanted = {key: value for key, value in wanted.items() if key not in keys}
    elif len(wanted[CHAIN_TABLE]) > 1:
        del wanted[CHAIN_TABLE][index]
    else:
        del wanted[CHAIN_TABLE]
    return _checked(content[:begin] + rest + content[end:], wanted)


def _commented_out(section: str, keys: Sequence[str]) -> str:
    """Comment out the lines of these settings. A list can have several lines."""
    begins, lines, is_inside = re.compile(rf"[ \t]*({'|'.join(keys)})[ \t]*="), [], False
    for line in section.splitlines(keepends=True):
        if begins.match(line):
            is_inside = "[" in line and "]" not in line
            lines.append(f"# {line}")
        else:
            lines.append(f"# {line}" if is_inside else line)
            is_inside = is_inside and "]" not in line
    return "".join(lines)


def with_table_value(content: str, table: str, key: str, value: str) -> str | None:
    """Return the file with another value in a table, which may be new; None as in `with_values`."""
    wanted = parse_toml(content)
    wanted.setdefault(table, {})[key] = value
    line = f"{key} = {toml_string(value)}"
    if found := re.search(rf"(?m)^[ \t]*\[[ \t]*{re.escape(table)}[ \t]*\].*\n?", content):
        following = _TABLE_HEADER.search(content, found.end())
        end = following.start() if following else len(content)
        edited = content[: found.end()] + _with_line(content[found.end() : end], key, line) + content[end:]
    else:
        edited = f"{content.rstrip()}\n\n[{table}]\n{line}\n"
    return _checked(edited, wanted)


def write_config(file: Path, content: str) -> None:
    """Replace a configuration file, or the target of a link, and keep its mode. Raises DiskError."""
    target = file.resolve()
    write_durably(target, content.encode(), target.stat().st_mode & 0o777 if target.exists() else PRIVATE_FILE_MODE)


def write_setting(file: Path, edited: str, before: str, then: str = "") -> None:
    """Write the edited file. If that fails, raise OperatorError with the new lines, and what to do `then`."""
    if edited == before:
        return
    try:
        write_config(file, edited)
    except DiskError as error:
        # Kubernetes and Compose mount the file read-only.
        lines = "\n".join(line for line in edited.splitlines() if line not in before.splitlines())
        raise OperatorError(
            f"{error}. Everything else is done. Write these lines into the source of the file, such as the ConfigMap, "
            f"and restart this replica:\n{lines}{then}"
        ) from None


def _with_line(section: str, key: str, line: str) -> str:
    """Replace the line of a key, or its commented example, or insert the line at the top."""
    for before in ("[ \\t]*", "#[ \\t]*"):
        edited, count = re.subn(rf"(?m)^{before}{key}[ \t]*=.*$", lambda _: line, section, count=1)
        if count:
            return edited
    return f"{line}\n{section}"
