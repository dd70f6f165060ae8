"""The simulated hosts of a drill, each with a home directory, a loopback address and a cmkms service."""

import asyncio
import json
import re
import shutil
import signal
from pathlib import Path

from judge.guard_files import read_watermark
from tests.process.drills.outcomes import DEADLINE_SECONDS, DrillError, require, until
from tests.process.drills.program import exit_status
from tests.support.liveness_markers import marker_path

_RAFT_PORT = 19430
HTTP_PORT = 18080
_RELAY_PORT = 26661


class Service:
    """A long-running cmkms process with an HTTP status."""

    def __init__(self, name, home, host, program):
        self.name = name
        self.home = home
        self.host = host
        self.program = program
        self.log = home.with_name(f"{home.name}.log")
        self._process = None

    @property
    def is_started(self):
        """Whether the service is supposed to be running."""
        return self._process is not None

    async def _start(self, *words):
        flags = ("--home", self.home, "--http-addr", f"{self.host}:{HTTP_PORT}", "--log-format", "plain")
        self._spawn(*words, *flags)
        await self._wait_for_status()

    def _spawn(self, *words):
        with self.log.open("ab") as log:
            self._process = self.program.launch(words, log, log, self.home.parent)

    async def _wait_for_status(self):
        async def problem():
            return "" if await self.status() else f"{self.name} serves no status after its start"

        await until(problem)

    async def stop(self, how=signal.SIGTERM):
        if self._process is None:
            return
        self._process.send_signal(how)
        try:
            await asyncio.wait_for(exit_status(self._process), DEADLINE_SECONDS)
        except TimeoutError:
            raise DrillError(f"{self.name} does not stop on {how.name}") from None
        self._process = None

    async def kill(self):
        await self.stop(signal.SIGKILL)

    def require_alive(self):
        if self._process is not None and (status := self._process.poll()) is not None:
            raise DrillError(f"{self.name} exited with status {status}: {self.log.read_text().splitlines()[-1:]}")

    async def status(self):
        """Return the parsed `/status` response, or None if it is unavailable."""
        self.require_alive()
        code, body = await self.get("/status")
        return json.loads(body) if code == 200 else None

    async def get(self, path):
        """Return the status code and body of an HTTP request. The code is 0 if the request fails."""
        try:
            async with asyncio.timeout(DEADLINE_SECONDS):
                reader, writer = await asyncio.open_connection(self.host, HTTP_PORT)
                try:
                    writer.write(f"GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".encode())
                    head, _, body = (await reader.read()).decode().partition("\r\n\r\n")
                finally:
                    writer.close()
        except OSError as error:
            return 0, f"no response to {path}: {error}"
        return (int(head.split()[1]), body) if head else (0, f"no response to {path}")


class Relay(Service):
    @property
    def address(self):
        return f"{self.host}:{_RELAY_PORT}"

    async def start(self, node, node_rpc, pub_key, machines):
        pins = [f"--replica={machine.name}#{machine.fingerprint}" for machine in machines]
        flags = ("--node", node, "--node-rpc", node_rpc, "--listen", self.address, "--pub-key", pub_key)
        await self._start("relay", *flags, *pins)


class Machine(Service):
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

    async def stop(self, how=signal.SIGTERM):
        await super().stop(how)
        guards = (path for path in self.home.glob("data/**/guard*") if path.is_file())
        watermarks = filter(None, (read_watermark(path.read_bytes()) for path in guards))
        self._markers |= {marker_path(watermark) for watermark in watermarks}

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
        self._process.send_signal(signal.SIGSTOP)
        try:
            while _state_of(self._process.pid) not in "TZ":
                pass
            shutil.copytree(self.home, self.snapshot, ignore=_sockets)
        finally:
            self._process.send_signal(signal.SIGCONT)

    def restore_snapshot(self):
        shutil.rmtree(self.home)
        shutil.copytree(self.snapshot, self.home)

    def restore_backup(self):
        """Leave only what a current backup holds, which excludes data/."""
        shutil.rmtree(self.home / "data")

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
