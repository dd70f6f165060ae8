"""What happens to a cluster between procedures, or in the middle of one."""

import asyncio
import contextlib
import signal

from tests.drills.steps import STEPS, Need, sets, step

INTERRUPT = "interrupt"
DURING = (INTERRUPT, "kill", "reboot", "restore", "node-restart", "sentry-silent", "sentry-behind")
"""The events that can strike during a procedure, as in `rotate+kill`."""

_SOUND_SENTRIES = Need(lambda layout: not layout.faulty_sentry, "one sentry has failed already")
_RESTORABLE = Need(
    lambda layout: not layout.in_shares or layout.fault_tolerance,
    "every share is needed, so an outdated one loses the key",
)
_POLL_SECONDS = 0.002
_MAX_DELAY_SECONDS = 0.5


@step(is_event=True)
async def kill(site, machine=None):
    """A replica is killed, and its supervisor restarts it."""
    machine = machine or site.any_machine()
    await machine.kill()
    await machine.start()


@step(is_event=True)
async def reboot(site, machine=None):
    """A machine loses power and comes back."""
    machine = machine or site.any_machine()
    await machine.power_off()
    await machine.start()


@step(is_event=True, needs=(_RESTORABLE,))
async def restore(site, machine=None):
    """A machine comes back from its snapshot, which dates from the last time that an operator reconfigured it."""
    if machine is None or not machine.snapshot.exists():
        machine = site.random.choice([machine for machine in site.machines if machine.snapshot.exists()])
    await machine.power_off()
    machine.restore_snapshot()
    await machine.start()


@step(is_event=True, reconfigures=True)
async def snapshot(site):
    """Every machine gets a new snapshot."""


@step(is_event=True)
async def node_restart(site, machine=None):
    """The validator's node restarts."""
    if site.main.chain.has_node:
        await site.main.node.stop()
        await site.main.node.start()


@step(is_event=True, needs=(_SOUND_SENTRIES,), then=sets(faulty_sentry=True))
async def sentry_silent(site, machine=None):
    """The first of two sentries stops responding, until it recovers."""
    site.main.sentries[0].is_silent = True


@step(is_event=True, needs=(_SOUND_SENTRIES,), then=sets(faulty_sentry=True))
async def sentry_behind(site, machine=None):
    """The first of two sentries stops syncing, until it recovers."""
    site.main.sentries[0].stuck_at = site.main.chain.height


@step(
    is_event=True,
    needs=(Need(lambda layout: layout.faulty_sentry, "both sentries work"),),
    then=sets(faulty_sentry=False),
)
async def sentry_recovers(site):
    """The failed sentry works again."""
    site.main.sentries[0].recover()


class Disturbance:
    """An event that strikes while a command runs.

    The seed chooses the moment: either after a delay, or just after a replica has written one of its first files, which
    is when a procedure is half done. In the latter case, that replica is the victim.
    """

    def __init__(self, site, command, event):
        self.command = command
        self._site = site
        self._event = event

    async def strike(self, process):
        site = self._site
        writes, delay = site.random.randrange(4), site.random.uniform(0, _MAX_DELAY_SECONDS)
        running = [machine for machine in site.machines if machine.is_started]
        victim = site.random.choice(running) if running else None
        if writes:
            victim = await self._await_writes(process, writes) or victim
        else:
            await asyncio.sleep(delay)
        site.note(f"{self._event} strikes" + (f" at {victim.name}" if victim else ""))
        if self._event == INTERRUPT:
            process.send_signal(site.random.choice((signal.SIGINT, signal.SIGKILL)))
        elif victim and victim.is_started:
            await STEPS[self._event].perform(site, victim)

    async def _await_writes(self, process, writes):
        """Return the machine on which that many changes were seen, unless the command ends first."""
        seen = {machine: _modification_times(machine) for machine in self._site.machines}
        while process.poll() is None:
            await asyncio.sleep(_POLL_SECONDS)
            for machine, before in seen.items():
                seen[machine] = _modification_times(machine)
                writes -= seen[machine] != before
                if not writes:
                    return machine if machine.is_started else None
        return None


def _modification_times(machine):
    times = {}
    for path in (machine.home / "config.toml", *machine.home.glob("priv/*"), *machine.home.glob("data/*/")):
        with contextlib.suppress(FileNotFoundError):
            times[path] = path.stat().st_mtime_ns
    return times
