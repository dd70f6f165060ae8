"""Run cmkms as a subprocess, as an operator would: create its home, then start, kill and restart it.

The demo, benchmarks and tests use it standalone or as part of a cluster (see `signer_cluster.py`). It imports nothing
from the signer and relies only on the process, its files and its HTTP endpoint.
"""

import atexit
import base64
import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Mapping, Sequence
from http.client import HTTPException
from pathlib import Path
from typing import IO, Final, Protocol

from judge.replica_status import ReplicaStatus, parse_status

__all__ = [
    "CMKMS",
    "CmkmsProcess",
    "RunningProgram",
    "SignerProcessError",
    "environment",
    "free_port",
    "launch",
    "reserved_port",
    "run_cmkms",
]

CMKMS: Final = (sys.executable, "-m", "cmkms")

_COMMAND_SECONDS: Final = 90.0
_STOP_SECONDS: Final = 5.0
_HTTP_SECONDS: Final = 1.0
_MAX_STATUS_BYTES: Final = 1 << 20
"""Size limit for a status response. A real response is only a few kilobytes."""
_LOG_TAIL_LINES: Final = 30
_POLL_SECONDS: Final = 0.01
_EXIT_POLL_SECONDS: Final = 0.002
_EXIT_POLL_SHARE: Final = 0.05
"""The longer a process takes to exit, the less often it is polled. This is the relative error of the measured time."""

_HTTP: Final = urllib.request.build_opener(urllib.request.ProxyHandler({}))
"""An opener that ignores the host's proxy settings, so that loopback requests go directly to the replica."""

_reserved: list[socket.socket] = []
"""Sockets that hold the ports returned by `free_port`."""


@atexit.register
def _release_ports() -> None:
    for reserved in _reserved:
        reserved.close()


class SignerProcessError(RuntimeError):
    """A cmkms command failed or the signer did not start. The message includes its output."""


def reserved_port() -> socket.socket:
    """Return a socket that reserves a loopback port until it is closed.

    The socket is bound but not listening, so connections are refused and the kernel does not assign it as an ephemeral
    port. A server can still listen on it with `SO_REUSEADDR`.
    """
    reserved = socket.socket()
    reserved.bind(("127.0.0.1", 0))
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    return reserved


def free_port() -> int:
    """Return a loopback port that stays reserved for the life of this process."""
    reserved = reserved_port()
    _reserved.append(reserved)
    port: int = reserved.getsockname()[1]
    return port


class RunningProgram(Protocol):
    """The subset of `subprocess.Popen` that is needed to control a process."""

    @property
    def pid(self) -> int:
        """The process ID."""
        ...

    def poll(self) -> int | None:
        """Return the exit code (negative for a signal), or None if the process is still running."""
        ...

    def wait(self) -> int:
        """Wait for the process to exit and return its exit code."""
        ...

    def send_signal(self, sig: int, /) -> None:
        """Send a signal, unless the process has exited."""
        ...

    def kill(self) -> None:
        """Send SIGKILL, unless the process has exited."""
        ...


def launch(
    program: Sequence[str],
    arguments: Sequence[str],
    out: IO[bytes],
    errors: IO[bytes],
    extra_env: Mapping[str, str] = frozendict(),
) -> RunningProgram:
    """Start a program with `extra_env` added to its environment. Tests substitute a faster launcher."""
    return subprocess.Popen(  # noqa: S603 - trusted programs, and no shell
        [*program, *arguments],
        stdin=subprocess.DEVNULL,
        stdout=out,
        stderr=errors,
        env=environment() | extra_env,
        process_group=0,
    )


def environment() -> dict[str, str]:
    """Return the current environment without any cmkms settings."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("CMKMS_", "COMETKMS_"))}


def run_cmkms(*arguments: str, **extra_env: str) -> str:
    """Run a `cmkms` command and return its stdout, raising `SignerProcessError` if it fails."""
    with tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as errors:
        process = launch(CMKMS, arguments, out, errors, extra_env)
        try:
            _wait_for_exit(process, _COMMAND_SECONDS)
        finally:
            process.kill()
        code = process.wait()
        stdout = _read_output(out)
        stderr = _read_output(errors)
    if code:
        raise SignerProcessError(f"`cmkms {' '.join(arguments)}` exited with code {code}\n{stdout}{stderr}")
    return stdout


def _read_output(file: IO[bytes]) -> str:
    file.seek(0)
    return file.read().decode(errors="replace")


class CmkmsProcess:
    """One replica of one chain, with its `home` and `cmkms.log` in `directory`.

    `peers` holds the `--peer` values for `init` and `start`, including the replica's own. If it is empty, the config
    file decides, and a new home is standalone. The replica is told to accept an unsafe disk, because tests and demos
    use temporary directories, which may not be durable. Never do this for a real validator.
    """

    def __init__(
        self, directory: Path, chain_id: str, validator_addrs: Sequence[str], *, replica_id: str = "node-0"
    ) -> None:
        self.id = replica_id
        self.chain_id = chain_id
        self.home = directory / "home"
        self.log_file = directory / "cmkms.log"
        self.http_addr = f"127.0.0.1:{free_port()}"
        self.raft_addr = f"127.0.0.1:{free_port()}"
        self.peers: tuple[str, ...] = ()
        self.program: tuple[str, ...] = CMKMS
        """The command to run. Fault injection tests substitute a wrapper."""
        self._directory = directory
        self._validator_addrs = tuple(validator_addrs)
        self._process: RunningProgram | None = None
        self._was_started = False

    @property
    def key_file(self) -> Path:
        """The path of the consensus key."""
        return self.home / "priv" / "priv_validator_key.json"

    @property
    def guard_file(self) -> Path:
        """The path of the chain's guard file."""
        return self.home / "data" / self.chain_id / "guard"

    def initialize(self, key_file: Path | None = None) -> bytes:
        """Create the home, install a consensus key and return its 32-byte public key.

        The key is read from `key_file`, in CometBFT's format, or else generated. Raises `SignerProcessError` on
        failure.
        """
        self.create_home()
        if key_file is None:
            self.command("key", "generate", "--home", str(self.home))
        else:
            self.install_key(key_file)
        return self.pub_key()

    def create_home(self) -> None:
        """Run `cmkms init`, as a standalone replica if `peers` is empty. Raises `SignerProcessError` on failure."""
        self._directory.mkdir(parents=True, exist_ok=True)
        addresses = _repeat_flag("--validator-addr", self._validator_addrs)
        membership = _repeat_flag("--peer", self.peers) if self.peers else ["--standalone"]
        self.command(
            *("init", "--home", str(self.home), "--id", self.id, "--raft-addr", self.raft_addr),
            *("--http-addr", self.http_addr, "--chain-id", self.chain_id, *addresses),
            *membership,
        )

    def install_key(self, key_file: Path) -> None:
        """Copy a consensus key into the home."""
        self.key_file.touch(0o600)
        self.key_file.write_bytes(key_file.read_bytes())

    def pub_key(self) -> bytes:
        """Return the 32-byte public key from the key file in the home."""
        key = json.loads(self.key_file.read_text())
        return base64.b64decode(key["pub_key"]["value"])

    def start(self, *, never_signed: bool | None = None) -> None:
        """Start the replica, without waiting.

        `--never-signed` activates the chain with a new key. By default, only the first start passes it. Set
        `never_signed` to override that.
        """
        if self.alive:
            raise SignerProcessError(f"{self.id} is already running")
        if never_signed is None:
            never_signed = not self._was_started
        arguments = ["start", "--home", str(self.home), "--http-addr", self.http_addr, "--allow-unsafe-disk"]
        if never_signed:
            arguments += ["--never-signed", self.chain_id]
        arguments += _repeat_flag("--peer", self.peers)
        self._directory.mkdir(parents=True, exist_ok=True)
        with self.log_file.open("ab") as log:
            self._process = self._launch(arguments, log)
        self._was_started = True

    def wait_healthy(self, seconds: float) -> None:
        """Wait for `/healthz` to succeed, or raise `SignerProcessError` with the log tail after `seconds`."""
        deadline = time.monotonic() + seconds
        while not self.healthy():
            if not self.alive or time.monotonic() > deadline:
                raise SignerProcessError(f"{self.id} is not healthy (alive: {self.alive})\n{self.log_tail()}")
            time.sleep(_POLL_SECONDS)

    def healthy(self) -> bool:
        """Return True if `/healthz` responds with `ok`."""
        return self._get("/healthz") == b"ok"

    def status(self) -> ReplicaStatus | None:
        """Fetch `/status`, or return None if there is no response within a second.

        Raises:
            ValueError: If the response is not a valid status.
        """
        body = self._get("/status")
        return None if body is None else parse_status(body)

    @property
    def alive(self) -> bool:
        """Whether the process is running or paused."""
        return self._process is not None and self._process.poll() is None

    @property
    def pid(self) -> int:
        """The process ID. Raises `SignerProcessError` if the replica was never started."""
        if self._process is None:
            raise SignerProcessError(f"{self.id} was never started")
        return self._process.pid

    @property
    def exit_code(self) -> int | None:
        """The last exit code (negative for a signal), or None if the replica is running or was never started."""
        return None if self._process is None else self._process.poll()

    def kill(self) -> None:
        """Simulate a crash with SIGKILL."""
        self._stop(signal.SIGKILL)

    def terminate(self) -> float:
        """Shut down gracefully with SIGTERM (SIGKILL after five seconds) and return the seconds it took."""
        return self._stop(signal.SIGTERM)

    def pause(self) -> None:
        """Suspend the process with SIGSTOP, leaving its sockets open."""
        os.kill(self.pid, signal.SIGSTOP)

    def resume(self) -> None:
        """Resume a paused process with SIGCONT."""
        if self.alive:
            os.kill(self.pid, signal.SIGCONT)

    def log_tail(self) -> str:
        """Return the last lines of the log."""
        if not self.log_file.exists():
            return ""
        lines = self.log_file.read_text(errors="replace").splitlines()
        return "\n".join(lines[-_LOG_TAIL_LINES:])

    def command(self, *arguments: str) -> str:
        """Run a `cmkms` command and return its stdout, raising `SignerProcessError` if it fails."""
        return run_cmkms(*arguments)

    def _get(self, path: str) -> bytes | None:
        with (
            contextlib.suppress(OSError, HTTPException),
            _HTTP.open(f"http://{self.http_addr}{path}", timeout=_HTTP_SECONDS) as response,
        ):
            body = bytes(response.read(_MAX_STATUS_BYTES))
            # If the replica dies mid-response, `read(n)` returns a truncated body without raising an error.
            return None if response.length else body
        return None

    def _launch(self, arguments: Sequence[str], log: IO[bytes]) -> RunningProgram:
        return launch(self.program, arguments, log, log)

    def _stop(self, stop_signal: signal.Signals) -> float:
        started_at = time.monotonic()
        process = self._process  # another thread may restart the replica
        if process is None:
            return 0.0
        if process.poll() is None:
            process.send_signal(stop_signal)
        if not _wait_for_exit(process, _STOP_SECONDS):
            process.kill()
        process.wait()
        return time.monotonic() - started_at


def _repeat_flag(flag: str, values: Sequence[str]) -> list[str]:
    return [part for value in values for part in (flag, value)]


def _wait_for_exit(process: RunningProgram, seconds: float) -> bool:
    """Wait up to `seconds` for a process to exit, and return whether it did.

    We poll, because `Popen.wait` with a timeout is only accurate to 50 ms and some Pythons lack `os.pidfd_open`.
    """
    started_at = time.monotonic()
    while process.poll() is None:
        waited = time.monotonic() - started_at
        if waited > seconds:
            return False
        time.sleep(max(_EXIT_POLL_SECONDS, waited * _EXIT_POLL_SHARE))
    return True
