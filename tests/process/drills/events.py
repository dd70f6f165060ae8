"""Faults and other events that hit a cluster between procedures or in the middle of one."""

import asyncio
import contextlib
import signal

from tests.process.drills.checks import check_signing
from tests.process.drills.outcomes import DEADLINE_SECONDS, DrillError, until
from tests.process.drills.procedures.membership import renew_guard
from tests.process.drills.restores import restore_on_halted_chain
from tests.process.drills.steps import STEPS, Need, sets, step

INTERRUPT = "interrupt"
DURING = (INTERRUPT, "kill", "reboot", "restore", "node-restart", "sentry-silent", "sentry-behind")
"""The events that can occur during a procedure, as in `rotate+kill`."""
RESTORE_DURING = ("prepare", "rotate", "rotate-shares", "renew", "handover")
"""Procedures that tolerate a restore. In others, it would undo the operator's work or cost a second guard."""

_SOUND_SENTRIES = Need(lambda layout: not layout.faulty_sentry, "one sentry has failed already")
_RESTORABLE = Need(
    lambda layout: layout.replicas == 1 or layout.fault_tolerance,
    "a restore disables a guard, and no replica may fail",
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
    """A host loses power and boots again."""
    machine = machine or site.any_machine()
    await machine.power_off()
    await machine.start()


async def _recover_from_restore(site, machine):
    """Check that the restore alone is harmless, then renew the guards as the manual describes."""
    await check_signing(site, f"after {machine.name} was restored")
    # The restored replica may decline to serve the node, but if it serves, blocks must be signed.
    for _ in site.machines:
        await site.main.node.next_signer()
        await check_signing(site, f"after {machine.name} was restored and the node changed replicas", [site.main])
    if len(site.machines) == 1:
        return

    async def outdated_key():
        address = (await machine.chain_status(site.main.id) or {}).get("address")
        return "" if address == site.main.key.address else f"{machine.name} does not get the current key"

    await until(outdated_key)
    await _update_peers_if_asked(site, machine)
    await renew_guard(site, machine)


async def _update_peers_if_asked(site, machine):
    """Update the peer list if needed: a snapshot that predates a membership change may list too few members."""

    async def unknown_members():
        status = await machine.chain_status(site.main.id) or {}
        reaches_others = sum(not part["away"] for part in status.get("parts", ())) > 1
        return "" if status.get("roster") and reaches_others else "the members are unknown"

    try:
        await until(unknown_members, DEADLINE_SECONDS / 5)
    except DrillError:
        await site.terminal.expect_refusal(machine, "cluster", "renew-guard", machine.name, because="set `peer`")
        await machine.stop()
        machine.set_peers([member.line for member in site.machines])
        await machine.start()


@step(is_event=True, needs=(_RESTORABLE,), may_discard=True)
async def restore(site):
    """A host is restored from the snapshot taken when an operator last reconfigured it."""
    machine = site.any_machine()
    await restore_on_halted_chain(site, machine, machine.restore_snapshot)
    await _recover_from_restore(site, machine)


@step(is_event=True, reconfigures=True)
async def snapshot(site):
    """A new snapshot is taken of every host."""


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
    """An event that occurs while a command is running.

    The seed chooses the moment: either after a delay, or just after one of the first few file writes on any replica,
    when the procedure is half done. In the latter case, the replica that wrote is the victim.
    """

    def __init__(self, site, command, event):
        self.command = command
        self._site = site
        self._event = event
        self._restored = None
        self.is_over = asyncio.Event()

    async def strike(self, process):
        site = self._site
        writes = site.random.randrange(4)
        delay = site.random.uniform(0, _MAX_DELAY_SECONDS)
        running = [machine for machine in site.machines if machine.is_started]
        victim = site.random.choice(running) if running else None
        if writes:
            victim = await self._await_writes(process, writes) or victim
        else:
            await asyncio.sleep(delay)
        site.note(f"{self._event} strikes" + (f" at {victim.name}" if victim else ""))
        if self._event == INTERRUPT:
            process.send_signal(site.random.choice((signal.SIGINT, signal.SIGKILL)))
        elif self._event == "restore":
            self._restored = victim
            await restore_on_halted_chain(site, victim, victim.restore_snapshot)
        elif (victim and victim.is_started) or self._event not in {"kill", "reboot"}:
            await STEPS[self._event].perform(site, victim)
        self.is_over.set()

    async def repair(self):
        """Perform any recovery that the event requires after the command exits, and return True if there was any."""
        if self._restored:
            await _recover_from_restore(self._site, self._restored)
        return bool(self._restored)

    async def _await_writes(self, process, writes):
        """Wait for `writes` file changes and return the host of the last one, or None if the command exits first."""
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
