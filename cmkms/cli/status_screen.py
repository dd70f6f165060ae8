"""Lay out `cmkms status`, so that the status of one chain fits a standard terminal."""

import re
import shutil
import sys
import textwrap
import time
from collections.abc import Iterator
from typing import Final, NamedTuple

import typer

from cmkms.cli.tables import aligned
from cmkms.cli.terminal import printable
from cmkms.config.shortening import excerpt
from cmkms.diagnosis.summary import summary
from cmkms.diagnosis.views.tables import ChainRow, Priority, chain_details, chain_rows, replica_rows, without_node_ids
from cmkms.monitoring.status import NodeStatus
from cmkms.monitoring.summaries import merge_subjects
from cmkms.monitoring.times import duration, to_minute, to_second, unix
from cmkms.monitoring.verdict import Severity

COLORS: Final = {"good": "green", "doubt": "yellow", "soft": "yellow", "bad": "red"}
_UNBREAKABLE: Final = re.compile(r"`[^`]*`|\d (?:ms|s|min|h|d)\b")
_COLUMNS: Final = 100
_ROWS: Final = 24
_MAX_PROBLEM_CHARS: Final = 700
"""Upper bound on one problem, which leaves room for the advice."""
_CHAIN_WIDTH: Final = 23
_MIN_CHAINS: Final = 3
"""Number of chains to show even when the terminal is too short."""


class _Line(NamedTuple):
    """A paragraph of output, which wraps to the right of its `label`."""

    text: str = ""
    tone: str = ""
    priority: Priority = Priority.ESSENTIAL
    label: str = ""


def print_status(status: NodeStatus) -> None:
    """Print the status, leaving out the least important lines if it would scroll the headline out of view."""
    columns, height = shutil.get_terminal_size() if sys.stdout.isatty() else (_COLUMNS, sys.maxsize)
    columns = min(columns, _COLUMNS)
    has_several_chains = len(status.chains) > 1
    lines = [*_verdict_lines(status), _Line(), *_replica_lines(status, columns), _Line(), *_chain_lines(status)]
    version = f"{status.id}, cmkms {status.version}, up {duration(status.uptime_seconds)}"
    lines.append(_Line(version, priority=Priority.DETAIL, label="this replica "))
    if has_several_chains:
        rows = _fit(lines, columns, height - 1, "`cmkms chain list`")  # The last row is for the shell's prompt.
    else:
        rows = _fit(lines, columns, _ROWS, "`cmkms doctor`")
    typer.echo("\n".join(rows))


def _fit(lines: list[_Line], columns: int, max_rows: int, command_for_more: str) -> list[str]:
    """Wrap the lines, and drop the least important ones from the bottom up until the rest fit."""
    kept = {index: _wrapped(line, columns) for index, line in enumerate(lines)}
    notice: list[str] = []
    least_important_first = sorted(kept, key=lambda index: (lines[index].priority, -index))
    for index in least_important_first:
        fits = sum(map(len, kept.values())) + len(notice) <= max_rows
        if fits or lines[index].priority is Priority.ESSENTIAL:
            break
        del kept[index]
        if lines[index].priority > Priority.DETAIL:
            notice = _wrapped(_Line(f"Some lines do not fit; {command_for_more} shows more."), columns)
    return [*rows for rows in kept.values()] + notice


def _wrapped(line: _Line, columns: int) -> list[str]:
    """Wrap a line, but never inside a command, which the operator may want to copy, or inside a duration."""
    text = without_node_ids(printable(line.text))
    # A NUL stands in for each space at which the line must not break.
    text = _UNBREAKABLE.sub(lambda match: match[0].replace(" ", "\0"), text)
    wrapper = textwrap.TextWrapper(columns, line.label, " " * (len(line.label) or 2), break_on_hyphens=False)
    has_command = any("`" in word and "\0" in word for word in text.split())
    wrapper.break_long_words = not has_command
    return [typer.style(row.replace("\0", " "), fg=COLORS.get(line.tone)) for row in wrapper.wrap(text)] or [""]


def _verdict_lines(status: NodeStatus) -> Iterator[_Line]:
    verdict = summary(status)
    yield _Line(verdict.headline(verdict.outcome.words.upper()), verdict.tone)
    for index, reason in enumerate(verdict.reasons):
        priority = Priority.ESSENTIAL if index == 0 else Priority.HIGH
        yield _Line(excerpt(reason, _MAX_PROBLEM_CHARS), verdict.tone, priority, "- ")
    if verdict.advice:
        scope = f" for {verdict.advice_for}" if verdict.advice_for else ""
        yield _Line(f"What to do{scope}: {verdict.advice}")
    for other in verdict.others:
        yield _Line(f"Also: {excerpt(other, _MAX_PROBLEM_CHARS)}", "doubt", Priority.NORMAL)
    if verdict.evidence:
        yield _Line(verdict.evidence)
    if (since := unix(verdict.since)) is not None:
        yield _Line(f"since {to_second(verdict.since)} UTC, {duration(max(0.0, time.time() - since))}")
    if status.maintenance:
        yield _Line(f"maintenance until {to_minute(status.maintenance)} UTC", "doubt")


def _replica_lines(status: NodeStatus, columns: int) -> Iterator[_Line]:
    leader = f"leader (term {status.lease.epoch})" if status.lease else "leader"
    rows = replica_rows(status)
    names = ("replica", "role", "node", "guard", "round trip")
    cells = [(row.id, leader if row.is_leader else "", row.node, row.guard, row.round_trip) for row in rows]
    full_header = next(aligned(names, cells))
    is_too_wide = len(full_header) > columns
    if is_too_wide or not any(row.round_trip for row in rows):  # Blank out the last column.
        names = (*names[:-1], "")
        cells = [(*row[:-1], "") for row in cells]
    header, *texts = aligned(names, cells)
    yield _Line(header, priority=Priority.HIGH)
    for text, row in zip(texts, rows, strict=True):
        yield _Line(text, row.tone, Priority.HIGH)
    for note in merge_subjects((note, row.id) for row in rows for note in row.notes):
        yield _Line(note, priority=Priority.LOW, label="  ")


def _chain_lines(status: NodeStatus) -> Iterator[_Line]:
    if len(status.chains) == 1:
        for detail in chain_details(status.chains[0], time.time()):
            yield _Line(detail.text, detail.tone, detail.priority, f"{detail.label:13}")
        return
    rows = [*chain_rows(status, time.time())]
    header, *texts = aligned(("chain", "state", "last signed", "nodes", "missed"), map(_chain_cells, rows))
    yield _Line(header)
    for index, (text, row) in enumerate(zip(texts, rows, strict=True)):
        tone = "" if row.tone == Severity.GOOD else row.tone
        priority = Priority.ESSENTIAL if index < _MIN_CHAINS else Priority.LOW
        yield _Line(text, tone, priority)
    yield _Line()
    yield _Line("Run `cmkms status CHAIN` for one chain's details and advice.")


def _chain_cells(row: ChainRow) -> tuple[str, ...]:
    last_signed = f"{row.height}, {row.ago}" if row.ago else row.height
    return excerpt(row.id, _CHAIN_WIDTH), row.state, last_signed, row.nodes, row.missed
