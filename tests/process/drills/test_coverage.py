"""Check that every state-changing command has a drill, and that drills treat cmkms as a black box."""

import ast
from pathlib import Path

from tests.process.drills import procedures  # noqa: F401 - registers the steps
from tests.process.drills.commands import DRASTIC, OUT_OF_SCOPE
from tests.process.drills.secrets.procedures import PROCEDURES
from tests.process.drills.steps import STEPS
from tests.support.command_tree import tree
from tests.support.read_only_commands import READ_ONLY

COMMANDS = {name for name, _, is_listed in tree() if is_listed}
DRILLED = {command for step in (*STEPS.values(), *PROCEDURES.values()) for command in step.commands}
EXEMPT = READ_ONLY.keys() | OUT_OF_SCOPE.keys()


def test_every_command_is_drilled_or_exempt():
    uncovered = COMMANDS - DRILLED - EXEMPT
    assert uncovered == set(), "add a procedure that runs these, or list them in READ_ONLY or OUT_OF_SCOPE"


def test_drilled_and_exempt_commands_exist():
    assert set() == DRILLED - COMMANDS
    assert set() == EXEMPT - COMMANDS


def test_drastic_commands_have_their_current_names():
    assert set() == DRASTIC - COMMANDS


def test_no_drilled_command_is_exempt():
    assert set() == DRILLED & EXEMPT


def test_drills_do_not_import_the_package():
    imported = set()
    for path in Path(__file__).parent.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                imported |= {alias.name for alias in node.names}
            elif isinstance(node, ast.ImportFrom):
                imported.add(node.module)
    assert "judge.node" in imported
    assert {name for name in imported if name.partition(".")[0] == "cmkms"} == set()
