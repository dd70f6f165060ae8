"""Backward compatibility for scripts written against earlier releases: renamed commands, flags and output."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from copy import copy
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace
from typer import BadParameter
from typer.core import TyperOption

from cmkms.config.settings import CHAIN_TABLE, RPC

if TYPE_CHECKING:  # Importing the configuration code would slow down `--help`.
    from cmkms.config.value_sources import EffectiveValue

RENAMED_COMMANDS: Final = {
    "cluster begin": "cluster activate",
    "cluster birth": "cluster retry-activation",
    "cluster lower": "cluster reset-watermark",
    "cluster replace": "cluster renew-guard",
}
RENAMED_FLAGS: Final = {"--allow-unsafe": "--allow-unsafe-disk", "--alone": "--standalone", "--node": "--replica"}

_FORMERLY_YES_CHAIN: Final = frozenset({"birth", "lower", "allow-height", "replace"})
"""Commands whose `--yes` took the chain ID as a value in earlier releases."""
_CHAIN_KEY: Final = re.compile(rf"{CHAIN_TABLE} (.+) (\w+)")


def add_aliases(command: Any, name: str) -> None:
    """Keep the old names of a command's subcommands and flags working, but hidden from `--help`."""
    _add_command_aliases(command, name)
    _add_flag_aliases(command)
    # Some commands used to take their chain as --chain-id. Accepting it everywhere keeps them all alike.
    if chain := next((item.name for item in command.params if item.metavar == "[CHAIN]"), None):
        command.params.append(TyperOption(param_decls=["--chain-id", "chain_flag"], hidden=True, help="Chain ID."))
        command.callback = partial(_run_with_chain, command.callback, chain)


def _add_command_aliases(command: Any, name: str) -> None:
    for old, new in RENAMED_COMMANDS.items():
        if old.startswith(f"{name} "):
            alias = copy(command.commands[new.split()[-1]])
            alias.name = old.split()[-1]
            alias.hidden = True
            command.add_command(alias)


def _add_flag_aliases(command: Any) -> None:
    options = {flag: option for option in command.params for flag in option.opts}
    for old, new in RENAMED_FLAGS.items():
        # The relay has both --node and --replica, with different meanings.
        if new in options and old not in options:
            # The alias stores into the same parameter, so only the original needs to pass the value on.
            alias = copy(options[new])
            alias.opts = [old]
            # A switch also has a negative form, `--no-NAME`.
            alias.secondary_opts = [f"--no-{old.removeprefix('--')}"] if alias.secondary_opts else []
            alias.hidden = True
            alias.required = False
            alias.expose_value = False
            command.params.append(alias)


def _run_with_chain(run: Callable[..., object], argument: str, /, chain_flag: str | None, **values: object) -> object:
    """Run a command, passing any `--chain-id` value as its parameter named `argument`."""
    if chain_flag is not None:
        if values[argument] not in {None, chain_flag}:
            raise BadParameter("the command already names a different chain", param_hint="--chain-id")
        values[argument] = chain_flag
    return run(**values)


def upgrade_arguments(command: str, words: list[str]) -> list[str]:
    """Drop the chain ID that earlier releases required after `--yes`, if it also appears as an argument."""
    if command not in _FORMERLY_YES_CHAIN:
        return words
    words = [re.sub("^--yes=", "--confirm=", word) for word in words]
    if "--yes" not in words[:-1]:
        return words  # No word follows it.
    after_yes = words.index("--yes") + 1
    if words.count(words[after_yes]) > 1:
        del words[after_yes]
    return words


def _former_value(setting: str, value: EffectiveValue) -> EffectiveValue:
    """Return a value as earlier releases printed it, which for a single `rpc` URL was without brackets."""
    is_single_rpc = setting == RPC.key and ", " not in value.value
    return replace(value, value=value.value.strip("[]")) if is_single_rpc else value


def with_former_keys(values: tuple[EffectiveValue, ...]) -> Iterator[EffectiveValue]:
    """Yield every value, plus its legacy form: numbered chain tables, and a single `rpc` URL as a plain string."""
    chain_numbers: dict[str, int] = {}
    for value in values:
        if match := _CHAIN_KEY.fullmatch(value.key):
            chain_id, setting = match.groups()
            number = chain_numbers.setdefault(chain_id, len(chain_numbers) + 1)
            yield replace(_former_value(setting, value), key=f"{CHAIN_TABLE} {number} {setting}")
            yield value
        else:
            yield _former_value(value.key, value)
