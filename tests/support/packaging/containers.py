"""A minimal container runtime, on which the Compose and Kubernetes emulations run their services. Requires root.

A container has its own mount, PID and UTS namespaces, and an overlay over an image from `dockerfile_steps.py`. All
networks exist only inside namespaces that the test created.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from ipaddress import IPv4Interface
from pathlib import Path
from typing import NamedTuple

import msgspec

from tests.support.machines import inside, why_none
from tests.support.packaging.dockerfile_steps import HOST_DIRECTORIES, SEARCH_PATH, Stage, why_not_here
from tests.support.timeouts import wait_until, within

Result = subprocess.CompletedProcess[str]
SUCCESS: Result = subprocess.CompletedProcess((), 0, "", "")
COMMAND_SECONDS = within(90.0)
DEFAULT_CAPABILITIES = frozenset({"CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "NET_RAW", "SETGID", "SETUID"})
"""A subset of the capabilities that Docker grants by default."""
_RESTART_SECONDS = 0.5


class NotEmulatedError(Exception):
    """A file or command uses a feature that the emulation does not implement, so running it would prove nothing."""


def why_no_containers() -> str:
    """Return the reason that containers cannot run on this host, or an empty string if they can."""
    missing = [program for program in ("nft", "prlimit", "setpriv", "sysctl") if shutil.which(program) is None]
    return why_not_here() or why_none() or (f"needs {', '.join(missing)}" if missing else "")


def decode[T](document: object, schema: type[T]) -> T:
    """Convert a document to a schema, raising NotEmulatedError for any key or value that the schema lacks."""
    try:
        return msgspec.convert(document, schema)
    except msgspec.ValidationError as error:
        raise NotEmulatedError(str(error)) from None


class Namespace:
    """A network namespace that starts with only a loopback interface, and lasts until `cleanup` is closed."""

    def __init__(self, cleanup: ExitStack) -> None:
        command = ["unshare", "--net", "sh", "-ec", "ip link set lo up; echo up; exec cat"]
        holder = cleanup.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        cleanup.callback(holder.kill)
        assert holder.stdout.readline() == b"up\n"
        self.pid = holder.pid
        self._cleanup = cleanup

    def run(self, *lines: str) -> None:
        subprocess.run(inside(self.pid, "sh", "-ec", "\n".join(lines)), check=True, timeout=COMMAND_SECONDS)

    def add_bridge(self, name: str, address: str) -> None:
        # Without a fixed MAC address, a bridge changes its own whenever a port comes or goes.
        create = f"ip link add {name} address {_mac(address)} up type bridge"
        self.run(create, f"ip address add {address} dev {name}")

    def attach(self, host: Namespace, bridge: str, address: str, mac: str | None = None) -> None:
        """Connect this namespace to a bridge in `host`."""
        port = f"v{IPv4Interface(address).packed.hex()}"
        host.run(f"ip link add {port} master {bridge} up type veth peer {bridge} netns {self.pid}")
        self._cleanup.callback(host.run, f"ip link delete {port}")
        self.run(f"ip address add {address} dev {bridge}", f"ip link set {bridge} address {mac or _mac(address)} up")


def _mac(address: str) -> str:
    return f"02:42:{IPv4Interface(address).packed.hex(':')}"


class Mount(NamedTuple):
    source: Path
    target: str
    read_only: bool = False


@dataclass(frozen=True, kw_only=True)
class Spec:
    """What to run in a container, and how to confine it."""

    image: Stage
    command: Sequence[str]
    network: Namespace
    hostname: str
    user: str
    mounts: Sequence[Mount]
    capabilities: frozenset[str]
    read_only: bool
    no_new_privileges: bool
    memory_mib: int | None
    """A limit that the main process's peak usage is checked against when the container is stopped."""
    restarts: bool
    """Whether the command is restarted whenever it exits."""
    grace_seconds: int
    group: int | None = None
    environment: Mapping[str, str] = field(default_factory=dict)
    limits: Mapping[str, int] = field(default_factory=dict)


class Container:
    """A container whose scratch files and log are in `directory`."""

    def __init__(self, spec: Spec, directory: Path) -> None:
        self._spec = spec
        self._log = directory / f"{spec.hostname}.log"
        self._scratch = Path(tempfile.mkdtemp(dir=directory, prefix="container-"))
        self._pid_file = self._scratch.with_suffix(".pid")
        self._stopping = threading.Event()
        self._supervisor = threading.Thread(target=self._supervise, daemon=True)

    def run(self, typed: str = "") -> Result:
        """Run the command in the foreground, with `typed` as its input."""
        return _finish(self._launcher(), typed)

    def start(self) -> None:
        self._supervisor.start()
        wait_until(self._pid_file.exists, what="the container starts", logs=self._log.read_text)

    def execute(self, command: Sequence[str], typed: str = "") -> Result:
        """Run another command in the running container."""
        try:
            pid = self._pid_file.read_text()
        except FileNotFoundError:
            return subprocess.CompletedProcess(command, 1, "", "the container is restarting")
        enter = ["nsenter", f"--target={pid}", "--mount", "--net", "--pid", "--uts"]
        return _finish([*enter, *self._confined(command)], typed)

    def stop(self) -> None:
        """Send SIGTERM, followed by SIGKILL after the grace period."""
        self._stopping.set()
        peak = None
        number = signal.SIGTERM
        while self._supervisor.is_alive():
            with suppress(FileNotFoundError, ProcessLookupError):  # It has exited, or is about to restart.
                pid = int(self._pid_file.read_text())
                peak = re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
                os.kill(pid, number)
            self._supervisor.join(self._spec.grace_seconds)
            number = signal.SIGKILL
        if peak and self._spec.memory_mib:
            assert int(peak[1]) <= self._spec.memory_mib * 1024, f"{self._spec.hostname} exceeded its memory limit"

    def _supervise(self) -> None:
        with self._log.open("a") as log:
            while True:
                subprocess.run(self._launcher(), stdin=subprocess.DEVNULL, stdout=log, stderr=log, check=False)
                self._pid_file.unlink(missing_ok=True)
                if not self._spec.restarts or self._stopping.wait(_RESTART_SECONDS):
                    return

    def _launcher(self) -> list[str]:
        spec = self._spec
        scratch = shlex.quote(str(self._scratch))
        pid_file = shlex.quote(str(self._pid_file))
        lines = [f"mount -t tmpfs tmpfs {scratch}", f"cd {scratch}"]
        for number, (lower, target) in enumerate(((spec.image.root, "root"), ("/etc", "root/etc"))):
            options = shlex.quote(f"lowerdir={lower},upperdir=upper{number},workdir=work{number}")
            lines += [f"mkdir -p upper{number} work{number} {target}", f"mount -t overlay -o {options} none {target}"]
        lines += [
            "mkdir -p root/var/run",
            "rm -f root/etc/resolv.conf",
            "mount --rbind /dev root/dev",
            "mount -t tmpfs tmpfs root/dev/shm",
            "mount -t proc proc root/proc",
            f"echo {shlex.quote(spec.hostname)} >/proc/sys/kernel/hostname",
        ]
        programs = [*(Path("/", name) for name in HOST_DIRECTORIES if name != "etc"), Path(sys.base_prefix)]
        base = [Mount(path, str(path), read_only=True) for path in programs if path.is_dir() and not path.is_symlink()]
        for mount in (*base, *spec.mounts):
            source = shlex.quote(str(mount.source))
            target = shlex.quote(f"root{mount.target}")
            create = "mkdir -p" if mount.source.is_dir() else "install -D -m 0644 /dev/null"
            mode = "ro" if mount.read_only else "rw"
            lines += [f"[ -e {target} ] || {create} {target}", f"mount -o bind,{mode} {source} {target}"]
        if spec.read_only:
            lines += [f"mount -o remount,bind,ro {target}" for target in ("root", "root/etc")]
        # /proc is still the host's, so this is the PID by which the host knows the container.
        lines += ["read pid _ </proc/self/stat", f"printf $pid >{pid_file}.new", f"mv {pid_file}.new {pid_file}"]
        lines.append(f"exec {shlex.join(self._confined(spec.command))}")
        unshare = ["unshare", "--mount", "--uts", "--pid", "--kill-child"]
        return inside(spec.network.pid, "setpriv", "--pdeathsig=KILL", *unshare, "sh", "-ec", "\n".join(lines))

    def _confined(self, command: Sequence[str]) -> list[str]:
        spec = self._spec
        user, group = spec.user.split(":")
        words = ["prlimit", *(f"--{name}={value}" for name, value in spec.limits.items())]
        words += ["chroot", str(self._scratch / "root"), "setpriv", "--pdeathsig=keep"]
        words += [f"--reuid={user}", f"--regid={group}", f"--groups={spec.group or group}"]
        words.append("--bounding-set=-all" + "".join(f",+{name.lower()}" for name in spec.capabilities))
        words += ["--no-new-privs"] if spec.no_new_privileges else []
        environment = {"PATH": SEARCH_PATH, **spec.image.environment, **spec.environment}
        words += ["env", "-i", f"--chdir={spec.image.directory}", *map("=".join, environment.items())]
        return [*words, *command]


def _finish(command: Sequence[str], typed: str) -> Result:
    return subprocess.run(command, input=typed, capture_output=True, text=True, timeout=COMMAND_SECONDS, check=False)


def write_hosts(file: Path, addresses: Mapping[str, str]) -> None:
    """Update a hosts file that stands in for DNS, without replacing or emptying it, because containers are using it."""
    text = "".join(f"{address} {name}\n" for name, address in {"localhost": "127.0.0.1", **addresses}.items())
    file.touch()
    file.chmod(0o644)
    with file.open("r+") as hosts:
        hosts.write(text.ljust(file.stat().st_size))
