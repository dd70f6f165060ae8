"""Generate a runnable command line for every cmkms command by walking the command tree."""

import re
from dataclasses import dataclass
from pathlib import Path

from tests.support.command_tree import tree

SHOWS = ("Show", "Print", "Check", "Read", "Wait", "Explain")
"""The words that start the help text of a read-only command."""

GIVEN = {
    "file": "{here}/state.json",
    "height": "20000000",
    "homes": "{home}",
    "line": "node-9=127.0.0.1:{port}#" + "5f" * 32,
    "member": "node-1",
    "new": "matrix-2",
    "node": "node-8=127.0.0.1:{port}",
    "out": "{here}/out",
    "paths": "{home}",
    "to": "file:priv/moved.json",
    "url": "http://127.0.0.1:{port}",
}
"""Values for required parameters, by name. Other parameters get a value based on their type."""
BY_TYPE = {"int": "2", "float": "0", "Path": "{here}/file", "bool": ""}

SERVE = {"start", "relay"}
ALWAYS = {"--timeout": "0", "--http-addr": "127.0.0.1:{port}"}
"""Options that keep a command from waiting, or from using a port that belongs to another program."""


@dataclass(frozen=True)
class Command:
    """A command and its argument lists, which still contain placeholders such as {home}."""

    name: str
    shows: bool
    ways: tuple


def every_command():
    """Return all commands except the key server's, whose trial ports may belong to another program."""
    found = [
        Command(name, (command.help or "").startswith(SHOWS), tuple(_ways(command, name)))
        for name, command, _ in tree()
        if not name.startswith("kms-")
    ]
    return sorted(found, key=lambda option: not option.shows)


def _ways(command, name):
    flags = {flag for parameter in command.params for flag in parameter.opts}
    line = name.split()
    for parameter in command.params:
        if parameter.required or parameter.name == "home":
            value = (
                "{home}"
                if parameter.name == "home"
                else GIVEN.get(parameter.name, BY_TYPE.get(parameter.bare_type(), "{chain}"))
            )
            line += [value] if parameter.param_type_name == "argument" else [parameter.opts[0], value]
    for flag in flags & ALWAYS.keys():
        # Given `--http-addr`, `status` would query that address instead of this home's replica.
        if flag != "--http-addr" or name in SERVE:
            line += [flag, ALWAYS[flag]]
    yield line
    if "--confirm" in flags or "--yes" in flags:
        yield [*line, *(["--confirm", "{chain}"] if "--confirm" in flags else ["--yes"])]
    if "--output" in flags:
        yield [*line, "--output", "json"]


COMMAND = re.compile(r"`cmkms ([^`]+)`|^ +(?:\d+\. )?cmkms ([^(\n]+)", re.MULTILINE)
PLACEHOLDER = re.compile(r"\b[A-Z][A-Z_]+\b|\.\.\.")


def named_in(text):
    """Return the commands that a message suggests, except those with placeholders or for another user."""
    found = (match[1] or match[2] for match in COMMAND.finditer(text))
    return [line.strip() for line in found if not PLACEHOLDER.search(re.sub(r"/\S+", "", line))]


def secrets_in(folder):
    """Return the private keys and shards stored under `folder`, which must never appear in output."""
    found = set()
    for path in (path for path in Path(folder).rglob("*") if path.is_file()):
        text = path.read_bytes().decode(errors="replace")
        found |= set(re.findall(r'"(?:priv_key|privateShard)":\s*(?:\{[^}]*"value":\s*)?"([^"]+)"', text))
    return found
