"""Run a sequence of procedures on the application secrets service."""

import random

from tests.process.drills.outcomes import DrillError
from tests.process.drills.plans import Plan
from tests.process.drills.program import program_at
from tests.process.drills.secrets import checks
from tests.process.drills.secrets.procedures import PROCEDURES
from tests.process.drills.secrets.site import PUBLISHED_APPS, KeyServer, Site
from tests.support.releases import PREVIOUS

START = "secrets"


class SecretsPlan(Plan):
    @property
    def first_release(self):
        return PREVIOUS if "upgrade" in self.steps else ""

    def obstacle(self):
        return "the service has been upgraded already" * (self.steps.count("upgrade") > 1)


class SecretsDrill:
    def __init__(self, plan, setting, directory):
        self._plan = plan
        self._site = Site(directory, program_at(setting.sources[plan.first_release]), program_at(setting.sources[""]))
        self.phase = "start"
        self.steps_begun = 0

    async def run(self):
        site = self._site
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
        self._enter(f"checks after {step.name}")
        # A restart clears a server's memory, which could hide a fault from the next step.
        may_restart = plan.thorough or self.steps_begun == len(plan.steps)
        await checks.check_service(site, KeyServer.offline if may_restart else KeyServer.hung)
        await checks.check_histories(site)
