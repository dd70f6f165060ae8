"""Mutation-test guard verification and the code that feeds it: `python -m tests.sim.mutants [MODULE[:SCOPE,...]...]`.

Each mutant takes the place of its module in a forked process, so the working tree is never modified. The run fails if a
mutant passes the module's tests and `targets.toml` does not explain why.
"""

import os
import re
import signal
import sys
import tomllib
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from importlib.machinery import SourceFileLoader
from pathlib import Path

import pytest

from tests.sim.mutants.operators import mutants
from tests.sim.mutants.patching import FORK, in_child, patch_and_test

_PACKAGE = Path(__file__).resolve().parents[3] / "cmkms"
_TIMEOUT_SECONDS = 120
_OPTIONS = (
    "-x",
    "--confcutdir=tests/unit",
    "--capture=sys",
    "--tb=no",
    "-p",
    "no:cacheprovider",
    "-p",
    "no:hypothesispytest",
    "-p",
    "no:xdist",
)


def main(names):
    """Return 1 if the survivors differ from those that are explained."""
    sys.dont_write_bytecode = False
    os.environ.setdefault("CMKMS_TEST_SLACK", "1")  # Many mutants fail by timing out.
    targets = tomllib.loads(Path(__file__).with_name("targets.toml").read_text())["target"]
    results = []
    for name in names or [""]:
        module, _, scopes = name.partition(":")
        only = scopes.split(",") if scopes else ()
        results += [_check(target, only) for target in targets if module in target["module"]]
    return int(not results or not all(results))


def _check(target, only):
    """Print the results for a target, or for `only` some of its scopes. Return True if they are as expected."""
    path = _PACKAGE / target["module"]
    candidates = [*mutants(path.read_text(), target.get("scopes", ()))]
    patterns = target.get("statements", {})
    candidates = [mutant for mutant in candidates if re.search(patterns.get(mutant.scope, ""), mutant.statement)]
    explained = {change for group in target.get("survivors", ()) for change in group["changes"]}
    if only:
        candidates = [mutant for mutant in candidates if mutant.scope in only]
        explained = {change for change in explained if change.partition(":")[0] in only}
    survivors = [f"{mutant.scope}: {mutant.change}" for mutant in _survivors(path, target, candidates)]
    problems = [f"  unexplained: {change}" for change in survivors if change not in explained]
    problems += [f"  no longer survives: {change}" for change in sorted(explained - {*survivors})]
    summary = f"{target['module']}: {len(candidates) - len(survivors)} of {len(candidates)} mutants killed"
    print(summary, *problems, sep="\n", flush=True)  # noqa: T201
    return not problems


def _survivors(path, target, candidates):
    arguments = [*_OPTIONS, *(f"tests/{test}" for test in target["tests"])]
    passes = partial(in_child, _import_and_test, path, arguments)
    if "scopes" in target:
        results = in_child(patch_and_test, path, candidates, arguments)
    else:
        results = {} if passes(path.read_text()) else None
    assert results is not None, f"the tests of {path} fail without any mutation"
    remaining = {index: mutant.source for index, mutant in enumerate(candidates) if index not in results}
    with ProcessPoolExecutor(mp_context=FORK) as pool:
        results.update(zip(remaining, pool.map(passes, remaining.values()), strict=True))
    return [mutant for index, mutant in enumerate(candidates) if results[index]]


def _import_and_test(path, arguments, source):
    load = SourceFileLoader.get_code

    def get_code(loader, name):
        return compile(source, path, "exec") if loader.path == str(path) else load(loader, name)

    SourceFileLoader.get_code = get_code
    signal.alarm(_TIMEOUT_SECONDS)
    return pytest.main(arguments) == pytest.ExitCode.OK


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
