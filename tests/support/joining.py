"""Hosts that join a cluster by invitation."""

import re

from tests.support.operator import Operator
from tests.support.ports import free_port
from tests.support.service import Service
from tests.support.timeouts import wait_until


def invitation_in(output):
    return re.search(r"--join (cmkms1\S+)", output)[1]


class Joiner:
    """A new host's operator, and the process that runs in its home."""

    def __init__(self, directory, name, address=None):
        self.name = name
        self.address = address or f"127.0.0.1:{free_port()}"
        self.operator = Operator(directory / name)
        self.service = Service(self.operator.home, directory / f"{name}.log")
        self.line = ""

    def init(self, invitation, *flags):
        """Run `init --join`, and note the line that it prints."""
        own = ("--id", self.name, "--raft-addr", self.address, "--http-addr", "127.0.0.1:0")
        result = self.operator.at_home("init", "--join", invitation, *own, *flags)
        assert result.code == 0, result
        self.line = re.search(r"cmkms cluster add (\S+)", result.out)[1]
        return result.out

    def start(self):
        self.service.log_file.unlink(missing_ok=True)
        self.service.launch("start", "--home", self.operator.home, "--allow-unsafe-disk")
        log = self.service.log_file.read_text
        wait_until(lambda: "waiting to join" in log(), what=f"{self.name} waits for its settings", logs=log)

    def files(self):
        """Return the contents of every file in the home."""
        return {path: path.read_bytes() for path in self.operator.home.rglob("*") if path.is_file()}
