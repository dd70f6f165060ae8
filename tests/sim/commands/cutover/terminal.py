"""Run commands that wait for the operator, so that other steps and other commands can happen meanwhile.

Each command has a thread, but only one thread runs at a time. A command gives way whenever it sleeps, makes a request
or has made something durable, which are the only points at which it can be interrupted or overtaken.
"""

import fcntl
import io
import os
import threading
import time
from contextlib import contextmanager, redirect_stderr, redirect_stdout

import pytest

from cmkms.core import files
from cmkms.replica.control.codec import encode_request
from cmkms.replica.control.requests import Activate, ExportKey, ReclaimKey
from tests.sim.commands.shell import REQUEST_SECONDS, Shell, command_line

_SYNC_SECONDS = 0.004
_DURABLE_REQUESTS = (Activate, ExportKey, ReclaimKey)


class _Abandoned(BaseException):
    """Unwinds the thread of a command once its sequence is over."""


class Terminal:
    """One command."""

    def __init__(self, shell, words):
        self.words = words
        self.output = io.StringIO()
        self.code = None
        """Its exit code, once it has one."""
        self.is_over = False
        """Whether it has exited or was killed."""
        self.after_step = {}
        """The action that follows each of its durable steps, by the step's number."""
        self.locks = set()
        """The descriptors on which it holds a lock."""
        self._shell = shell
        self._step_count = 0
        self._signal = None
        self._crash = None
        self._its_turn = threading.Semaphore(0)
        self._our_turn = threading.Semaphore(0)
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()
        shell.events.later(0, self._resume)

    def interrupt(self):
        """Press Ctrl-C."""
        self._signal = KeyboardInterrupt()

    def kill(self):
        """End the process without letting it clean up."""
        self.is_over = True
        while self.locks:
            fcntl.flock(self.locks.pop(), fcntl.LOCK_UN)

    def close(self):
        while self.code is None:
            self._signal = _Abandoned()
            self._switch()
        self._thread.join()

    def _resume(self):
        if not self.is_over:
            self._switch()
            if self._crash is not None:
                raise self._crash

    def _switch(self):
        self._shell.current = self
        with redirect_stdout(self.output), redirect_stderr(self.output):
            self._its_turn.release()
            self._our_turn.acquire()
        self._shell.current = None

    # The remaining methods run in the command's thread.

    def _run(self):
        self._its_turn.acquire()
        try:
            command_line().main([*map(str, self.words)], prog_name="cmkms")
        except SystemExit as ending:
            self.code = ending.code or 0
        except BaseException as error:  # noqa: BLE001 - the sequence reports it
            self.code = -1
            self._crash = error
        self.is_over = True
        self._our_turn.release()

    def pause(self, seconds):
        self._shell.events.later(seconds, self._resume)
        self._our_turn.release()
        self._its_turn.acquire()
        if (signal := self._signal) is not None:
            self._signal = None
            raise signal

    def note_durable_step(self):
        self._step_count += 1
        if action := self.after_step.get(self._step_count):
            self._shell.events.later(0, action)
        self.pause(_SYNC_SECONDS)


class Terminals(Shell):
    """A shell with several terminals. `on_request` is told of each control request before the replica handles it."""

    def __init__(self, events, random, on_request):
        super().__init__(events, random)
        self.events = events
        self.all = []
        self.current = None
        """The terminal whose command is executing, or None while the simulation or the replica is."""
        self._on_request = on_request

    @property
    def running(self):
        return [terminal for terminal in self.all if not terminal.is_over]

    def open(self, *words):
        self.all.append(Terminal(self, words))
        return self.all[-1]

    def pause(self, seconds):
        self.current.pause(seconds)

    @contextmanager
    def installed(self):
        write = files._write_synced
        lock = fcntl.flock
        close = os.close

        def write_dated(path, data, mode):
            write(path, data, mode)
            os.utime(path, (self.wall(), self.wall()))

        def note_sync(_directory):
            if self.current is not None:
                self.current.note_durable_step()

        def note_lock(descriptor, operation):
            lock(descriptor, operation)
            if self.current is not None:
                self.current.locks.add(descriptor)

        def note_close(descriptor):
            close(descriptor)
            if self.current is not None:
                self.current.locks.discard(descriptor)

        with super().installed(), pytest.MonkeyPatch.context() as patch:
            patch.setattr(time, "sleep", self.pause)
            patch.setattr(files, "_write_synced", write_dated)
            patch.setattr(files, "_sync_directory", note_sync)
            patch.setattr(fcntl, "flock", note_lock)
            patch.setattr(os, "close", note_close)
            try:
                yield
            finally:
                for terminal in self.all:
                    terminal.close()

    def _exchange(self, _path, request, _deadline):
        terminal = self.current
        terminal.pause(REQUEST_SECONDS)
        if self.host is None or self.host.process is None:
            raise ConnectionRefusedError
        self.current = None
        try:
            self._on_request(request)
            reply = self.host.process.answer(encode_request(request))
        finally:
            self.current = terminal
        if isinstance(request, _DURABLE_REQUESTS):
            terminal.note_durable_step()
        return reply
