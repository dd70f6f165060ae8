"""No statement packs several assignments into one line. No linter checks this."""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
CODE = ("benchmarks", "cmkms", "configs", "demo", "docgen", "judge", "proto", "release", "tests")
MAY_BE_PACKED = re.compile(r"\n *[\w.\[\]]+(, [\w.\[\]]+)+ = (\(\n|([^(,\n]|\([^()\n]*\))+, )")
"""Selects the few files that are worth parsing."""


def is_packed(node):
    """Return True for `a, b = x, y`, unless a value reads an earlier target, so that the assignments are one step."""
    match node:
        case ast.Assign(targets=[ast.Tuple(elts=targets)], value=ast.Tuple(elts=values)):
            assigned = set()
            for target, value in zip(targets, values, strict=False):
                if assigned & {ast.unparse(part) for part in ast.walk(value)}:
                    return False
                assigned.add(ast.unparse(target))
            return True
    return False


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("now, peer = clock(), faster()", True),
        ("self._a, self._b = a, b", True),
        ("old, self._timer = self._timer, None", True),
        ("a, b = b, a", False),
        ("host, port = address", False),
    ],
)
def test_packed_assignments_are_told_from_swaps_and_unpacking(line, expected):
    assert is_packed(ast.parse(line).body[0]) is expected
    assert MAY_BE_PACKED.search(f"\n{line}") or not expected


def test_each_assignment_has_its_own_line():
    texts = {path: path.read_text() for directory in CODE for path in (ROOT / directory).rglob("*.py")}
    suspects = {path: ast.parse(text) for path, text in texts.items() if MAY_BE_PACKED.search(text)}
    packed = [f"{path}:{node.lineno}" for path, tree in suspects.items() for node in ast.walk(tree) if is_packed(node)]
    assert packed == []
