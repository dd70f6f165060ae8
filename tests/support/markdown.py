"""Extract the checkable parts of the documentation: commands, inline code, TOML, links and anchors.

It parses only the subset of Markdown that the documents use, and never runs anything.
"""

import re
import shlex
import textwrap
from dataclasses import dataclass
from functools import cache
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
    """A fenced code block, with its language and text."""

    language: str
    text: str


@cache
def repository():
    """Return the root of the repository."""
    return Path(__file__).resolve().parents[2]


def documents():
    """Return all user-facing documents: those in the root, docs/ and configs/, and top-level directories' READMEs."""
    root = repository()
    patterns = ("*.md", "docs/**/*.md", "[!.]*/README.md", "configs/*/*.md")
    return sorted({path for pattern in patterns for path in root.glob(pattern)})


def section(text, heading):
    """Return the text under a second-level heading, which must exist."""
    return text.split(f"\n## {heading}\n")[1].partition("\n## ")[0]


def fences(text):
    """Return a document's fenced code blocks, in order."""
    return [Fence(match[3], match[4]) for match in FENCE.finditer(text)]


def commented_commands(text):
    """Return the blocks of commands in a file's comments, which are indented by at least three spaces."""
    blocks = re.findall(r"(?m)^# {3,}[a-z(].*\n(?:# {3,}[^\s\d].*\n)*", text)
    return [textwrap.dedent(re.sub("(?m)^#", "", block)) for block in blocks]


def command_lines(fence):
    """Return the simple commands in a block as lists of words.

    In a `console` block, commands follow a `$ ` or `# ` prompt and everything else is output. In an `sh` block, each
    line is a command.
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
    """Return the inline code spans outside fenced blocks."""
    return re.findall(r"(?<!`)`([^`\n]+)`(?!`)", FENCE.sub("", text))


def links(text):
    """Return the targets of all links and images outside fenced blocks and inline code."""
    return LINK.findall(re.sub(r"`[^`\n]+`", "", FENCE.sub("", text)))


@cache
def anchors(text):
    """Return a document's anchors: GitHub's slugs for its headings, plus explicit HTML anchors."""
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
    """Split a line at shell operators, dropping redirections, comments and prefixes such as `sudo`."""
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
