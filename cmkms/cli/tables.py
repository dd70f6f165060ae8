"""Table formatting, and summaries that keep the output short when there are many chains."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from cmkms.cli.terminal import printable
from cmkms.core.votes.names import KeyId
from cmkms.diagnosis.doctor import Finding
from cmkms.monitoring.summaries import CHAIN_PLACEHOLDER, group_by_message, summarize_problems

_PER_CHAIN_SUBJECTS: Final = frozenset({"rpc", "validator"})
"""Subjects of doctor findings that concern a single chain, which is named in their text."""


def short_address(address: str) -> str:
    """Abbreviate a validator address to 12 digits, which is enough to recognize it."""
    return f"{address[:12]}\u2026" if address else ""


def aligned(names: tuple[str, ...], rows: Iterable[tuple[str, ...]]) -> Iterator[str]:
    """Yield the lines of a table, header first, escaping any control characters in the cells."""
    cells = [[printable(cell).replace("\n", "\\n") for cell in row] for row in (names, *rows)]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    for row in cells:
        yield "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()


def most_common_problem(problems: Mapping[KeyId, str]) -> str:
    """Return the problem that the most chains have, or an empty string if there are no problems.

    The affected chains are not listed, because that list changes constantly.
    """
    chains_by_message = group_by_message(problems.items())
    text = max(chains_by_message, key=lambda message: len(chains_by_message[message]), default="")
    chains = chains_by_message.get(text, [])
    # Grouping has masked the chain ID in the text, so we restore it if only one chain has this problem.
    return text.replace(CHAIN_PLACEHOLDER, chains[0]) if len(chains) == 1 else text


def worst_first(findings: Iterable[Finding], chains: Sequence[str]) -> Iterator[Finding]:
    """Sort doctor findings by severity, merging those that several chains have in common."""
    all_findings = [*findings]
    reported: set[tuple[str, str]] = set()  # A repeated finding appears only once, at its highest severity.
    for kind in ("bad", "doubt", "good"):
        pairs = [_subject_and_text(finding, chains) for finding in all_findings if finding.kind == kind]
        new_pairs = [pair for pair in dict.fromkeys(pairs) if pair not in reported]
        reported.update(new_pairs)
        for line in summarize_problems(new_pairs):
            subjects, text = line.split(": ", 1)
            yield Finding(kind, subjects, text)


def _subject_and_text(finding: Finding, chains: Sequence[str]) -> tuple[str, str]:
    """Return a finding's subject and text. The subject is the chain that the text names, if there is one."""
    first, _, rest = finding.text.partition(": ")
    if first in chains:
        return first, rest
    if finding.about in _PER_CHAIN_SUBJECTS:
        words = re.split(r"[ ,]", finding.text)
        for chain in chains:
            if chain in words:
                return chain, finding.text
    return finding.about, finding.text
