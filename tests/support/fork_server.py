"""Start `cmkms` by forking a process that has already imported its modules, which saves about a second each time.

The real command line runs in its own process, optionally with injected crashes or lost writes. Run as a program, this
file is the fork server. Imported as a module, it is the client, whose `launch` replaces `judge.signer_process.launch`.
"""

import atexit
import ctypes
import gc
import json
import os
import pkgutil
import select
import signal
import socket
import subprocess
import sys
import threading
import time
from contextlib import suppress
from functools import cache
from importlib import import_module
from itertools import count
from pathlib import Path
from stat import S_ISREG
from tempfile import TemporaryFile

from judge.signer_cluster import CmkmsCluster
from judge.signer_process import CMKMS, CmkmsProcess, environment
from judge.signer_process import launch as launch_anew

_LATE = (
    "anyio._backends._asyncio",
    "cmkms.replica.control.client",
    "cryptography.hazmat.backends.openssl.backend",
    "encodings.idna",
    "httpcore",
    "importlib.readers",
    "rich.table",
    "typer._adapters",
)
"""Modules that replicas or commands import lazily."""
_READ_AT_STARTUP = ("PYTHON", "SSL_CERT_")
"""The prefixes of the environment variables that the fork server has already read."""
_REQUEST_BYTES = 1 << 17
_SYS_PIDFD_OPEN = 434
"""The same on every architecture that cmkms supports."""
_status = []
"""In a forked process, the command's exit status once it has finished."""
_skips_teardown = [False]
"""In a forked process, whether `_exit_without_teardown` applies."""
_REPOSITORY = Path(__file__).resolve().parents[2]


def launch(
    program,
    arguments,
    out,
    errors,
    more=frozendict(),
    **harm,
):
    """Like `judge.signer_process.launch`, but fork if the program is plain cmkms and `more` can still take effect.

    By default, only a service, whose two streams go to one log, tears down its modules when it exits.
    """
    if program != CMKMS or any(name.startswith(_READ_AT_STARTUP) for name in more):
        return launch_anew(program, arguments, out, errors, more)
    harm.setdefault("skips_teardown", out is not errors)
    return _server().start(arguments, out, errors, environment() | more, Path.cwd(), harm)


def run(*words, stdout=None, stderr=None, **variables):
    """Run a command to its end with these environment variables, and capture each stream that is not given a file."""
    with TemporaryFile("w+") as out, TemporaryFile("w+") as errors:
        process = launch(CMKMS, [*map(str, words)], stdout or out, stderr or errors, variables)
        code = process.wait()
        out.seek(0)
        errors.seek(0)
        return subprocess.CompletedProcess(words, code, out.read(), errors.read())


class ForkServer:
    """A client for the fork server. `source` is an optional directory with another version of cmkms to run."""

    def __init__(self, source=None):
        self._lock = threading.Lock()
        self._socket, far = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with far:
            command = [
                sys.executable,
                "-m",
                "tests.support.fork_server",
                str(far.fileno()),
                *([source] if source else []),
            ]
            process = subprocess.Popen(command, pass_fds=[far.fileno()], process_group=0, cwd=_REPOSITORY)
        atexit.register(process.wait)
        atexit.register(self._socket.close)

    def start(self, arguments, out, errors, variables, directory, harm=frozendict()):
        """Run `cmkms` and return its process. If `errors` is a terminal, it is also the standard input."""
        request = {"start": arguments, "environment": variables, "directory": str(directory), "harm": dict(harm)}
        return _Child(self, self.ask(request, out.fileno(), errors.fileno()))

    def ask(self, request, *descriptors):
        with self._lock:
            socket.send_fds(self._socket, [json.dumps(request).encode()], descriptors)
            return int(self._socket.recv(_REQUEST_BYTES))


_one_server = threading.Lock()


def _server():
    """Return the shared client. All processes have the same parent, which is the only one that can reap them."""
    with _one_server:
        return _begin()


_begin = cache(ForkServer)


def _pidfd_open(pid):
    """Make the system call directly, because some builds of Python lack `os.pidfd_open`."""
    descriptor = ctypes.CDLL(None, use_errno=True).syscall(_SYS_PIDFD_OPEN, pid, 0)
    assert descriptor >= 0, os.strerror(ctypes.get_errno())
    return descriptor


class _Child:
    """A forked process with the `subprocess.Popen` interface. Its PID is not reused until it is reaped."""

    def __init__(self, server, pid):
        self._server = server
        self.pid = pid
        self._ended = _pidfd_open(pid)
        self._code = None
        self._lock = threading.Lock()

    def poll(self):
        with self._lock:
            if self._code is None and select.select([self._ended], [], [], 0)[0]:
                self._code = os.waitstatus_to_exitcode(self._server.ask({"wait": self.pid}))
                os.close(self._ended)
            return self._code

    def wait(self):
        while (code := self.poll()) is None:
            select.select([self._ended], [], [])
        return code

    def send_signal(self, sig, /):
        if self.poll() is None:
            os.kill(self.pid, sig)

    def kill(self):
        self.send_signal(9)


class FaultyReplica(CmkmsProcess):
    """A replica that supports disk fault injection from the moment it starts."""

    dies_at = 0
    """When its next process kills itself, counting points before and after each disk operation. 0 means never."""
    forgets_after = 0
    """How many writes to existing files succeed before the rest are silently dropped. 0 disables this."""

    def _launch(self, arguments, log):
        harm = {"dies_at": self.dies_at, "forgets_after": self.forgets_after}
        return launch(self.program, arguments, log, log, **harm)


class FaultyCluster(CmkmsCluster):
    """A cluster whose replicas support disk fault injection."""

    replica_type = FaultyReplica


def _serve(asked):
    while True:
        data, descriptors, _, _ = socket.recv_fds(asked, _REQUEST_BYTES, 2)
        if not data:
            return
        request = json.loads(data)
        if "wait" in request:
            _, answer = os.waitpid(request["wait"], 0)
        else:
            answer = os.fork()
            if answer == 0:
                asked.close()
                _become(request, descriptors)
            for descriptor in descriptors:
                os.close(descriptor)
        asked.send(str(answer).encode())


def _become(request, descriptors):
    """Run `cmkms` in the forked child, in its own process group as under a service manager."""
    os.setpgid(0, 0)
    os.chdir(request["directory"])
    os.environ.clear()
    os.environ.update(request["environment"])
    stdin = os.dup(descriptors[1]) if os.isatty(descriptors[1]) else os.open(os.devnull, os.O_RDONLY)
    for number, descriptor in enumerate((stdin, *descriptors)):
        os.dup2(descriptor, number)
        os.close(descriptor)
    # The inherited streams assume regular files, in which they can seek.
    if not all(S_ISREG(os.fstat(number).st_mode) for number in (1, 2)):
        sys.stdin = os.fdopen(0, closefd=False)
        sys.stdout = os.fdopen(1, "w", closefd=False)
        sys.stderr = os.fdopen(2, "w", buffering=1, closefd=False)
    _shorten_life(request["harm"].get("dies_at", 0))
    _lose_writes(request["harm"].get("forgets_after", 0))
    _slow_down_syncs(request["harm"].get("slow_disk_marker"))
    _skips_teardown[0] |= request["harm"].get("skips_teardown", False)
    sys.argv[:] = ["cmkms", *request["start"]]
    from cmkms.__main__ import main  # noqa: PLC0415 - only the fork server needs it

    try:
        main()
    except SystemExit as end:
        _status.append(end.code)
        raise
    raise SystemExit(0)


def _slow_down_syncs(marker):
    """Make every sync slow for as long as the file `marker` exists."""
    sync = os.fdatasync

    def slow_sync(descriptor):
        if os.access(marker, os.F_OK):
            time.sleep(0.75)
        sync(descriptor)

    if marker:
        os.fdatasync = slow_sync


def _exit_without_teardown():
    """Skip module teardown, which would copy every page that this process shares with its parent.

    Teardown accounts for much of a short command's run time. Services and the command matrix keep it, to show the
    warnings that it prints.
    """
    if _skips_teardown[0] and _status and isinstance(_status[0], int | None):
        with suppress(OSError, ValueError):
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(_status[0] or 0)


def _shorten_life(moment):
    """Arrange for SIGKILL at the given point, counting before and after each disk operation."""
    moments = count(1)

    def pass_one():
        if next(moments) == moment:
            os.kill(os.getpid(), signal.SIGKILL)

    def mortal(operation):
        def run(*args, **kwargs):
            pass_one()
            result = operation(*args, **kwargs)
            pass_one()
            return result

        return run

    for name in ("pwrite", "fdatasync", "fsync", "replace", "rename", "unlink") if moment else ():
        setattr(os, name, mortal(getattr(os, name)))


def _lose_writes(kept):
    write = os.pwrite
    writes = count(1)
    if kept:
        os.pwrite = lambda fd, data, at: write(fd, data, at) if next(writes) <= kept else len(data)


def _fill_caches():
    """Do the slow work that every process would repeat: compile the pages, and read the manual and the trusted CAs."""
    next(import_module("cmkms.problems.manual").entries())
    for name in ("cmkms.diagnosis.views.page", "cmkms.secrets.server.app"):
        page = import_module(name)
        page.load_template(Path(page.__file__).with_name("page.html"))
    import_module("cmkms.secrets.http_client").new_http()
    import_module("cmkms.common.preload").preload()


if __name__ == "__main__":
    gc.disable()  # The imports leave next to no garbage.
    if source := sys.argv[2:]:
        sys.path[:0] = source
        _skips_teardown[0] = True
    atexit.register(_exit_without_teardown)  # registered first, so it runs after all other handlers
    with suppress(ModuleNotFoundError):  # the previous release has none
        import_module("cmkms.unused_imports").defer_unused_imports()
    from cmkms import cli

    commands = (module.name for module in pkgutil.walk_packages(cli.__path__, "cmkms.cli."))
    for name in (
        "cmkms.__main__",
        "cmkms.diagnosis.views.routes",
        "cmkms.monitoring.http.app",
        "cmkms.monitoring.http.server",
        "cmkms.daemon.process",
        *commands,
        *_LATE,
    ):
        with suppress(ModuleNotFoundError):  # another version may have a different module layout
            import_module(name)
    with suppress(ImportError, AttributeError):
        _fill_caches()
    gc.freeze()
    gc.enable()
    _serve(socket.socket(fileno=int(sys.argv[1])))
