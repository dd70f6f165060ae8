"""Generate the command reference from the CLI's own help texts. Run it with `make docs`."""

import inspect
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import typer.main

from cmkms.cli import app

PAGE = Path(__file__).parent / "reference/COMMANDS.md"
INTRO = """# Command reference

This page lists every command and its options. [REFERENCE](REFERENCE.md) covers the settings and exit codes."""
NOTICE = "<!-- Generated from the command line's help by `make docs`. -->"


def page() -> str:
    """Return the content of the page."""
    return "\n\n".join([INTRO, *_sections(typer.main.get_command(app), "cmkms"), NOTICE]) + "\n"


def _sections(command: Any, name: str) -> Iterator[str]:
    yield f"## `{name}`"
    yield from map(_one_line, filter(None, inspect.cleandoc(command.help or "").split("\n\n")))
    context = typer.Context(command)
    shown = [parameter for parameter in command.params if not getattr(parameter, "hidden", False)]
    if rows := [record for parameter in shown if (record := parameter.get_help_record(context))]:
        cells = ((usage.replace("|", "\\|"), _one_line(text).replace("|", "\\|")) for usage, text in rows)
        yield "\n".join(["| Parameter | Description |", "|---|---|", *(f"| `{a}` | {b} |" for a, b in cells)])
    for word in command.list_commands(context) if hasattr(command, "list_commands") else ():
        _, subcommand, _ = command.resolve_command(context, [word])
        if not subcommand.hidden:
            yield from _sections(subcommand, f"{name} {word}")


def _one_line(text: str) -> str:
    return re.sub(r"[\s\x08]+", " ", text).strip()


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")
