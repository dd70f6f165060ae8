"""Run a sequence of procedures on the application secrets service."""

import asyncio
import random

from tests.process.drills.outcomes import DrillError
from tests.process.drills.plans import Plan
from tests.process.drills.program import program_at
from tests.process.drills.secrets import checks
from tests.process.drills.secrets.procedures import PROCEDURES
from tests.process.drills.secrets.site import PUBLISHED_APPS, KeyServer, Site
from tests.support.releases import Build

START = "secrets"
_OLDEST = Build.WITHOUT_KEY_STATES, Build.WITHOUT_CUSTODY_COUNTER
"""One `upgrade` step starts from the second of these. Two pass through both."""
_FINAL_UPGRADES = {"upgrade-build": Build.GUARD_RECORD_V2, "upgrade-latest": Build.PREVIOUS}
"""The steps that no other upgrade can follow, and the build that each starts from."""
BUILDS = *_OLDEST, *_FINAL_UPGRADES.values()


class SecretsPlan(Plan):
    @property
    def releases(self):
        """The builds that the service runs before the version under test, in order."""
        oldest = _OLDEST[len(_OLDEST) - self.steps.count("upgrade") :]
        return *oldest, *(_FINAL_UPGRADES[name] for name in self.steps if name in _FINAL_UPGRADES)

    @property
    def first_release(self):
        return next(iter(self.releases), "")

    def obstacle(self, **_):
        upgrades = [name for name in self.steps if name.startswith("upgrade")]
        is_repeated = upgrades.count("upgrade") > len(_OLDEST) or any(name in _FINAL_UPGRADES for name in upgrades[:-1])
        return "the service has been upgraded already" * is_repeated


class SecretsDrill:
    def __init__(self, plan, setting, directory):
        self._plan = plan
        self._site = Site(directory, [program_at(setting.sources[commit]) for commit in (*plan.releases, "")])
        self.phase = "start"
        self.steps_begun = 0

    async def run(self):
        site = self._site
        supervisor = asyncio.create_task(site.supervise())
        try:
            await site.add(3)
            for app in PUBLISHED_APPS * 2:
                await site.publish(app)
            for name in self._plan.steps:
                await self._take(PROCEDURES[name])
        except DrillError:
            for server in site.servers:
                site.note(f"/status of {server.name}: {(await server.get('/status'))[1]}")
            raise
        finally:
            supervisor.cancel()
            await site.close()

    def _enter(self, phase):
        self.phase = phase
        self._site.note(f"=== {phase}")

    async def _take(self, step):
        site = self._site
        plan = self._plan
        for server in site.servers:
            if not server.backup.exists():
                await server.back_up()
        self._enter(step.name)
        self.steps_begun += 1
        site.random = random.Random(f"{plan.seed} {self.steps_begun}")
        site.terminal.ran.clear()
        await step.perform(site)
        assert set(step.commands) <= site.terminal.ran, f"{step.name} did not run all the commands that it declares"
        if site.upgrades:
            return  # Earlier releases have known faults here, which the upgrade must repair.
        self._enter(f"checks after {step.name}")
        # A restart clears a server's memory, which could hide a fault from the next step.
        may_restart = plan.thorough or self.steps_begun == len(plan.steps)
        await checks.check_service(site, KeyServer.offline if may_restart else KeyServer.hung)
        await checks.check_histories(site, is_complete=not plan.first_release)
