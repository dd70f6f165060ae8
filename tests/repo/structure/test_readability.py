"""Conventions that keep the code easy to read, and that no linter checks."""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
CODE = ("benchmarks", "cmkms", "configs", "demo", "docgen", "judge", "proto", "release", "tests")


def modules(*directories):
    for directory in directories:
        for path in sorted((ROOT / directory).rglob("*.py")):
            yield path.relative_to(ROOT), ast.parse(path.read_text())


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


def main_class(module):
    """Return the name of the public class that makes up most of a module, not counting its imports."""
    lengths = {
        node: node.end_lineno - node.lineno + 1
        for node in module.body
        if not isinstance(node, ast.Import | ast.ImportFrom)
    }
    for node, length in lengths.items():
        if isinstance(node, ast.ClassDef) and length > sum(lengths.values()) * 2 / 3:
            return None if node.name.startswith("_") else node.name
    return None


def words(name):
    return {word.lower().removesuffix("s") for word in re.findall(r"[A-Z]+(?![a-z])|[A-Z]?[a-z0-9]+", name)}


def is_named_after(path, class_name):
    """Either name may qualify the other, as in `peers/network.py` with `PeerNetwork`."""
    return words(path.stem) <= words(class_name) or words(class_name) <= words(path.stem)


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


def test_each_assignment_has_its_own_line():
    packed = [f"{path}:{node.lineno}" for path, tree in modules(*CODE) for node in ast.walk(tree) if is_packed(node)]

    assert packed == []


def test_each_module_is_named_after_its_main_class():
    classes = {path: main_class(tree) for path, tree in modules("cmkms") if path.stem not in {"__init__", "compat"}}

    assert {str(path): name for path, name in classes.items() if name and not is_named_after(path, name)} == {}
