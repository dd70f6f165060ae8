"""Import rules for test code: suites may share only `tests/support/` and the simulator in `tests/sim/`."""

import re
from functools import cache

from tests.support.markdown import repository

_IMPORT = re.compile(r"(?m)^ *from (tests[\w.]*) import \(?\s*(\w+)")


@cache
def imports():
    """Return an `(importer, imported)` pair of name tuples for each import of test code by a test or benchmark."""
    root = repository()
    return [
        (
            path.relative_to(root).with_suffix("").parts,
            (*module.split("."), *[name] * (root / module.replace(".", "/")).is_dir()),
        )
        for path in (*root.glob("tests/**/*.py"), *root.glob("benchmarks/*.py"))
        for module, name in _IMPORT.findall(path.read_text())
    ]


def test_no_module_imports_a_test_or_a_conftest():
    assert [pair for pair in imports() if pair[1][-1].startswith(("test_", "conftest"))] == []


def test_support_imports_no_suite():
    assert [pair for pair in imports() if pair[0][1] == "support" and pair[1][1] != "support"] == []


def test_suites_share_only_support_and_the_simulator():
    assert len(imports()) > 500
    crossings = {(user[1], used[1]) for user, used in imports() if used[1] not in {user[1], "support", "sim"}}
    assert crossings == {("deploy", "chain")}, "only the deployments need another suite, for its real nodes"
