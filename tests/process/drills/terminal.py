"""Run commands as an operator would: read each refusal, apply the suggested remedy and retry."""

import asyncio
import contextlib
import json
import re
import shlex
import tempfile
import time
from dataclasses import dataclass

from tests.process.drills.outcomes import DEADLINE_SECONDS, DrillError, require
from tests.process.drills.remedies import remedies_in
from tests.support.service import exit_status
from tests.support.timeouts import within

_MAX_REMEDY_ROUNDS = 3
"""Fixing one refusal may reveal another, for example on a second host."""
_PROMPT_SECONDS = DEADLINE_SECONDS / 2
"""A refusal that takes longer is a timeout in disguise."""
_NEXT_MACHINE_SECONDS = within(1.0)
_TYPING_SECONDS = 0.5
"""No operator repeats a command before the replicas have had time to exchange a heartbeat."""
_RUN_AGAIN = re.compile(r"[Rr]un ((the command|this command|this|it) again|the same command on)")
"""Advice to retry, which is acceptable only if the refusal was prompt and the retry succeeds."""


@dataclass(frozen=True)
class Result:
    title: str
    status: int
    out: str
    errors: str
    seconds: float

    @property
    def text(self):
        return self.out + self.errors

    @property
    def refusal(self):
        """The final message, without the progress reports before it."""
        return self.errors[max(self.errors.rfind("cmkms: "), 0) :].strip()

    def json(self):
        return json.loads(self.out)

    def __str__(self):
        return f"{self.title} exited with {self.status} after {self.seconds:.0f} s: {self.refusal}"


async def together(coroutines):
    """Run coroutines concurrently. The first failure cancels the others and is re-raised unwrapped."""
    try:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(coroutine) for coroutine in coroutines]
    except ExceptionGroup as failures:
        raise failures.exceptions[0] from None
    return [task.result() for task in tasks]


async def in_turn(coroutines):
    """Run commands as a single operator would, moving to the next host once a command exits or blocks."""
    finished = [asyncio.Event() for _ in coroutines]

    async def take_turn(index, coroutine):
        with contextlib.closing(coroutine):
            if index:
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(finished[index - 1].wait(), index * _NEXT_MACHINE_SECONDS)
                await asyncio.sleep(_TYPING_SECONDS)
            await coroutine
            finished[index].set()

    await together(take_turn(index, coroutine) for index, coroutine in enumerate(coroutines))


def discard_option(refusal):
    """Return the `--discard` option that a refused reset asks for, or nothing."""
    asked = re.search(r"add (--discard) ([\w/@,]+)", refusal)
    return asked.groups() if asked else ()


class Terminal:
    """Runs commands on a site's hosts, or on the operator's workstation if `machine` is None."""

    def __init__(self, site):
        self._site = site
        self.ran = set()
        """The commands that were run during the current step."""
        self.disturbance = None
        """The event that occurs during the current step's main command."""
        self._struck = None
        self._following = asyncio.Lock()
        self._followed_at = {}

    async def run(self, machine, *words, done=None):
        """Run a command that must succeed, applying the remedies that it suggests if necessary.

        `done` is a pattern for the refusal that a retry prints if the first attempt had already completed the work.
        """
        disturbance = self.disturbance
        if disturbance and disturbance.command == self._program(machine).command_in(words):
            self.disturbance = None
            self._struck = disturbance
            result = await self._execute(machine, words, disturbance)
            is_repeated = await disturbance.repair() or result.status
        else:
            was_calm = self._struck is None or self._struck.is_over.is_set()
            result = await self._execute(machine, words)
            # The event also affects commands that are running on other hosts at the same time.
            if is_repeated := result.status and not was_calm:
                await self._struck.is_over.wait()
        if is_repeated:
            result = await self._execute(machine, words)
            if done and re.search(done, result.refusal):
                return result
        for _ in range(_MAX_REMEDY_ROUNDS):
            if not result.status:
                break
            self._require_prompt(result)
            has_remedy = machine and await self.follow(result.refusal, machine, time.monotonic() - result.seconds)
            confirmation = self._confirm_removed_chain(result.refusal) or discard_option(result.refusal)
            require(has_remedy or confirmation or _RUN_AGAIN.search(result.refusal), f"no usable remedy: {result}")
            await asyncio.sleep(_TYPING_SECONDS)
            result = await self._execute(machine, (*words, *confirmation))
            if done and re.search(done, result.refusal):
                return result
        require(not result.status, f"the remedy does not help: {result}")
        return result

    async def run_on(self, machines, *words, done=None):
        return await together(self.run(machine, *words, done=done) for machine in machines)

    async def attempt(self, machine, *words):
        """Run a command that is allowed to refuse, provided that it does so promptly."""
        result = await self._execute(machine, words)
        if result.status:
            self._require_prompt(result)
        return result

    async def expect_refusal(self, machine, *words, because):
        result = await self.attempt(machine, *words)
        require(result.status, f"{result.title} succeeded, but should refuse and mention /{because}/")
        require(re.search(because, result.refusal, re.IGNORECASE), f"/{because}/ is not mentioned: {result}")

    async def follow(self, message, here, since):
        """Run the commands that a message suggests, and return True if there were any.

        Several hosts may print the same remedy, so one that has already run after the time `since` is skipped.
        """
        machines = {machine.name: machine for machine in (*self._site.machines, here)}
        remedies = remedies_in(message, here.name, list(machines))

        async def apply(name):
            require(name in machines, f"the remedy is for {name}, which is out of service: {message}")
            for words in (remedy.words for remedy in due if remedy.replica == name):
                options = here.program.options(here.program.command_in(words))
                consent = ["--yes"] if "--yes" in options and "--yes" not in words else []
                result = await self._execute(machines[name], (*words, *consent))
                require(not result.status, f"the remedy fails: {result} (it was named by: {message})")

        async with self._following:
            due = [remedy for remedy in remedies if self._followed_at.get(remedy, 0) < since]
            await in_turn([apply(name) for name in dict.fromkeys(remedy.replica for remedy in due)])
            self._followed_at |= dict.fromkeys(due, time.monotonic())
        return bool(remedies)

    def _confirm_removed_chain(self, refusal):
        """Return the `--confirm` option that a refusal asks for, unless the chain still has sentries to ask."""
        asked = re.search(r"add (--confirm) (\S+)$", refusal)
        return asked.groups() if asked and all(network.id != asked[2] for network in self._site.networks) else ()

    def _program(self, machine):
        return (machine or self._site).program

    @staticmethod
    def _require_prompt(result):
        has_timed_out = re.search("cmkms: (timed out|gave up) after", result.errors)
        require(not has_timed_out and result.seconds < _PROMPT_SECONDS, f"timeout: {result}")

    async def _execute(self, machine, words, disturbance=None):
        program = self._program(machine)
        words = [str(word) for word in words]
        command = program.command_in(words)
        self.ran.add(command)
        title = f"`cmkms {shlex.join(words)}`" + (f" on {machine.name}" if machine else "")
        title = re.sub(r"([0-9a-f]{8})[0-9a-f]{56}", r"\1...", title)
        if "--timeout" in program.options(command):
            # A disturbed command may give up, so there is no point in letting it wait long.
            words += ["--timeout", f"{DEADLINE_SECONDS / (4 if disturbance else 1):.0f}"]
        if machine:
            words += ["--home", machine.home]
        began = time.monotonic()
        with tempfile.TemporaryFile("w+") as out, tempfile.TemporaryFile("w+") as errors:
            process = program.launch(words, out, errors, self._site.directory)
            try:
                if disturbance:
                    await disturbance.strike(process)
                await asyncio.wait_for(exit_status(process), 2 * DEADLINE_SECONDS)
            except TimeoutError:
                raise DrillError(f"{title} hangs") from None
            finally:
                process.kill()
                process.wait()
                out.seek(0)
                errors.seek(0)
                result = Result(title, process.poll(), out.read(), errors.read(), time.monotonic() - began)
                self._site.note(f"{title}: status {result.status}, {result.seconds:.1f} s\n{result.text}")
        require("Traceback" not in result.text, f"traceback in {title}: {result.text.strip().splitlines()[-1:]}")
        return result
