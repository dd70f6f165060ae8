"""Prints what commands report, and asks the operator."""

from __future__ import annotations

import json
import re
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

import typer
from msgspec.structs import asdict

from cmkms.core.errors import OperatorError

if TYPE_CHECKING:  # `--help` waits for none of these.
    from cmkms.cli.options import OutputFormat
    from cmkms.core.votes.names import KeyId
    from cmkms.replica.doctor import Finding

_FINDING_LABELS: Final = {"good": ("ok", "green"), "doubt": ("warning", "yellow"), "bad": ("WRONG", "red")}

_COMMAND: Final = re.compile(
    r"`cmkms ([a-z][^`]*)`(?!(?: prints(?: it)?)? (?:there|(?:at|on) (?!(?:one|every|each) replica|this )))"
)
"""Commands in messages, except those for another machine."""
_WITHOUT_HOME: Final = re.compile(
    r"(?:init|import|explain|relay|version|kms-server|kms-client|cluster init|shares recovery-key|shares combine)\b"
)
"""Commands without --home, or with the home of something else."""

EXIT_FAILED: Final = 1
EXIT_OPERATOR: Final = 2
"""The operator must act. systemd does not restart a service that ends with it (RestartPreventExitStatus)."""


class CommandPrefix:
    """The user and home of this command. Commands in messages are printed with the same."""

    before = ""
    after = ""


def printable(text: object) -> str:
    """Prepare a text for a terminal: complete the commands in it, and escape control characters.

    Names from files and nodes can contain anything.
    """
    completed = _COMMAND.sub(_with_prefix, str(text))
    return "".join(char if char.isprintable() or char == "\n" else ascii(char)[1:-1] for char in completed)


def _with_prefix(found: re.Match[str]) -> str:
    """Add home and user to a command that a message names."""
    if _WITHOUT_HOME.match(found[1]) or "--home" in found[1] or "--help" in found[1]:
        return found[0]
    return f"`{CommandPrefix.before}cmkms {found[1]}{CommandPrefix.after}`"


def print_json(value: object) -> None:
    typer.echo(json.dumps(value, indent=2, ensure_ascii=False))


def print_findings(findings: Iterable[Finding], output: OutputFormat) -> None:
    """Print each finding of a doctor at once. Exits with 1 if something is wrong."""
    found: list[Finding] = []
    for finding in findings:
        found.append(finding)
        if output == "text":
            word, colour = _FINDING_LABELS[finding.kind]
            typer.echo(f"{typer.style(f'{word:8}', fg=colour)}{printable(finding.about)}: {printable(finding.text)}")
    if output == "json":
        print_json([asdict(finding) for finding in found])
    if any(finding.kind == "bad" for finding in found):
        raise typer.Exit(EXIT_FAILED)


def print_steps(steps: Iterable[str]) -> None:
    """Print the next steps. After the first line of a step come its commands."""
    typer.echo("\nNext:")
    for number, step in enumerate(steps, 1):
        typer.echo(f"  {number}. " + step.replace("\n", "\n     "))


def confirm(question: str, *, yes: bool) -> None:
    with _explain_no_answer("--yes"):
        if yes or typer.confirm(question, err=True):
            return
    typer.echo("nothing was changed")
    raise typer.Exit(EXIT_FAILED)


def confirm_by_chain_id(key_id: KeyId, confirmed: str | None, what: str, *, yes: bool = False) -> None:
    """Return only if the operator gave --yes or the chain id, or types the chain id now.

    `what` follows "Type the chain id to". Raises OperatorError for another text.
    """
    from cmkms.core.votes.names import chain_of, signs_for  # noqa: PLC0415 - `--help` does not wait for it

    typed = key_id if yes and confirmed is None else confirmed
    if typed is None:
        with _explain_no_answer("--confirm CHAIN"):
            typed = typer.prompt(f"Type the chain id to {what}", err=True)
    if not signs_for(key_id, typed):
        raise OperatorError(
            f"what was typed, {typed!r}, is not the chain id, {chain_of(key_id)!r}; nothing was changed"
        )


@contextmanager
def _explain_no_answer(flag: str) -> Generator[None]:
    """After Ctrl-C at a question, or in a script without a terminal, report that nothing was changed."""
    try:
        yield
    except typer.Abort:
        typer.echo(f"\nnothing was changed; a script has to give {flag}", err=True)
        raise typer.Exit(EXIT_FAILED) from None
