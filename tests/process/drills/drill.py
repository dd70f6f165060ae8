"""Run a single drill plan against real processes."""

import asyncio
import random
import shutil
import tempfile
import time
import traceback
from dataclasses import dataclass, replace
from enum import Enum
from pathlib import Path

from tests.process.drills import checks, misses
from tests.process.drills.events import Disturbance
from tests.process.drills.homes import place_of, set_up
from tests.process.drills.keys import custody_of
from tests.process.drills.layout import STARTS
from tests.process.drills.outcomes import DEADLINE_SECONDS, DrillError, NotApplicableError, require
from tests.process.drills.plans import Plan, layout_after, parse_step
from tests.process.drills.program import program_at
from tests.process.drills.secrets.drill import SecretsDrill, SecretsPlan
from tests.process.drills.site import Site
from tests.process.drills.steps import discarding

_STEP_SECONDS = 10 * DEADLINE_SECONDS


class Verdict(Enum):
    PASSED = "ok"
    SKIPPED = "skip"
    FAILED = "FAIL"
    BROKEN = "ERROR"
    """The drill itself raised an exception, for example because a command's output has changed."""


@dataclass(frozen=True)
class Report:
    plan: Plan
    verdict: Verdict
    detail: str = ""
    seconds: float = 0.0
    steps_begun: int = 0
    directory: Path | None = None
    """Where the homes, logs and transcript were kept."""

    @property
    def is_failure(self):
        return self.verdict in {Verdict.FAILED, Verdict.BROKEN}


@dataclass(frozen=True)
class Setting:
    """Settings shared by all drills in a run."""

    directory: Path
    sources: dict
    """Source directories by commit. The empty string maps to the version under test."""
    keeps_all: bool = False


def run(plan, setting):
    began = time.monotonic()
    name = "_".join((plan.start, *plan.steps))[:30]
    directory = Path(tempfile.mkdtemp(prefix=f"{name}.", dir=setting.directory))
    drill = (SecretsDrill if isinstance(plan, SecretsPlan) else _Drill)(plan, setting, directory)
    try:
        asyncio.run(drill.run())
        verdict = Verdict.PASSED
        detail = ""
    except NotApplicableError as reason:
        verdict = Verdict.SKIPPED
        detail = str(reason)
    except DrillError as fault:
        verdict = Verdict.FAILED
        detail = f"{drill.phase}: {fault}"
    except Exception:  # noqa: BLE001 - one broken drill must not abort a long run
        verdict = Verdict.BROKEN
        detail = f"{drill.phase}: {traceback.format_exc(limit=-3)}"
    report = Report(plan, verdict, detail, time.monotonic() - began, drill.steps_begun, directory)
    if report.is_failure or setting.keeps_all:
        return report
    shutil.rmtree(directory)
    return replace(report, directory=None)


class _Drill:
    def __init__(self, plan, setting, directory):
        self._plan = plan
        self._directory = directory
        self._target = program_at(setting.sources[""])
        self._first = program_at(setting.sources[plan.first_release])
        self.phase = "start"
        self.steps_begun = 0

    async def run(self):
        plan = self._plan
        layout = STARTS[plan.start]
        site = Site(self._directory, layout, self._first, self._target)
        try:
            await set_up(site)
            await checks.settle(site)
            _take_snapshots(site, site.machines)
            for text in plan.steps:
                self.steps_begun += 1
                await self._take(site, text)
                if plan.thorough and self.steps_begun < len(plan.steps):
                    await self._check_failures(site, text)
            # A key that may yet be registered on the chain must work too.
            if site.pending or site.discarded:
                await self._take(site, "transaction" if site.pending else "late-transaction", "final ")
            await self._check_failures(site, "the last step")
            self._enter(site, "missed blocks after the last step")
            await misses.check_cause(site, random.Random(f"{plan.seed} {plan.steps}"))
        except DrillError:
            for machine in (machine for machine in site.machines if machine.is_started):
                site.note(f"/status of {machine.name}: {(await machine.get('/status'))[1]}")
            raise
        finally:
            await site.close()

    def _enter(self, site, phase):
        self.phase = phase
        site.note(f"=== {phase}")

    async def _check_failures(self, site, text):
        self._enter(site, f"failure checks after {text}")
        await checks.check_failures(site)

    async def _take(self, site, text, prefix=""):
        self._enter(site, prefix + text)
        step, during = parse_step(text)
        before = site.layout
        after = layout_after(text, before)
        # Seeding by name keeps a step's choices the same when shrinking removes other steps.
        site.random = random.Random(f"{self._plan.seed} {step.name}")
        site.terminal.ran.clear()
        site.terminal.disturbance = Disturbance(site, step.commands[0], during) if during else None
        try:
            async with misses.never_green(site):
                await asyncio.wait_for(step.perform(site), _STEP_SECONDS)
        except TimeoutError:
            raise DrillError("the step does not finish") from None
        if missing := set(step.commands) - site.terminal.ran:
            raise AssertionError(f"{step.name} declares {sorted(missing)}, but did not run it")
        site.layout = after
        await _track_keys(site, step)

        self._enter(site, f"checks after {prefix}{text}")
        await checks.check_running(site)
        # A standalone replica has no peer from which to recover a newer key.
        is_outdated = step.reconfigures or (after.replicas == 1 and not step.is_event)
        _take_snapshots(site, [one for one in site.machines if is_outdated or not one.snapshot.exists()])


def _take_snapshots(site, machines):
    for machine in machines:
        machine.take_snapshot()
        site.note(f"snapshot of {machine.name}")


async def _track_keys(site, step):
    """Bring the operator's record of the keys in line with the layout."""
    if step.may_discard and site.pending:
        await checks.check_signing(site, "afterwards")
        states = [await checks.key_states(site, machine) for machine in site.machines]
        if any(state.get(site.pending.address) == "discarded" for state in states):
            site.layout = discarding(site.layout)
        else:
            custody = custody_of(await place_of(site, site.machines[0], site.pending))
            is_downgrade = site.layout.in_shares and custody is not site.layout.custody
            require(not is_downgrade, "the key is in shares, but a whole key is still pending to replace it")
            site.layout = replace(site.layout, pending=custody)
    if site.pending and not site.layout.pending:
        site.pending, site.discarded = None, site.pending
    if not site.layout.discarded:
        site.discarded = None
