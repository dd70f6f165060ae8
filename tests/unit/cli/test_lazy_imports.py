"""What commands and daemons load. tests/process/faults/cluster/test_imports.py covers daemons while they run."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

import cmkms
from cmkms.read_only import READ_ONLY_COMMANDS, only_reads
from tests.support.read_only_commands import READ_ONLY
from tests.unit.cli.processes import process

REPLICA = "cmkms.daemon.process"
RELAY = "cmkms.nodes.relay.process"
LOADED_ON_DEMAND = (
    # A key's store is imported when the key is loaded, and so is the way to ask the chain for a bare key's type.
    *("cmkms.keys.stores.", "cmkms.nodes.rpc.chain_snapshot"),
    # These are imported in a thread, as the last step of a replica's startup.
    *("cmkms.diagnosis.views.routes", "cmkms.monitoring.http.server"),
)
STATEMENTS_AT_IMPORT = {
    "cluster/raft.py": "no command uses pysyncobj",
    "common/http_deadline.py": "every request needs `deadline`",
    "keys/stores/aws_client.py": "it creates botocore's clients",
}
"""The modules that change a library when they are imported, and why a lazy import of each is early enough."""


def after_importing(*modules, expression):
    """Evaluate an expression in a new process that has imported the modules as a daemon would."""
    script = (
        "import sys, cmkms.unused_imports; cmkms.unused_imports.defer_unused_imports()\n"
        f"import {', '.join(modules)}\n"
        f"print(sorted({expression}))"
    )
    return ast.literal_eval(subprocess.check_output([sys.executable, "-c", script], text=True))


def test_read_only_commands_are_those_that_the_drills_exempt():
    assert READ_ONLY.keys() == READ_ONLY_COMMANDS


@pytest.mark.parametrize("line", ["", "--help", "status --json", "--home start key show", "kms-server check"])
def test_read_only_command_line_is_recognized(line):
    assert only_reads(line.split())


@pytest.mark.parametrize("line", ["start --id status", "--home status start", "relay", "kms-server", "key generate"])
def test_other_command_line_keeps_its_imports_eager(line):
    assert not only_reads(line.split())


def test_lazy_imports_change_no_output(ready):
    ready.activate()
    for command in ("config check", "config show", "guard show", "guard verify", "key check", "key show", "state show"):
        eager = ready.at_home(*command.split())
        lazy = process(*command.split(), "--home", str(ready.home))
        assert (lazy.returncode, lazy.stdout, lazy.stderr) == (0, eager.out, eager.err), command


def test_no_other_module_is_needed_for_its_side_effects():
    package = Path(cmkms.__file__).parent
    found = {
        path.relative_to(package).as_posix()
        for path in package.rglob("*.py")
        for statement in ast.parse(path.read_text()).body
        if has_side_effect(statement) and not path.name.endswith("_pb2.py")
    }
    # A module in cli/ only registers its own commands.
    assert {name for name in found if not name.startswith("cli/")} == STATEMENTS_AT_IMPORT.keys()


def has_side_effect(statement):
    match statement:
        case ast.Expr(value=ast.Call()) | ast.Assign(targets=[ast.Attribute() | ast.Subscript()]) | ast.For():
            return True
    return False


@pytest.mark.parametrize("daemon", [REPLICA, RELAY])
def test_daemon_leaves_no_other_import_for_later(daemon):
    # Each entry is a module or a name in one.
    pending = "name for name in sys.lazy_modules if sys.modules.keys().isdisjoint({name, name.rpartition('.')[0]})"
    names = after_importing(daemon, expression=pending)
    assert [name for name in names if name.startswith("cmkms.") and not name.startswith(LOADED_ON_DEMAND)] == []


def test_replica_loads_no_other_command_or_unused_library():
    modules = ("cmkms.cli.commands.start", REPLICA, "cmkms.diagnosis.views.routes", "cmkms.monitoring.http.server")
    loaded = after_importing(*modules, expression="sys.modules")
    assert [name for name in loaded if name.startswith("cmkms.cli.commands.")] == ["cmkms.cli.commands.start"]
    unused = {"botocore", "click", "cmkms.keys.stores.vault", "cmkms.secrets", "fastapi.openapi.models", "tomlkit"}
    assert unused.isdisjoint(loaded)


def test_relay_loads_neither_fastapi_nor_a_replica():
    loaded = after_importing("cmkms.cli.commands.relay", expression="sys.modules")
    assert {"click", "fastapi", "pydantic", "pysyncobj", REPLICA}.isdisjoint(loaded)
