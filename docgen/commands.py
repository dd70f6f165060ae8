"""Generate the command reference from the CLI's own help texts.

The page is an index: it has each command's summary and parameters, and leaves the rest of the text to `--help`.
"""

import inspect
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import typer.main

from cmkms.cli import app
from docgen import DOCS

INTRO = """# Command reference

This page lists every command and its options. **Read a command's `--help` before you first run it**, because that also
gives its preconditions and effects. [REFERENCE](REFERENCE.md) covers the settings and exit codes."""
NOTICE = "<!-- Generated from the command line's help by `make docs`. -->"


class Parameter(NamedTuple):
    """An option or argument, as `--help` shows it."""

    usage: str
    description: str

    @property
    def name(self) -> str:
        return self.usage.split()[0].rstrip(",")


class Command(NamedTuple):
    """A command or a group of commands."""

    name: str
    summary: str
    parameters: list[Parameter]


def pages() -> dict[Path, str]:
    """Return the content of the page."""
    commands = list(_commands(typer.main.get_command(app), "cmkms"))
    common = _common_options(commands)
    sections = [text for command in commands for text in _section(command, common)]
    page = "\n\n".join([INTRO, "## Common options", _bullets(common), *sections, NOTICE]) + "\n"
    return {DOCS / "reference/COMMANDS.md": page}


def _commands(command: Any, name: str) -> Iterator[Command]:
    context = typer.Context(command)
    shown = [parameter for parameter in command.params if not getattr(parameter, "hidden", False)]
    records = filter(None, (parameter.get_help_record(context) for parameter in shown))
    summary = inspect.cleandoc(command.help or "").partition("\n\n")[0]
    yield Command(name, _one_line(summary), [Parameter(usage, _one_line(text)) for usage, text in records])
    for word in command.list_commands(context) if hasattr(command, "list_commands") else ():
        _, subcommand, _ = command.resolve_command(context, [word])
        if not subcommand.hidden:
            yield from _commands(subcommand, f"{name} {word}")


def _common_options(commands: Sequence[Command]) -> list[Parameter]:
    """Return the options that several commands share. If one has different meanings, only the most frequent counts."""
    uses = Counter(parameter for command in commands for parameter in command.parameters)
    common: dict[str, Parameter] = {}
    for parameter, count in uses.most_common():
        if count > 1 and parameter.name.startswith("-"):
            common.setdefault(parameter.name, parameter)
    return sorted(common.values(), key=lambda option: option.name.lstrip("-"))


def _section(command: Command, common: Sequence[Parameter]) -> Iterator[str]:
    yield f"## `{command.name}`"
    yield command.summary
    if own := [parameter for parameter in command.parameters if parameter not in common]:
        yield _bullets(own)
    if shared := [f"`{parameter.name}`" for parameter in command.parameters if parameter in common]:
        yield f"[Common options](#common-options): {', '.join(shared)}."


def _bullets(parameters: Sequence[Parameter]) -> str:
    return "\n".join(f"- `{parameter.usage}`: {parameter.description}" for parameter in parameters)


def _one_line(text: str) -> str:
    return re.sub(r"[\s\x08]+", " ", text).strip()
