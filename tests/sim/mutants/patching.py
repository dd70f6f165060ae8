"""Test the mutants of single functions without importing cmkms or collecting the tests again for each one.

The tests are collected once, and traced to see which functions they call. Each mutant then replaces its function's code
in a forked process, which runs only the tests that call that function.
"""

import gc
import multiprocessing
import os
import signal
import sys
import tempfile
import threading
import time
from concurrent.futures import ProcessPoolExecutor
from types import CodeType, FunctionType
from typing import NamedTuple

import pytest

FORK = multiprocessing.get_context("fork")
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


def in_child(job, *arguments):
    """Return the result of `job` from a silent process with its own temporary directory, or None if it dies."""

    def run():
        os.environ["PYTEST_DEBUG_TEMPROOT"] = directory
        for stream in (sys.stdout, sys.stderr):
            os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
        sender.send(job(*arguments))
        os._exit(0)  # A failed test may have left threads behind.

    receiver, sender = FORK.Pipe(duplex=False)
    with tempfile.TemporaryDirectory() as directory, receiver:
        child = FORK.Process(target=run)
        child.start()
        sender.close()
        try:
            return receiver.recv()
        except EOFError:
            return None
        finally:
            child.join()


def patch_and_test(path, candidates, arguments):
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
        with ProcessPoolExecutor(2, FORK) as pool:
            self._traces, control = pool.map(_trace, range(2))
        if self._traces and control:
            with ProcessPoolExecutor(_WORKERS, FORK) as pool:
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
        if not (patches := self._patches(mutant)):
            return None
        running = FORK.RawValue("i")
        if in_child(self._test, mutant.scope, patches, running):
            return True
        # The test that killed this mutant is the most likely to kill its neighbors.
        self._traces.sort(key=lambda trace: trace.index != running.value)
        return False

    def _patches(self, mutant):
        """Return the new code for each function that the mutant changes, or nothing if that is not enough."""
        if not mutant.statement:
            return {}
        codes = [*_nested_code(compile(mutant.source, self._path, "exec"))]
        patches = {}
        for function in self._functions:
            old = function.__code__
            if old.co_name == mutant.scope:
                matches = [code for code in codes if code.co_qualname == old.co_qualname]
                if [code.co_freevars for code in matches] != [old.co_freevars]:
                    return {}
                patches[function] = matches[0]
        return patches

    def _test(self, scope, patches, running):
        for function, code in patches.items():
            function.__code__ = code
        for trace in self._traces:
            if scope in trace.called:
                running.value = trace.index
                signal.alarm(round(_SLOWDOWN * trace.seconds) + _GRACE_SECONDS)
                if not self._passes(trace.index):
                    return False
        return True


def _trace(_copy):
    return in_child(_Patcher.current.trace)


def _survives(mutant):
    return _Patcher.current.survives(mutant)


def _nested_code(code):
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _nested_code(constant)
