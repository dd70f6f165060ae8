"""Reads out of the documents what can be checked: commands, inline commands, TOML, links and anchors.

Owns the little Markdown that the documents use. It never runs anything.
"""

from __future__ import annotations

import re
import shlex
from dataclasses import dataclass
from pathlib import Path

FENCE = re.compile(r"^( *)(```+|~~~+)[ \t]*(\w*)[^\n]*\n(.*?)^\1\2[ \t]*$", re.MULTILINE | re.DOTALL)
LINK = re.compile(r"\[(?:[^\][]|\[[^\]]*\])*\]\(<?([^)\s>]+)>?(?:\s+\"[^\"]*\")?\)")
HEADING = re.compile(r"^#{1,6}\s+(.*?)\s*#*$", re.MULTILINE)
HTML_ANCHOR = re.compile(r"<a\s+(?:id|name)=\"([^\"]+)\"")
SHELLS = frozenset({"sh", "bash", "shell"})
BETWEEN_COMMANDS = frozenset({"&&", "||", "|", ";", "&", "(", ")"})
REDIRECTIONS = frozenset({">", ">>", "<", ">&", "&>"})


@dataclass(frozen=True, slots=True)
class Fence:
    """A fenced block: the language it names and its text."""

    language: str
    text: str


def repository():
    """Return the root of the repository."""
    return Path(__file__).resolve().parents[2]


def documents():
    """Return every document a reader is sent to: those at the root, in docs/, and the READMEs of folders."""
    root = repository()
    patterns = ("*.md", "docs/**/*.md", "[!.]*/README.md", "configs/*/*.md")
    return sorted({path for pattern in patterns for path in root.glob(pattern)})


def fences(text):
    """Return the fenced blocks of a document, in order."""
    return [Fence(match[3], match[4]) for match in FENCE.finditer(text)]


def command_lines(fence):
    """Return the simple commands in a block as lists of words.

    In `console` blocks a command follows a `$ ` or `# ` prompt, all else is output; in `sh` blocks each line is one.
    """
    joined = re.sub(r"\\\n[ \t]*(?:> )?", " ", fence.text)
    lines = [line.strip() for line in joined.splitlines()]
    if fence.language == "console":
        lines = [line[2:] for line in lines if line.startswith(("$ ", "# "))]
    elif fence.language in SHELLS:
        lines = [line for line in _without_here_documents(lines) if not line.startswith("#")]
    else:
        return []
    return [command for line in lines for command in _simple_commands(line)]


def inline_code(text):
    """Return what stands between single backticks outside of blocks."""
    return re.findall(r"(?<!`)`([^`\n]+)`(?!`)", FENCE.sub("", text))


def links(text):
    """Return the targets of all links and pictures outside of blocks and inline code."""
    return LINK.findall(re.sub(r"`[^`\n]+`", "", FENCE.sub("", text)))


def anchors(text):
    """Return the anchors a document has: its headings as GitHub names them, and explicit ones."""
    outside = FENCE.sub("", text)
    found = set(HTML_ANCHOR.findall(outside))
    for heading in HEADING.findall(outside):
        plain = re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", heading)
        base = re.sub(r"[^\w\- ]", "", plain.lower()).replace(" ", "-")
        number = 0
        while (slug := f"{base}-{number}" if number else base) in found:
            number += 1
        found.add(slug)
    return found


def _without_here_documents(lines):
    kept = []
    ends_at = ""
    for line in lines:
        if ends_at:
            ends_at = "" if line == ends_at else ends_at
            continue
        kept.append(line)
        opened = re.search(r"<<-?\s*['\"]?(\w+)", line)
        ends_at = opened[1] if opened else ""
    return kept


def _simple_commands(line):
    """Split a line at pipes and the like; drop redirections, comments, and what stands before a command."""
    lexer = shlex.shlex(re.sub(r"(^|\s)#\s.*$", "", line), posix=True, punctuation_chars=True)
    lexer.commenters = ""
    lexer.whitespace_split = True
    commands = [[]]
    skip_next = False
    for word in lexer:
        if skip_next:
            skip_next = False
        elif word in BETWEEN_COMMANDS:
            commands.append([])
        elif word in REDIRECTIONS or word.startswith("<<"):
            skip_next = True
        else:
            commands[-1].append(word)
    return [bare for command in commands if (bare := _without_prefix(command))]


def _without_prefix(words):
    while words and (re.fullmatch(r"\w+=.*", words[0]) or words[0] in {"sudo", "exec", "env", "time"}):
        words = words[3:] if words[:2] == ["sudo", "-u"] else words[1:]
    return words
