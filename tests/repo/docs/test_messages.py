"""Check the messages and help texts in the source. The checks share a file, so that only one worker parses it."""

import ast
import re
from pathlib import Path

from cmkms.cluster.peers.journal import LinkState
from cmkms.monitoring.verdict import Outcome
from cmkms.problems.actions import Action
from cmkms.problems.manual import entries, outline, pattern, problem_types
from tests.repo.docs.pages import ALERTS, ROOT, host_commands, unknown_flags
from tests.support.markdown import inline_code
from tests.support.sources import ANY, messages, sources, text_of, texts

QUOTES = {quote for entry in entries() for quote in entry.quotes}
ACTIONS = Path("cmkms/problems/actions.py")
SPELLED_OUT = {
    "sudo chown -R cmkms:cmkms … && …",  # This sets up a home that was copied to another host.
    "sudo ./install.sh --join …",  # This is for a new host too.
}

_PLACEHOLDER = "\0"
_OPEN_COMMAND = re.compile(
    r"(?:`(?:sudo [^`]*)?|^|: |\n)cmkms (?!is |of |uses |cannot )[a-z\0][^`\n;]*$|(?:--confirm|[ `]--chain-id) $"
)
_QUOTING = re.compile(r"\b(?:quote|shlex\.join)\(")
_USER_TEXT = re.compile(r"^(?!quoted_|TRIAL).*(?:chain|key_id|path|source|home|stem|exported|other$)")
"""Matches the names of values that a shell could split or expand. Replica IDs, addresses and numbers are safe."""


def unquoted(message):
    """Yield the expressions that an f-string interpolates into a command without quoting."""
    before = ""
    for part in message.values:
        if isinstance(part, ast.Constant):
            before += part.value
            continue
        code = ast.unparse(part.value)
        if _OPEN_COMMAND.search(before) and _USER_TEXT.search(code) and not _QUOTING.search(code):
            yield code
        before += _PLACEHOLDER


def warnings(nodes):
    """Yield the literal text of each event that is logged at warning level or above."""
    for node in nodes:
        match node:
            case ast.Call(func=ast.Attribute(attr="warning" | "error" | "critical"), args=[first, *_]):
                if (text := text_of(first)) and text.strip(ANY):
                    yield text


def test_chain_ids_and_paths_are_quoted_in_every_printed_command():
    """Operators paste these commands, and a chain ID or path may contain spaces or shell metacharacters."""
    found = [
        f"{path}:{node.lineno}: {code}"
        for path, nodes in sources()
        for node in nodes
        if isinstance(node, ast.JoinedStr)
        for code in unquoted(node)
    ]
    assert found == []


def test_checker_detects_unquoted_chain_id():
    message = ast.parse('f"run `cmkms chain allow-height {height} {chain_id}` for {chain_id}"', mode="eval").body
    assert [*unquoted(message)] == ["chain_id"]


def test_commands_and_flags_in_help_and_messages_exist():
    quoting = (text for text in texts() if "`cmkms " in text)
    assert [code for text in quoting for code in inline_code(text) if unknown_flags(code)] == []


def test_only_the_actions_spell_out_a_host_command():
    assert set(host_commands(messages(ACTIONS))) == SPELLED_OUT


def test_every_logged_warning_has_an_entry():
    missing = [
        f"{path}: {text}"
        for path, nodes in sources()
        for text in warnings(nodes)
        if text not in QUOTES and not any(re.search(pattern(quote), text) for quote in QUOTES)
    ]
    assert missing == [], "cmkms/problems/manual.toml has no entry for these"


def test_messages_use_no_internal_jargon():
    actions = [action.render() for action in Action]
    private = re.compile(r"(?i)\b(rosters?|ballots?|bound|unborn|(un)?armed|epochs?|hrs|generations?|fused?|blown)\b")
    assert [text for text in (*messages(ACTIONS), *actions) if private.search(text)] == []


def test_every_quoted_message_exists_in_the_code():
    """Rewording a message requires updating its entry."""
    alerts = [f"{ANY}{rule['alert']}" for rule in ALERTS if "alert" in rule]
    said = "\n".join(
        [
            *texts(),
            *(outline(kind.template()) for kind in problem_types()),
            *alerts,
            *(outcome.words for outcome in Outcome),
            *(f"peer {state}" for state in LinkState),
        ]
    ).lower()
    page = (ROOT / "docs/reference/TROUBLESHOOTING.md").read_text()
    of_others = "".join(part for part in page.split("\n## ") if part.startswith(("Node log messages", "The service")))
    ours = [quote for quote in QUOTES if f"`{quote}`" not in of_others]
    inexact = [quote for quote in ours if quote.lower() not in said]  # Compiling a pattern for each one is slow.
    stale = [quote for quote in inexact if not re.search(pattern(quote.lower()), said)]
    assert stale == []
