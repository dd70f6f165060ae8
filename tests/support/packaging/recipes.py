"""Run a deployment recipe's instructions verbatim in a real shell, with an emulated `docker` or `kubectl`."""

import json
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
import textwrap
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from tests.support.machines import inside
from tests.support.markdown import fences, section
from tests.support.packaging.containers import Namespace, Result

_POLL_SECONDS = 0.02
_CLIENT = f"""#!{sys.executable} -IS
import json, os, socket, sys
piped = sys.stdin.read() if sys.argv[-2:] == ["-f", "-"] else ""
with socket.socket(socket.AF_UNIX) as server:
    server.connect(os.environ["EMULATOR"])
    server.sendall(json.dumps([sys.argv[1:], os.getcwd(), os.environ["HOME"], piped]).encode() + b"\\n")
    status, output, errors = json.load(server.makefile())
sys.stdout.write(output)
sys.stderr.write(errors)
sys.exit(status)
"""
_SSH = """#!/bin/sh -e
[ "$1" != -l ] || shift 2
cd "$HOME/../${1#*@}"
shift
HOME=$PWD exec sh -c "$*"
"""


class Call(NamedTuple):
    """One invocation of the emulated program. `typed` is its input, such as the answers to any prompts."""

    words: list[str]
    directory: Path
    host: str
    typed: str


def code_blocks(document: Path, heading: str) -> list[str]:
    """Return the code blocks under a second-level heading."""
    return [textwrap.dedent(fence.text) for fence in fences(section(document.read_text(), heading))]


def instructions(text: str) -> str:
    """Return a file's comments without `#` markers and with continuation lines joined."""
    comment = "\n".join(line.lstrip("# ") for line in text.splitlines() if line.startswith("#"))
    return comment.replace("\\\n", " ")


class Shell:
    """An operator's shell in `directory`, which has no network, and in which `handle` implements `program`.

    The parent of `directory` is the operator's home and is named after the host. `ssh HOST` switches to its sibling.
    """

    def __init__(self, directory: Path, program: str, handle: Callable[[Call], Result], cleanup: ExitStack) -> None:
        self.directory = directory
        self._handle = handle
        self._network = Namespace(cleanup)
        # Kept outside `directory` because a Unix socket path is limited to 107 bytes.
        tools = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="cmkms-shell-")))
        for name, text in ((program, _CLIENT), ("ssh", _SSH)):
            (tools / name).write_text(text)
            (tools / name).chmod(0o755)
        self._server = cleanup.enter_context(socket.create_server(str(tools / "socket"), family=socket.AF_UNIX))
        self._environment = {"PATH": f"{tools}:{os.defpath}", "HOME": directory.parent, "EMULATOR": tools / "socket"}

    def run(self, script: str, typed: str = "") -> str:
        """Run a script in which every command must succeed, and return its output."""
        command = inside(self._network.pid, "bash", "-eo", "pipefail", "-c", script)
        with tempfile.TemporaryFile("w+") as output:
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            with subprocess.Popen(
                command, cwd=self.directory, env=self._environment, start_new_session=True, **streams
            ) as shell:
                try:
                    while shell.poll() is None:
                        if select.select([self._server], [], [], _POLL_SECONDS)[0]:
                            self._serve(typed)
                finally:
                    if shell.poll() is None:
                        os.killpg(shell.pid, signal.SIGKILL)
            output.seek(0)
            text = output.read()
        assert shell.returncode == 0, f"{script}\n{text}"
        return text

    def _serve(self, typed: str) -> None:
        with self._server.accept()[0] as client, client.makefile("rw") as stream:
            words, directory, home, piped = json.loads(stream.readline())
            result = self._handle(Call(words, Path(directory), Path(home).name, piped or typed))
            json.dump([result.returncode, result.stdout, result.stderr], stream)
