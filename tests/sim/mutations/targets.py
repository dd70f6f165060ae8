"""Check that the tests of each target in `targets.toml` fail on all of its operator mutants, except as it explains.

A target's tests are collected once, and traced to see which functions they call. Each mutant then replaces its
function's code in a forked process, which runs only the tests that call that function. Where that is not enough, as for
a constant, the forked process imports the mutant in place of its module and runs all of the tests.
"""

import gc
import multiprocessing
import os
import re
import signal
import sys
import tempfile
import threading
import time
import tomllib
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import FunctionType
from typing import NamedTuple

import pytest

from tests.sim.mutations.operators import mutants
from tests.sim.mutations.patching import CannotPatchError, patched, recompile

_FORK = multiprocessing.get_context("fork")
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
_SLOWDOWN = 5
_GRACE_SECONDS = 5
"""A test counts as hung once it has taken `_SLOWDOWN` times as long as it did without a mutation, plus this."""
_WORKERS = 2 * os.cpu_count()
"""Tests with sockets spend most of their time waiting."""


class _Trace(NamedTuple):
    """How long the test with this index took, and the names of the module's functions that it called."""

    seconds: float
    index: int
    called: set


def check(names):
    """Return True if exactly the explained mutants survive. Each name is `MODULE[:SCOPE,...]`."""
    sys.dont_write_bytecode = False
    os.environ.setdefault("CMKMS_TEST_SLACK", "1")  # Many mutants fail by timing out.
    targets = tomllib.loads(Path(__file__).with_name("targets.toml").read_text())["target"]
    results = []
    for name in names:
        module, _, scopes = name.partition(":")
        only = scopes.split(",") if scopes else ()
        results += [_check(target, only) for target in targets if module in target["module"]]
    return bool(results) and all(results)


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
    passes = partial(_in_child, _import_and_test, path, arguments)
    if "scopes" in target:
        results = _in_child(_patch_and_test, path, candidates, arguments)
    else:
        results = {} if passes(path.read_text()) else None
    assert results is not None, f"the tests of {path} fail without any mutation"
    remaining = {index: mutant.source for index, mutant in enumerate(candidates) if index not in results}
    with ProcessPoolExecutor(mp_context=_FORK) as pool:
        results.update(zip(remaining, pool.map(passes, remaining.values()), strict=True))
    return [mutant for index, mutant in enumerate(candidates) if results[index]]


def _import_and_test(path, arguments, source):
    load = SourceFileLoader.get_code

    def get_code(loader, name):
        return compile(source, path, "exec") if loader.path == str(path) else load(loader, name)

    SourceFileLoader.get_code = get_code
    signal.alarm(_TIMEOUT_SECONDS)
    return pytest.main(arguments) == pytest.ExitCode.OK


def _in_child(job, *arguments):
    """Return the result of `job` from a silent process with its own temporary directory, or None if it dies."""

    def run():
        os.environ["PYTEST_DEBUG_TEMPROOT"] = directory
        for stream in (sys.stdout, sys.stderr):
            os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
        sender.send(job(*arguments))
        os._exit(0)  # A failed test may have left threads behind.

    receiver, sender = _FORK.Pipe(duplex=False)
    with tempfile.TemporaryDirectory() as directory, receiver:
        child = _FORK.Process(target=run)
        child.start()
        sender.close()
        try:
            return receiver.recv()
        except EOFError:
            return None
        finally:
            child.join()


def _patch_and_test(path, candidates, arguments):
    """Return whether each mutant survives, by its index, or None if the tests fail without any mutation.

    A mutant is left out if it has to be imported to take effect, as a changed default value does.
    """
    patcher = _Patcher(path, candidates)
    pytest.main(arguments, [patcher])
    return patcher.results


class _Patcher:
    """A pytest plugin that runs the collected tests once for each mutant."""

    current = None
    """The instance that the forked workers inherit, because collected tests cannot be pickled."""

    def __init__(self, path, candidates):
        self._path = str(path)
        self._candidates = candidates
        self.results = None

    def pytest_runtestloop(self, session):
        _Patcher.current = self
        self._session = session
        functions = (found for found in gc.get_objects() if type(found) is FunctionType)
        self._functions = [function for function in functions if function.__code__.co_filename == self._path]
        gc.freeze()  # Otherwise every child copies the whole heap when it collects garbage.
        # Trace twice at once, because tests that disturb each other would seem to kill every mutant.
        with ProcessPoolExecutor(2, _FORK) as pool:
            self._traces, control = pool.map(_trace, range(2))
        if self._traces and control:
            with ProcessPoolExecutor(_WORKERS, _FORK) as pool:
                results = enumerate(pool.map(_survives, self._candidates))
                self.results = {index: survives for index, survives in results if survives is not None}
        return True

    def _passes(self, index):
        item = self._session.items[index]
        item.ihook.pytest_runtest_protocol(item=item, nextitem=None)
        return not self._session.testsfailed

    def trace(self):
        def note(frame, _event, _argument):
            if frame.f_code.co_filename == self._path:
                called.add(frame.f_code.co_name)

        traces = []
        called = set()
        sys.settrace(note)
        threading.settrace(note)
        for index in range(len(self._session.items)):
            called = set()
            began = time.monotonic()
            if not self._passes(index):
                return None
            traces.append(_Trace(time.monotonic() - began, index, called))
        return sorted(traces)

    def survives(self, mutant):
        functions = [function for function in self._functions if function.__code__.co_name == mutant.scope]
        if not (mutant.statement and functions):
            return None

        def patch(product):
            for function in functions:
                recompile(product, function, mutant.source)

        running = _FORK.RawValue("i")
        try:
            with patched(patch):
                if _in_child(self._test, mutant.scope, running):
                    return True
        except CannotPatchError:
            return None
        # The test that killed this mutant is the most likely to kill its neighbors.
        self._traces.sort(key=lambda trace: trace.index != running.value)
        return False

    def _test(self, scope, running):
        for trace in self._traces:
            if scope in trace.called:
                running.value = trace.index
                signal.alarm(round(_SLOWDOWN * trace.seconds) + _GRACE_SECONDS)
                if not self._passes(trace.index):
                    return False
        return True


def _trace(_copy):
    return _in_child(_Patcher.current.trace)


def _survives(mutant):
    return _Patcher.current.survives(mutant)
