"""Check that every restore in a drill happens on a halted chain and is followed by a conflicting vote."""

import ast
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.process.drills.machine import Machine

RESTORES = {name for name in vars(Machine) if name.startswith("restore_")}


def test_hosts_are_restored_only_on_a_halted_chain():
    checked = set()
    used = set()
    for path in Path(__file__).parent.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Call) and ast.unparse(node.func) == "restore_on_halted_chain":
                checked |= {(path.name, arg.lineno, arg.attr) for arg in node.args if isinstance(arg, ast.Attribute)}
            elif isinstance(node, ast.Attribute) and node.attr in RESTORES:
                used.add((path.name, node.lineno, node.attr))
    assert {name for _, _, name in used} == RESTORES
    assert used - checked == set(), "pass these to restore_on_halted_chain"


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("start", "step"),
    [("standalone", "restore"), ("shares", "restore"), ("whole", "backup"), ("whole", "prepare+restore")],
)
def test_restore_is_followed_by_a_conflicting_vote_at_the_halted_height(start, step, request, tmp_path):
    command = [sys.executable, "-m", "tests.process.drills", "--keep", "--start", start, step]
    root = request.config.rootpath
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    result = subprocess.run(command, cwd=root, env=environment, capture_output=True, text=True, check=False)
    assert result.stdout.splitlines()[-1].startswith("1 passed, 0 failed"), result.stdout
    [transcript] = tmp_path.rglob("transcript.txt")
    in_order = r"halts at height (\d+)\n.* is restored\n.* conflicting vote at height \1\n.* resumes at height \1\n"
    assert re.search(in_order, transcript.read_text(), re.DOTALL)
