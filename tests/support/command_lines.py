"""Every command of the program with a line to type, found by walking the program itself."""

import re
from dataclasses import dataclass
from pathlib import Path

from tests.support.command_tree import tree

SHOWS = ("Show", "Print", "Check", "Read", "Wait", "Explain")
"""How the help of a command begins that changes nothing."""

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
"""What stands for a required parameter, by its name. Any other gets something of its type."""
BY_TYPE = {"integer": "2", "float": "0", "path": "{here}/file", "boolean": ""}

SERVE = {"start", "relay"}
ALWAYS = {"--timeout": "0", "--http-addr": "127.0.0.1:{port}"}
"""So that nothing waits, and no port of somebody else is taken or asked."""


@dataclass(frozen=True)
class Command:
    """A command, and the lines in which it is typed; they still have {home} and the like."""

    name: str
    shows: bool
    ways: tuple


def every_command():
    """Return all commands but those of key servers, which would ask any program at the ports of their trial."""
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
                else GIVEN.get(parameter.name, BY_TYPE.get(parameter.type.name.split()[0], "{chain}"))
            )
            line += [value] if parameter.param_type_name == "argument" else [parameter.opts[0], value]
    for flag in flags & ALWAYS.keys():
        # `status` would ask there, and not the replica of this home.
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
    """Return the commands that a message names, but for those with a placeholder and those for another user."""
    found = (match[1] or match[2] for match in COMMAND.finditer(text))
    return [line.strip() for line in found if not PLACEHOLDER.search(re.sub(r"/\S+", "", line))]


def secrets_in(folder):
    """Return all below a folder that nobody may read on a screen."""
    found = set()
    for path in (path for path in Path(folder).rglob("*") if path.is_file()):
        text = path.read_bytes().decode(errors="replace")
        found |= set(re.findall(r'"(?:priv_key|privateShard)":\s*(?:\{[^}]*"value":\s*)?"([^"]+)"', text))
    return found
