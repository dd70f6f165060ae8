"""The process behind every replica, relay or key server that an asynchronous test starts and stops itself."""

import asyncio
import json
import signal

from judge import signer_process
from judge.guard_files import read_watermark
from tests.support.liveness_markers import marker_path
from tests.support.timeouts import within

PATIENCE = within(10.0)
"""Timeout for waiting on a process, in seconds."""
_POLL_SECONDS = 0.005


async def exit_status(process):
    while (status := process.poll()) is None:  # noqa: ASYNC110 - it may not be our child, so we must poll
        await asyncio.sleep(_POLL_SECONDS)
    return status


class Service:
    """A home, and the successive cmkms processes that run in it and append to one log.

    A subclass decides on the command line, and on what shows that a process has started.
    """

    def __init__(self, home, log_file, http_addr=""):
        self.home = home
        self.log_file = log_file
        self.http_addr = http_addr
        self.command = signer_process.CMKMS
        """What to run, which a test may replace with another release."""
        self.environment = {}
        self.process = None

    @property
    def is_running(self):
        return self.process is not None and self.process.poll() is None

    def launch(self, *arguments):
        """Start a process without waiting for it."""
        with self.log_file.open("ab") as log:
            self.process = self._launch([str(argument) for argument in arguments], log)

    def _launch(self, arguments, log):
        return signer_process.launch(self.command, arguments, log, log, self.environment)

    async def ended(self, seconds=PATIENCE):
        """Wait for the process to exit and return its exit code, or raise `TimeoutError`."""
        return await asyncio.wait_for(exit_status(self.process), seconds)

    async def stop(self, number=signal.SIGTERM):
        """Send a signal and return the exit code, or None if no process was started."""
        if self.process is None:
            return None
        self.process.send_signal(number)
        return await self.ended()

    def close(self):
        """Kill the process if it is running."""
        if self.is_running:
            self.process.kill()
            self.process.wait()

    async def get(self, path):
        """Return the status code and body of an HTTP request. The code is 0 if the request fails."""
        host, _, port = self.http_addr.rpartition(":")
        try:
            async with asyncio.timeout(PATIENCE):
                reader, writer = await asyncio.open_connection(host, int(port))
                try:
                    writer.write(f"GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".encode())
                    head, _, body = (await reader.read()).decode().partition("\r\n\r\n")
                finally:
                    writer.close()
        except OSError as error:
            return 0, f"no response to {path}: {error}"
        return (int(head.split()[1]), body) if head else (0, f"no response to {path}")

    async def status(self):
        """Return the parsed `/status` response, or None if it is unavailable."""
        code, body = await self.get("/status")
        return json.loads(body) if code == 200 else None

    def liveness_markers(self):
        """Return the paths of the guards' liveness markers, which a reboot would delete."""
        guards = (path for path in self.home.glob("data/**/guard*") if path.is_file())
        watermarks = filter(None, (read_watermark(path.read_bytes()) for path in guards))
        return {marker_path(watermark) for watermark in watermarks}
