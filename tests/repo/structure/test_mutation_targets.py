"""`tests/sim/mutations/targets.toml` must keep up with the code, although the mutation run is not part of the gate."""

import ast
import re
import tomllib
from functools import cache
from pathlib import Path

import pytest

from cmkms.core.guard.verifier import GuardVerifier
from cmkms.core.membership.voting import VotingGuard

ROOT = Path(__file__).resolve().parents[3]
PACKAGE = ROOT / "cmkms"
TARGETS = tomllib.loads((ROOT / "tests/sim/mutations/targets.toml").read_text())["target"]
DEFINITION = ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef

VERIFIER_QUERIES = {"report"}
"""Every other method of the verifier counts as a mutation, so that a new one is covered from the start."""
VERIFIER_UPDATES = {name for name, value in vars(GuardVerifier).items() if callable(value)} - VERIFIER_QUERIES
GUARD_UPDATES = {"adopt_custody", "load_liveness", "mark_exported", "mark_unproven", "raise_to", "transfer_custody"}
GUARD_UPDATES_WITH_COMMON_NAMES = {"activate", "bind", "install", "resume", "tick"}
"""Other classes have these methods too, so they count only on a receiver that is named like a guard."""


@cache
def parse(path):
    return ast.parse(path.read_text())


@cache
def defined_in(path):
    names = {node.name for node in ast.walk(parse(path)) if isinstance(node, DEFINITION)}
    return names | {node.target.id for node in parse(path).body if isinstance(node, ast.AnnAssign)}


def is_update(node):
    """Return True for a method that changes a guard's trust, whether it is called or passed on as a callback."""
    match node:
        case ast.Attribute(value=ast.Name(id="guard_recovery")):
            return False  # The functions of this module are named after the methods that they call.
        case ast.Attribute(attr=method) if method in GUARD_UPDATES:
            return True
        case ast.Attribute(value=ast.Name(id=receiver) | ast.Attribute(attr=receiver), attr=method):
            if receiver.endswith("verifier"):
                return method in VERIFIER_UPDATES
            return receiver.endswith(("guard", "local")) and method in GUARD_UPDATES_WITH_COMMON_NAMES
    return False


def updates(node, scope="", statement=None):
    """Yield the function and the innermost statement of every update below this node."""
    if isinstance(node, DEFINITION):
        scope = node.name
    if isinstance(node, ast.stmt):
        statement = node
    if is_update(node):
        yield scope, ast.unparse(statement)
    for child in ast.iter_child_nodes(node):
        yield from updates(child, scope, statement)


def is_targeted(module, scope, statement):
    targets = (target for target in TARGETS if target["module"] == module and scope in target.get("scopes", [scope]))
    return any(re.search(target.get("statements", {}).get(scope, ""), statement) for target in targets)


def test_every_module_and_scope_exists():
    missing = []
    for target in TARGETS:
        defined = defined_in(PACKAGE / target["module"])
        missing += [(target["module"], scope) for scope in target.get("scopes", ()) if scope not in defined]
    assert not missing


def test_every_statement_pattern_matches_its_function():
    for target in TARGETS:
        for scope, pattern in target.get("statements", {}).items():
            nodes = ast.walk(parse(PACKAGE / target["module"]))
            (function,) = (node for node in nodes if isinstance(node, DEFINITION) and node.name == scope)
            assert re.search(pattern, ast.unparse(function.body)), (target["module"], scope)


def test_every_listed_test_exists():
    missing = []
    for test in {test for target in TARGETS for test in target["tests"]}:
        file, *names = test.partition("[")[0].split("::")
        source = (ROOT / "tests" / file).read_text()
        missing += [test for name in names if not re.search(rf"(def|class) {name}\b", source)]
    assert not missing


def test_every_function_that_updates_a_guards_trust_is_a_target():
    hint = re.compile(rf"verifier|\.({'|'.join(GUARD_UPDATES | GUARD_UPDATES_WITH_COMMON_NAMES)})\b")
    found = set()
    for path in PACKAGE.rglob("*.py"):
        module = path.relative_to(PACKAGE).as_posix()
        if not module.startswith("core/") and hint.search(path.read_text()):
            found |= {(module, *update) for update in updates(parse(path))}
    assert found
    assert not sorted(place for place in found if not is_targeted(*place))


def test_guard_has_the_methods_that_are_searched_for():
    assert not (GUARD_UPDATES | GUARD_UPDATES_WITH_COMMON_NAMES) - {*dir(VotingGuard)}


@pytest.mark.parametrize(
    ("statement", "is_found"),
    [
        ("self._verifier.check_clocks()", True),
        ("later(key.guard.verifier.check_clocks)", True),
        ("anything().raise_to(hrs, None)", True),
        ("guards.local.tick()", True),
        ("return guard.verifier.report()", False),
        ("sock.bind(address)", False),
    ],
)
def test_search_tells_updates_from_other_code(statement, is_found):
    scopes = [scope for scope, _ in updates(ast.parse(f"async def handle(): {statement}"))]
    assert scopes == (["handle"] if is_found else [])
