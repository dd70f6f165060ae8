"""Child processes that log to a file and are stopped by PID.

This module is independent of any particular program. The node and signer wrappers build on it.
"""

import signal
import subprocess

# Seconds between SIGTERM and SIGKILL. CometBFT v0.38 may wait for its signer during shutdown.
_PATIENCE_AFTER_SIGTERM = 5.0

# The number of log lines to show after a timeout.
_TAIL_LINES = 30


class Child:
    """A program that can be started, killed and restarted, with all output appended to one log file."""

    def __init__(self, argv, log, environment=None):
        self._argv = list(argv)
        self._environment = environment
        self._process = None
        self.log = log

    def start(self):
        assert self._process is None or self._process.poll() is not None, f"{self._argv[0]} runs already"
        with self.log.open("ab") as output:
            self._process = subprocess.Popen(
                self._argv, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT, env=self._environment
            )

    @property
    def pid(self):
        return self._process.pid

    def kill_9(self):
        """Send SIGKILL and wait for the process to exit."""
        self._end(signal.SIGKILL)

    def stop(self):
        """Send SIGTERM, followed by SIGKILL if the process does not exit in time."""
        self._end(signal.SIGTERM)

    def send_signal(self, number):
        self._process.send_signal(number)

    def wait_after(self, number, seconds):
        """Send a signal, wait for the process to exit, and return its exit status."""
        self._process.send_signal(number)
        return self._process.wait(seconds)

    def tail(self):
        """Return the last lines of the log, under a header with the file name and exit status."""
        lines = self.log.read_text(errors="replace").splitlines() if self.log.exists() else []
        ended = None if self._process is None else self._process.poll()
        return "\n".join([f"--- {self.log.name} (exit status {ended}):", *lines[-_TAIL_LINES:]])

    def _end(self, number):
        if self._process is None:
            return
        self._process.send_signal(number)
        try:
            self._process.wait(_PATIENCE_AFTER_SIGTERM)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
