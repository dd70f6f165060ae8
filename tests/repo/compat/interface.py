"""Extract the public interface of a cmkms source tree.

An interface maps each subject (a command, log event, metric and so on) to its members (flags, fields, labels).
`released.json` holds the union over all releases, so the tests need neither the git history nor the old code.
To record a release, run from the repository root:

    .venv/bin/python -m tests.repo.compat.interface COMMIT
"""

import ast
import inspect
import json
import re
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterable, Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

import typer.main

Interface = dict[str, set[str]]
Entries = Iterator[tuple[str, Iterable[str]]]

RELEASED = Path(__file__).with_name("released.json")
COMPUTED_EVENTS = "computed log events"
"""The subject for events whose text is built at runtime. Each member lists the fields of one logging call."""

_LOG_METHODS = frozenset({"debug", "info", "warning", "error", "critical"})
_DOCUMENTED_METRIC = re.compile(r"^\| `(cmkms_\w+)` \| (?:counter|gauge|histogram) \|([^|:]*)", re.MULTILINE)
_IMPORT = re.compile(r"^ *from (cmkms[\w.]*) import ([\w, ]+)$", re.MULTILINE)


def extract(root: Path) -> Interface:
    """Return the interface of the tree at `root`, which must be the tree that `import cmkms` loads."""
    sources = {path.relative_to(root): path.read_text() for path in (root / "cmkms").rglob("*.py")}
    interface: Interface = defaultdict(set)
    for subject, members in (
        *(entry for source in sources.values() for entry in log_events(source)),
        *(entry for path, source in sources.items() for entry in _routes(path, source)),
        *_commands(typer.main.get_command(import_module("cmkms.cli").app), "cmkms"),
        *_settings(root),
        *_metrics(root, sources.values()),
        *_documented_imports(root),
        *_client_api(),
    ):
        interface[subject].update(members)
    return dict(interface)


def log_events(source: str) -> Entries:
    """Yield the fields of each log event.

    A variable resolves to the last value assigned to it above the call.
    """
    if not re.search(rf"\.({'|'.join(_LOG_METHODS)})\b", source):
        return  # Parsing dominates the run time, and most modules log nothing.
    variables: dict[str, ast.expr] = {}
    nodes = [node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Assign | ast.AnnAssign | ast.Call)]
    for node in sorted(nodes, key=lambda node: node.lineno):
        if not isinstance(node, ast.Call):
            variables.update(_assignments(node))
        elif node.args and _is_log_method(_resolve(node.func, variables)):
            fields = {keyword.arg for keyword in node.keywords if keyword.arg}
            for unpacked in (_resolve(keyword.value, variables) for keyword in node.keywords if not keyword.arg):
                fields.update(_strings(unpacked.keys if isinstance(unpacked, ast.Dict) else ()))
            first = node.args[0]
            texts = (first.body, first.orelse) if isinstance(first, ast.IfExp) else (first,)
            if events := list(_strings(_resolve(text, variables) for text in texts)):
                yield from ((f"log {event}", fields) for event in events)
            elif fields:
                yield COMPUTED_EVENTS, [" ".join(sorted(fields))]


def _is_log_method(node: ast.expr) -> bool:
    if isinstance(node, ast.IfExp):
        return _is_log_method(node.body)
    return isinstance(node, ast.Attribute) and node.attr in _LOG_METHODS


def _assignments(node: ast.Assign | ast.AnnAssign) -> Iterator[tuple[str, ast.expr]]:
    target = node.targets[0] if isinstance(node, ast.Assign) else node.target
    pairs = [(target, node.value)]
    if isinstance(target, ast.Tuple) and isinstance(node.value, ast.Tuple):
        pairs = list(zip(target.elts, node.value.elts, strict=False))
    return ((name.id, value) for name, value in pairs if isinstance(name, ast.Name) and value)


def _resolve(node: ast.expr, variables: dict[str, ast.expr]) -> ast.expr:
    return variables.get(node.id, node) if isinstance(node, ast.Name) else node


def _strings(nodes: Iterable[ast.AST | None]) -> Iterator[str]:
    return (node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str))


def _routes(path: Path, source: str) -> Entries:
    """Yield the URL paths of a module that defines an HTTP application."""
    if any(map(path.match, ("http/app.py", "server/app.py", "views/routes.py", "relay/process.py"))):
        server = {"secrets": "kms-server", "relay": "relay"}
        name = next((server[part] for part in path.parts if part in server), "replica")
        yield f"routes {name}", re.findall(r'"(/[\w/{}:.]*)"', source)


def _commands(command: Any, name: str) -> Entries:
    """Yield the commands and flags that `--help` shows."""
    if command.hidden:
        return
    shown = [item for item in command.params if not item.hidden]
    yield f"command {name}", [flag for item in shown for flag in (*item.opts, *item.secondary_opts) if flag[0] == "-"]
    for word in getattr(command, "commands", ()):
        _, subcommand, _ = command.resolve_command(typer.Context(command), [word])
        yield from _commands(subcommand, f"{name} {word}")


def _settings(root: Path) -> Entries:
    """Yield the keys and environment variables of each settings table."""
    module = import_module("cmkms.settings" if (root / "cmkms/settings.py").exists() else "cmkms.config.settings")
    for table, settings in vars(module).items():
        if table.endswith("_SETTINGS"):
            names = [name for item in settings for name in (item.key, *item.variables)]
            yield f"settings {table.removesuffix('_SETTINGS').lower()}", filter(None, names)


def _metrics(root: Path, sources: Iterable[str]) -> Entries:
    """Yield the metric names in the source, and the labels that the manual lists for them."""
    for source in sources:
        for name in re.findall(r'"(cmkms_[a-z_]+)"', source):
            yield f"metric {name.removesuffix('_total')}", ()
    for page in (root / "docs").rglob("*.md"):
        for name, labels in _DOCUMENTED_METRIC.findall(page.read_text()):
            yield f"metric {name.removesuffix('_total')}", re.findall(r"`(\w+)`", labels)


def _documented_imports(root: Path) -> Entries:
    """Yield the imports that appear in the manual and the example application."""
    for path in (root / "README.md", *(root / "docs").rglob("*.md"), *(root / "demo").rglob("*.py")):
        for module, names in _IMPORT.findall(path.read_text()):
            yield f"import {module}", re.findall(r"\w+", names)


def _client_api() -> Entries:
    """Yield the exports of `cmkms.secrets`, the parameters of its client, and the attributes of the client's result."""
    package = import_module("cmkms.secrets")
    yield "import cmkms.secrets", package.__all__
    yield "python confidential_space", inspect.signature(package.confidential_space).parameters
    yield "python Secrets", import_module("cmkms.secrets.client").Secrets.__annotations__
    for name, method in inspect.getmembers(package.KMSClient, inspect.isfunction):
        if name == "__init__" or not name.startswith("_"):
            yield f"python KMSClient.{name}", inspect.signature(method).parameters.keys() - {"self"}


def load_released() -> Interface:
    """Return the union of the interfaces of all releases."""
    return {subject: set(members) for subject, members in json.loads(RELEASED.read_text()).items()}


def _to_json(interface: Interface) -> str:
    lines = (
        f"  {json.dumps(subject)}: {json.dumps(sorted(members))}" for subject, members in sorted(interface.items())
    )
    return "{\n" + ",\n".join(lines) + "\n}\n"


def _record(commit: str) -> None:
    """Merge the interface of `commit` into `released.json`. A subprocess imports that commit's code."""
    with tempfile.TemporaryDirectory() as directory:
        archive = subprocess.run(["git", "archive", commit], stdout=subprocess.PIPE, check=True).stdout
        subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
        script = "import pathlib, interface as i; print(i._to_json(i.extract(pathlib.Path.cwd())))"
        environment = {"PYTHONPATH": str(RELEASED.parent)}
        output = subprocess.check_output([sys.executable, "-c", script], cwd=directory, env=environment)
    interface = load_released()
    for subject, members in json.loads(output).items():
        interface.setdefault(subject, set()).update(members)
    RELEASED.write_text(_to_json(interface))


if __name__ == "__main__":
    for release in sys.argv[1:]:
        _record(release)
