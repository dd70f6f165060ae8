"""Run commands as an unattended script does: it answers no prompt and follows no advice."""

import asyncio
import os
import pty
import shlex
import tempfile
from contextlib import ExitStack, asynccontextmanager

from tests.process.drills.outcomes import DEADLINE_SECONDS
from tests.process.drills.terminal import discard_option, together
from tests.support.service import exit_status

_END_OF_INPUT = b"\x04"
"""Makes a prompt fail at once, where a real script would hang."""


class Shell:
    def __init__(self, site, *, has_terminal):
        self.site = site
        self._has_terminal = has_terminal

    async def run(self, line, machine=None):
        """Run a command that must succeed, and return its output."""
        async with self._launched(line, machine) as (process, output):
            found = await asyncio.wait_for(exit_status(process), 2 * DEADLINE_SECONDS)
            said = output()
        if found and "--discard" not in line and (option := discard_option(said)):
            return await self.run(f"{line} {' '.join(option)}", machine)  # The manual has the operator do this.
        assert found == 0, f"`cmkms {line}` exited with {found}: {said}"
        return said

    async def run_on(self, line, machines):
        await together(self.run(line, machine) for machine in machines)

    @asynccontextmanager
    async def serve(self, line, machine=None, *, until=""):
        """Start a command that must print `until`, and must keep running for the duration of the block."""
        async with self._launched(line, machine) as (process, output):
            async with asyncio.timeout(DEADLINE_SECONDS):
                while until not in output() and process.poll() is None:  # noqa: ASYNC110 - it is not our child
                    await asyncio.sleep(0.05)
            assert process.poll() is None, f"`cmkms {line}` has exited: {output()}"
            yield
            assert process.poll() is None, f"`cmkms {line}` has exited: {output()}"

    @asynccontextmanager
    async def _launched(self, line, machine):
        words = [*shlex.split(line), *(["--home", machine.home] if machine else [])]
        with ExitStack() as stack:
            out, output = (_terminal if self._has_terminal else _file)(stack)
            process = self.site.program.launch(words, out, out, self.site.directory)
            try:
                yield process, output
            finally:
                process.kill()
                process.wait()
                self.site.note(f"cmkms {line}\n{output()}")


def _file(stack):
    out = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 - the caller closes the stack
    return out, lambda: os.pread(out.fileno(), 1 << 20, 0).decode()


def _terminal(stack):
    near, far = (stack.enter_context(os.fdopen(descriptor, "r+b", 0)) for descriptor in pty.openpty())
    near.write(_END_OF_INPUT)
    os.set_blocking(near.fileno(), False)
    printed = bytearray()
    loop = asyncio.get_running_loop()

    def output():
        while chunk := near.read(4096):
            printed.extend(chunk)
        return printed.decode(errors="replace").replace("\r\n", "\n")

    loop.add_reader(near, output)
    stack.callback(loop.remove_reader, near)
    return far, output
