"""Generate the troubleshooting pages from `cmkms/problems/manual.toml`.

The pages are an index from messages to codes, and leave most causes and remedies to `cmkms explain`.
"""

import posixpath
import re
from pathlib import Path

from cmkms.problems.actions import Platform
from cmkms.problems.manual import Entry, Section, sections
from docgen import DOCS

NOTICE = "<!-- Generated from cmkms/problems/manual.toml by `make docs`. -->"


def pages() -> dict[Path, str]:
    """Return the content of each page."""
    parts: dict[Path, list[str]] = {}
    for section in sections(Platform.HOST):
        parts.setdefault(DOCS / section.page, []).append(_rebase(_section(section), section.page))
    return {path: "\n\n".join([*texts, NOTICE]) + "\n" for path, texts in parts.items()}


def _rebase(text: str, page: str) -> str:
    """Make the links, which the catalog writes relative to docs/, relative to `page`."""
    return re.sub(r"(?<=\]\()[^)#]+", lambda link: posixpath.relpath(link[0], posixpath.dirname(page)), text)


def _section(section: Section) -> str:
    if section.has_remedies:
        rows = ["| Symptom | Cause | Remedy |", "|---|---|---|", *map(_full_row, section.entries)]
    else:
        rows = ["| Symptom | Code |", "|---|---|", *map(_index_row, section.entries)]
    table = "\n".join(rows) if section.entries else ""
    return "\n\n".join(filter(None, (section.heading, section.intro, table)))


def _full_row(entry: Entry) -> str:
    return f"| {_symptoms(entry)} | {entry.explanation} | {entry.remedy}{_incident(entry)} |"


def _index_row(entry: Entry) -> str:
    warning = "".join(f" {text}" for text in re.findall(r"^\*\*.+?\*\*", entry.explanation))
    return f"| {_symptoms(entry)} | `{entry.code}`{warning}{_incident(entry)} |"


def _symptoms(entry: Entry) -> str:
    """Return the symptoms with an anchor for each of the entry's names, to which alerts link."""
    return "".join(f'<a id="{name}"></a>' for name in entry.names) + entry.symptoms


def _incident(entry: Entry) -> str:
    return f" ([runbook](INCIDENTS.md#{entry.incident}))" if entry.incident else ""
