"""The tree of cmkms commands, and whether it would accept a command line."""

import re
from functools import cache

import typer
import typer.main
from typer.core import TyperCommand, TyperGroup

from cmkms.cli import app


def find_command(words):
    """Walk the words down the tree of commands; raises ValueError with the word that is no command."""
    return _find_command(*words)


@cache
def _find_command(*words):
    """Cached, because the documents repeat themselves, and typer builds a command anew for every lookup."""
    command, words = typer.main.get_command(app), list(words)
    while isinstance(command, TyperGroup) and words and re.match(r"[a-z]", words[0]):
        if words[0] not in command.commands:
            raise ValueError(f"cmkms has no command {words[0]!r} here; it has: {[*command.commands]}")
        # The root loads its commands when they are asked for.
        _, command, words = command.resolve_command(typer.Context(command), words)
    assert isinstance(command, TyperCommand | TyperGroup)
    return command, words


def tree(command=None, name="", *, listed=True):
    """Yield each command with its name, and whether `--help` leads to it."""
    command = command or typer.main.get_command(app)
    for below in getattr(command, "commands", ()):
        _, found, _ = command.resolve_command(typer.Context(command), [below])
        yield from tree(found, f"{name} {below}".strip(), listed=listed and not found.hidden)
    if not isinstance(command, TyperGroup):
        yield name, command, listed


def complaint(words):
    """Say why cmkms would refuse this command line (`words` without the program's name); empty if it would not."""
    try:
        command, rest = find_command(words)
    except ValueError as error:
        return str(error)
    if isinstance(command, TyperGroup) and not rest:
        return f"{command.name} is a group, it needs a command"
    parser = command.make_parser(typer.Context(command, info_name=command.name))
    try:
        values, surplus, _ = parser.parse_args(list(rest))
    except Exception as error:  # noqa: BLE001 - typer brings its own click, whose errors have no public name
        return str(error)
    if surplus:
        return f"too many arguments: {surplus}"
    given = {name for name, value in values.items() if isinstance(value, str | bool | list | tuple | int)}
    missing = [parameter.name for parameter in command.params if parameter.required and parameter.name not in given]
    return f"missing: {missing}" if missing and "help" not in given else ""
