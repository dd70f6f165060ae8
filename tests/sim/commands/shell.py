"""Run the real command line in this process, as if on a simulated host.

Only its contacts with the operating system are replaced. A command that sleeps lets the simulation run, and its control
socket leads to the simulated replica. It finds every RPC endpoint unreachable, so it can rely only on the guards.
"""

import io
import os
import sys
import time
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from functools import cache
from typing import NamedTuple

import pytest
from msgspec.structs import force_setattr
from typer.main import get_command

from cmkms.cli import chain_keys
from cmkms.cli.app import app
from cmkms.cli.commands.cluster import cluster
from cmkms.cli.terminal import CommandClock, CommandPrefix
from cmkms.core.guard import liveness_marker
from cmkms.nodes.rpc.endpoint import Endpoint, RpcError
from cmkms.problems import Verbatim
from cmkms.replica.control import client
from cmkms.replica.control.codec import encode_request
from cmkms.replica.home.guard_opening import SYSTEM_CLOCKS
from tests.sim.cluster.hosts import WALL_BEGINS

REQUEST_SECONDS = 0.001
_UPTIME_SECONDS = 1000.0


class Result(NamedTuple):
    has_succeeded: bool
    output: str


class Shell:
    """The operating system of all hosts. `host` is the one on which a command is running or a replica is starting."""

    def __init__(self, events, random):
        self._events = events
        self._random = random
        self.host = None

    def run(self, *words):
        output = io.StringIO()
        with redirect_stdout(output), redirect_stderr(output), pytest.raises(SystemExit) as ending:
            command_line().main([*map(str, words)], prog_name="cmkms")
        if "Usage:" in output.getvalue():
            raise AssertionError(output.getvalue())
        return Result(not ending.value.code, output.getvalue())

    @contextmanager
    def installed(self):
        system_wall = SYSTEM_CLOCKS.wall
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(time, "time", self.wall)
            patch.setattr(time, "monotonic", self._uptime)
            patch.setattr(time, "clock_gettime", lambda _clock: self._uptime())
            patch.setattr(time, "sleep", self._events.run)
            patch.setattr(os, "urandom", self._random.randbytes)
            patch.setattr(sys, "stdin", io.StringIO())
            patch.setattr(client, "_exchange", self._exchange)
            patch.setattr(Endpoint, "get", _unreachable)
            # No step loses unsynced data, so syncing would only cost time.
            for name in ("fsync", "fdatasync"):
                patch.setattr(os, name, lambda _descriptor: None)
            patch.setattr(liveness_marker, "marker_path", lambda file_id, _folder: self.host.memory / file_id.hex())
            for module in (chain_keys, cluster):
                patch.setattr(module, "harden_process", lambda: None)
            for name in [name for name in os.environ if name.startswith("CMKMS_")]:
                patch.delenv(name)
            # The commands keep these for the life of their process.
            patch.setattr(CommandClock, "_prompted_seconds", 0.0)
            patch.setattr(CommandPrefix, "before", "")
            patch.setattr(CommandPrefix, "after", "")
            force_setattr(SYSTEM_CLOCKS, "wall", self.wall)
            try:
                yield
            finally:
                force_setattr(SYSTEM_CLOCKS, "wall", system_wall)

    def wall(self):
        return WALL_BEGINS + self._events.now

    def _uptime(self):
        return _UPTIME_SECONDS + self._events.now

    def _exchange(self, _path, request, _deadline):
        self._events.run(REQUEST_SECONDS)
        if self.host is None or self.host.process is None:
            raise ConnectionRefusedError
        return self.host.process.answer(encode_request(request))


@cache
def command_line():
    return get_command(app)


def _unreachable(*_arguments, **_options):
    raise RpcError(Verbatim("the endpoint is unreachable"))
