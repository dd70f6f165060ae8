"""Check shell quoting in the commands that cmkms prints.

Operators paste these commands, and a chain ID or path may contain spaces or shell metacharacters.
"""

import ast
import re

from tests.support.sources import sources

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


def test_chain_ids_and_paths_are_quoted_in_every_printed_command():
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
