"""Generate the troubleshooting pages from `cmkms/problems/manual.toml`. Run it with `make docs`."""

import posixpath
import re
from pathlib import Path

from cmkms.problems.actions import Platform
from cmkms.problems.manual import Entry, Section, sections

NOTICE = "<!-- Generated from cmkms/problems/manual.toml by `make docs`. -->"


def pages() -> dict[Path, str]:
    """Return the content of each page."""
    parts: dict[Path, list[str]] = {}
    for section in sections(Platform.HOST):
        parts.setdefault(Path(__file__).parent / section.page, []).append(_rebase(_section(section), section.page))
    return {path: "\n\n".join([*texts, NOTICE]) + "\n" for path, texts in parts.items()}


def _rebase(text: str, page: str) -> str:
    """Make the links, which the catalog writes relative to docs/, relative to `page`."""
    return re.sub(r"(?<=\]\()[^)#]+", lambda link: posixpath.relpath(link[0], posixpath.dirname(page)), text)


def _section(section: Section) -> str:
    rows = ["| Symptom | Code | Cause | Remedy |", "|---|---|---|---|", *map(_row, section.entries)]
    table = "\n".join(rows) if section.entries else ""
    return "\n\n".join(filter(None, (section.heading, section.intro, table)))


def _row(entry: Entry) -> str:
    anchors = "".join(f'<a id="{name}"></a>' for name in entry.names)
    incident = f" See [INCIDENTS](INCIDENTS.md#{entry.incident})." if entry.incident else ""
    return f"| {anchors}{entry.symptoms} | {entry.code} | {entry.explanation} | {entry.remedy}{incident} |"


if __name__ == "__main__":
    for path, text in pages().items():
        path.write_text(text, encoding="utf-8")
