"""Run one version of cmkms through a fork server, from a private copy of its source."""

import os
import re
import tempfile
from functools import cache
from pathlib import Path

from tests.support.fork_server import ForkServer

SLOW_DISK_MARKER = "slow-disk"
"""While this file exists in a process's working directory, its disk is slow."""


class Program:
    def __init__(self, source):
        self.source = source
        self._server = ForkServer(str(source))
        self._help = {}

    def launch(self, words, out, errors, directory):
        """Start a process with a minimal environment, isolated from the host's settings, proxies and key stores."""
        words = [str(word) for word in words]
        variables = {"PATH": os.environ["PATH"], "HOME": str(directory), "LANG": "C.UTF-8", "NO_COLOR": "1"}
        variables["AWS_EC2_METADATA_DISABLED"] = "true"
        return self._server.start(words, out, errors, variables, directory, {"slow_disk_marker": SLOW_DISK_MARKER})

    def options(self, command):
        """Return the options that `--help` lists for a command, or none if this version lacks the command."""
        return frozenset(re.findall(r"^  (--[a-z-]+)", self.help(command), re.MULTILINE))

    def help(self, command):
        if command not in self._help:
            with tempfile.TemporaryFile() as out:
                status = self.launch([*command.split(), "--help"], out, out, Path(tempfile.gettempdir())).wait()
                out.seek(0)
                self._help[command] = "" if status else out.read().decode()
        return self._help[command]

    def command_in(self, words):
        """Return the leading words of a command line that name its command, such as `cluster add`."""
        is_group = bool(re.search(r"COMMAND\]? \[ARGS\]", self.help(words[0])))
        return " ".join(words[: 1 + is_group])


@cache
def program_at(source):
    return Program(source)
