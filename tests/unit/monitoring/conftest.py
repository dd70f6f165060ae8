"""A fixture that redirects logging to a pipe for one test and restores it afterwards."""

import json
import logging
import os
from contextlib import suppress

import pytest

from cmkms.monitoring.logs import configure_logging


class LogPipe:
    """A real pipe that captures log output."""

    def __init__(self):
        self.read_fd, self.write_fd = os.pipe()
        os.set_blocking(self.read_fd, False)

    def configure(self, log_format):
        # pytest's handlers raise on logging errors, which ours must tolerate.
        logging.getLogger().handlers.clear()
        configure_logging("debug", log_format, fd=self.write_fd)

    def text(self):
        content = b""
        with suppress(BlockingIOError):
            while piece := os.read(self.read_fd, 1 << 20):
                content += piece
        return content.decode()

    def lines(self):
        return self.text().splitlines()

    def objects(self):
        return [json.loads(line) for line in self.lines()]

    def close(self):
        os.close(self.read_fd)
        os.close(self.write_fd)


@pytest.fixture
def log_pipe():
    root = logging.getLogger()
    handlers = list(root.handlers)
    level = root.level
    pipe = LogPipe()
    yield pipe
    configure_logging("info", "auto")
    root.handlers[:] = handlers
    root.setLevel(level)
    logging.captureWarnings(capture=False)
    pipe.close()
