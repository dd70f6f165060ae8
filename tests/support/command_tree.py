"""Inspect the tree of cmkms commands, and check whether a command line would be accepted."""

import re

import typer
import typer.main
from typer.core import TyperCommand, TyperGroup

from cmkms.cli import app

_ROOT = typer.main.get_command(app)


def find_command(words):
    """Return the command that `words` name and the remaining words, or raise `ValueError` for an unknown one."""
    command = _ROOT
    words = list(words)
    while isinstance(command, TyperGroup) and words and re.match(r"[a-z]", words[0]):
        if words[0] not in command.commands:
            raise ValueError(f"cmkms has no command {words[0]!r} here; it has: {[*command.commands]}")
        # The root group loads its commands lazily.
        _, command, words = command.resolve_command(typer.Context(command), words)
    assert isinstance(command, TyperCommand | TyperGroup)
    return command, words


def tree(command=_ROOT, name="", *, listed=True):
    """Yield each command's name, the command itself and whether `--help` lists it."""
    for below in getattr(command, "commands", ()):
        _, found, _ = command.resolve_command(typer.Context(command), [below])
        yield from tree(found, f"{name} {below}".strip(), listed=listed and not found.hidden)
    if not isinstance(command, TyperGroup):
        yield name, command, listed


def complaint(words):
    """Return the reason cmkms would reject these arguments, or an empty string if it would accept them."""
    try:
        command, rest = find_command(words)
    except ValueError as error:
        return str(error)
    if isinstance(command, TyperGroup) and not rest:
        return f"{command.name} is a group, it needs a command"
    parser = command.make_parser(typer.Context(command, info_name=command.name))
    try:
        values, surplus, _ = parser.parse_args(list(rest))
    except Exception as error:  # noqa: BLE001 - Typer vendors Click, whose exceptions have no public name
        return str(error)
    if surplus:
        return f"too many arguments: {surplus}"
    given = {name for name, value in values.items() if isinstance(value, str | bool | list | tuple | int)}
    missing = [parameter.name for parameter in command.params if parameter.required and parameter.name not in given]
    return f"missing: {missing}" if missing and "help" not in given else ""
