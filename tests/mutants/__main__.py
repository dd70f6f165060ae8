"""Mutation-test guard verification and the code that feeds it: `python -m tests.mutants [MODULE...]`.

Each mutant is imported in place of its module by a forked process, so the working tree is never modified. The run fails
if a mutant passes the module's tests and `targets.toml` does not explain why.
"""

import multiprocessing
import os
import signal
import sys
import tempfile
import tomllib
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from importlib.machinery import SourceFileLoader
from pathlib import Path

import pytest

from tests.mutants.operators import mutants

_PACKAGE = Path(__file__).resolve().parents[2] / "cmkms"
_TIMEOUT_SECONDS = 120
_OPTIONS = (
    "-x",
    "--confcutdir=tests/unit",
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
    has_failed = False
    for target in tomllib.loads(Path(__file__).with_name("targets.toml").read_text())["target"]:
        if names and not any(name in target["module"] for name in names):
            continue
        path = _PACKAGE / target["module"]
        passes, source = partial(_passes, path, target["tests"]), path.read_text()
        assert passes(source), f"the tests of {path} fail without any mutation"
        candidates = [*mutants(source, target.get("scopes", ()))]
        with ProcessPoolExecutor(mp_context=multiprocessing.get_context("fork")) as pool:
            results = zip(candidates, pool.map(passes, (mutant.source for mutant in candidates)), strict=True)
            survivors = [f"{mutant.scope}: {mutant.change}" for mutant, has_passed in results if has_passed]
        explained = {change for group in target.get("survivors", ()) for change in group["changes"]}
        problems = [f"  unexplained: {change}" for change in survivors if change not in explained]
        problems += [f"  no longer survives: {change}" for change in sorted(explained - {*survivors})]
        summary = f"{target['module']}: {len(candidates) - len(survivors)} of {len(candidates)} mutants killed"
        print(summary, *problems, sep="\n", flush=True)  # noqa: T201
        has_failed |= bool(problems)
    return int(has_failed)


def _passes(path, tests, source):
    with tempfile.TemporaryDirectory() as directory:
        child = multiprocessing.get_context("fork").Process(target=_test, args=(path, tests, source, directory))
        child.start()
        child.join()
    return child.exitcode == 0


def _test(path, tests, source, directory):
    load = SourceFileLoader.get_code

    def get_code(loader, name):
        return compile(source, path, "exec") if loader.path == str(path) else load(loader, name)

    SourceFileLoader.get_code, sys.dont_write_bytecode = get_code, False
    os.environ.setdefault("CMKMS_TEST_SLACK", "1")  # Many mutants fail by timing out.
    signal.alarm(_TIMEOUT_SECONDS)
    for stream in (sys.stdout, sys.stderr):
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
    os._exit(pytest.main([*_OPTIONS, f"--basetemp={directory}", *(f"tests/{test}" for test in tests)]))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
