"""The simulated hosts of a drill, each with a home directory, a loopback address and a cmkms service."""

import json
import re
import shutil
import signal
from pathlib import Path

from tests.process.drills.outcomes import DrillError, require, until
from tests.support.service import Service

_RAFT_PORT = 19430
HTTP_PORT = 18080
_RELAY_PORT = 26661


class Host(Service):
    """A loopback address, and the service that runs there in one version of cmkms, `program`."""

    def __init__(self, name, home, host, program):
        super().__init__(home, home.with_name(f"{home.name}.log"), f"{host}:{HTTP_PORT}")
        self.name = name
        self.host = host
        self.program = program

    @property
    def is_started(self):
        """Whether the service is supposed to be running."""
        return self.process is not None

    async def _start(self, *words):
        self._start_without_waiting(*words)
        await self._wait_for_status()

    def _start_without_waiting(self, *words):
        self.launch(*words, "--home", self.home, "--http-addr", self.http_addr, "--log-format", "plain")

    def _launch(self, arguments, log):
        return self.program.launch(arguments, log, log, self.home.parent)

    async def _wait_for_status(self):
        async def problem():
            return "" if await self.status() else f"{self.name} serves no status after its start"

        await until(problem)

    async def stop(self, how=signal.SIGTERM):
        try:
            await super().stop(how)
        except TimeoutError:
            raise DrillError(f"{self.name} does not stop on {how.name}") from None
        self.process = None

    async def kill(self):
        await self.stop(signal.SIGKILL)

    def require_alive(self):
        if self.is_started and not self.is_running:
            last_line = self.log_file.read_text().splitlines()[-1:]
            raise DrillError(f"{self.name} exited with status {self.process.poll()}: {last_line}")

    async def status(self):
        self.require_alive()
        return await super().status()


class Relay(Host):
    @property
    def address(self):
        return f"{self.host}:{_RELAY_PORT}"

    async def start(self, node, node_rpc, pub_key, machines):
        pins = [f"--replica={machine.name}#{machine.fingerprint}" for machine in machines]
        flags = ("--node", node, "--node-rpc", node_rpc, "--listen", self.address, "--pub-key", pub_key)
        await self._start("relay", *flags, *pins)


class Machine(Host):
    """The host of one replica."""

    def __init__(self, name, home, host, program):
        super().__init__(name, home, host, program)
        self.fingerprint = ""
        self.snapshot = home.with_name(f"{home.name}.snapshot")
        self._config = home / "config.toml"
        self._markers = set()

    @property
    def raft_address(self):
        return f"{self.host}:{_RAFT_PORT}"

    @property
    def peer(self):
        return f"{self.name}={self.raft_address}"

    @property
    def line(self):
        return f"{self.peer}#{self.fingerprint}"

    async def start(self, *flags):
        await self._start("start", *flags)

    def start_waiting(self):
        """Start an invited replica, which serves no status until it has its settings."""
        self._start_without_waiting("start")

    async def stop(self, how=signal.SIGTERM):
        await super().stop(how)
        self._markers |= self.liveness_markers()

    async def power_off(self):
        """Kill the replica and clear its liveness markers, as a power failure would."""
        await self.kill()
        for marker in self._markers:
            marker.unlink(missing_ok=True)

    async def chain_statuses(self):
        status = await self.status() or {"chains": []}
        return {chain["chain_id"]: chain for chain in status["chains"]}

    async def chain_status(self, chain_id):
        """Return one chain's section of the status, or None."""
        return (await self.chain_statuses()).get(chain_id)

    def take_snapshot(self):
        """Copy the disk at one instant, as a hypervisor does."""
        shutil.rmtree(self.snapshot, ignore_errors=True)
        self.process.send_signal(signal.SIGSTOP)
        try:
            while _state_of(self.process.pid) not in "TZ":
                pass
            shutil.copytree(self.home, self.snapshot, ignore=_sockets)
        finally:
            self.process.send_signal(signal.SIGCONT)

    def restore_snapshot(self):
        shutil.rmtree(self.home)
        shutil.copytree(self.snapshot, self.home)

    def restore_backup(self):
        """Leave only what a current backup holds, which excludes data/."""
        shutil.rmtree(self.home / "data")

    def has_secret(self, name):
        return (self.home / name).exists()

    def install_secret(self, name, content):
        path = self.home / name
        path.touch(0o600)
        path.write_text(content)

    def edit_config(self, pattern, replacement):
        """Replace the first match of a regular expression in config.toml."""
        edited, count = re.subn(pattern, replacement, self._config.read_text(), count=1, flags=re.MULTILINE)
        require(count, f"{self._config} has no {pattern}")
        draft = self._config.with_suffix(".draft")
        draft.touch(0o600)
        draft.write_text(edited)
        draft.replace(self._config)

    def configure(self, table, key, value):
        """Add a setting to a table in config.toml, unless it is already present."""
        content = self._config.read_text()
        if re.search(rf"^{key} =", content, re.MULTILINE):
            return
        header = f"[{table}]"
        line = f"{key} = {json.dumps(value)}"
        if header in content.splitlines():
            self.edit_config(rf"^{re.escape(header)}$", f"{header}\n{line}")
        else:
            self.edit_config(r"\Z", f"\n{header}\n{line}\n")

    def set_peers(self, lines):
        self.edit_config(r"^peer = \[[^]]*\]", f"peer = {json.dumps(lines)}")


def _state_of(pid):
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]


def _sockets(directory, names):
    return [name for name in names if Path(directory, name).is_socket()]
