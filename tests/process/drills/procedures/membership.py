"""Procedures from OPERATING.md and KEYS.md: replacing, adding and removing replicas, and restoring backups."""

import dataclasses
from itertools import count, islice

from tests.process.drills.homes import invite
from tests.process.drills.restores import restore_on_halted_chain
from tests.process.drills.steps import CLUSTER, SPARE, WHOLE_KEY, Need, discarding, step
from tests.process.drills.terminal import in_turn, together

_MAX_REPLICAS = 5


def _resized(size):
    return lambda layout: dataclasses.replace(discarding(layout), replicas=size(layout.replicas), threshold=0)


def _larger(replicas):
    return replicas + 1 + replicas % 2


def _smaller(replicas):
    return 3 if replicas > 3 else replicas - 1


def _approvers(site, sponsor):
    """Return the replicas that must approve a change: all remaining ones with shares, otherwise only `sponsor`."""
    return list(site.machines) if site.layout.has_shares else [sponsor]


async def renew_guard(site, machine):
    """Run `cluster renew-guard` on the affected host and then, with shares, on the others."""
    words = ("cluster", "renew-guard", machine.name, "--yes")

    order = sorted(_approvers(site, machine), key=lambda approver: approver is not machine)
    await in_turn([site.terminal.run(approver, *words) for approver in order])


async def join(site, new):
    sponsor = site.any_machine()
    await invite(site, new, sponsor)
    approvers = _approvers(site, sponsor)
    site.machines = sorted([*site.machines, *new], key=lambda machine: machine.name)
    await site.terminal.run_on(approvers, "cluster", "add", *(machine.line for machine in new), "--yes")


@step("cluster add", "cluster invite", "init", needs=(SPARE,), then=discarding)
async def replace(site):
    """Lose a host and its disk, and add a new one under the same replica ID."""
    lost = site.any_machine()
    site.machines.remove(lost)
    await lost.power_off()
    await join(site, [site.new_machine(lost.name, site.new_path("homes"), lost.host)])


@step(
    "cluster add",
    "cluster invite",
    "init",
    needs=(Need(lambda layout: layout.replicas < _MAX_REPLICAS, "the drills stop at five replicas"),),
    then=_resized(_larger),
)
async def grow(site):
    """Add replicas up to the next odd number."""
    taken = {machine.name for machine in site.machines}
    free = (name for number in count() if (name := f"kms-{number}") not in taken)
    parent = site.new_path("homes")
    await join(site, [site.new_machine(name, parent) for name in islice(free, _larger(len(taken)) - len(taken))])


@step(
    "cluster remove",
    needs=(CLUSTER, Need(lambda layout: not layout.in_shares or layout.replicas > 2, "shares need two replicas")),
    then=_resized(_smaller),
)
async def shrink(site):
    """Go from five replicas to three, or remove one."""
    leaving = site.random.sample(site.machines, len(site.machines) - _smaller(len(site.machines)))
    site.machines = [machine for machine in site.machines if machine not in leaving]
    names = [machine.name for machine in leaving]
    run = site.terminal.run
    commands = [
        run(machine, "cluster", "remove", *names, "--yes", done="already removed|removed already")
        for machine in _approvers(site, site.any_machine())
    ]
    if site.layout.quorum > len(site.machines) and site.layout.in_shares:
        members = [f"--member={machine.name}" for machine in site.machines]
        commands.append(run(leaving[0], "cluster", "change", *site.chain_argument, *members, "--yes"))
    await together(commands)
    await together(machine.power_off() for machine in leaving)


@step("cluster renew-guard", needs=(SPARE,), may_discard=True)
async def backup(site):
    """Restore a replica from a current backup, which excludes data/."""
    restored = site.any_machine()
    await restore_on_halted_chain(site, restored, restored.restore_backup)
    await renew_guard(site, restored)


@step("cluster add", needs=(CLUSTER,), is_rare=True, reconfigures=True, may_discard=True)
async def readdress(site):
    """Move a replica to a new address."""
    moved, sponsor = site.random.sample(site.machines, 2)
    await moved.stop()
    old = moved.raft_address
    moved.host = site.new_host()
    moved.edit_config(f"(?<={moved.name}=){old}", moved.raft_address)
    moved.edit_config(rf'^raft_addr = "{old}"$|\Z', "")
    await moved.start()
    approvers = [machine for machine in _approvers(site, sponsor) if machine is not moved]
    await site.terminal.run_on(approvers, "cluster", "add", moved.line, "--yes")


@step(
    "cluster change",
    needs=(WHOLE_KEY, Need(lambda layout: layout.replicas > 2, "too few replicas")),
    then=_resized(_smaller),
    is_rare=True,
    reconfigures=True,
)
async def edit_peers(site):
    """Remove replicas by editing `peer` everywhere, restarting together, and running `cluster change`."""
    await site.stop_all()
    site.machines = site.machines[: _smaller(len(site.machines))]
    for machine in site.machines:
        machine.set_peers([member.line for member in site.machines])
    await site.start_all()
    machine = site.any_machine()
    await site.terminal.run(machine, "cluster", "wait")
    members = [f"--member={member.name}" for member in site.machines]
    for network in site.networks:
        await site.terminal.run(machine, "cluster", "change", network.id, *members, "--yes")
