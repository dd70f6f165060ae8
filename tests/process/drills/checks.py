"""The invariants that must hold after every step of a drill."""

import asyncio
import contextlib
import re
import time

from tests.process.drills.commands import DRASTIC
from tests.process.drills.outcomes import DEADLINE_SECONDS, DrillError, require, until
from tests.process.drills.terminal import together
from tests.support.screens import unwrapped

_STREAK = 3
"""Consecutive blocks that must contain our precommit. Isolated misses are normal on a busy host."""
_SELF_HEALING_SECONDS = DEADLINE_SECONDS / 5
"""How long the operator lets a degraded cluster recover on its own before following the advice in its status."""
_DRASTIC_ADVICE = re.compile(f"cmkms ({'|'.join(DRASTIC)})")


def check_safety(site):
    """Check that nothing was double-signed, no process crashed and no log contains a traceback."""
    for network in site.networks:
        node = network.node
        require(not node.conflicts, f"DOUBLE-SIGN on {network.id} at {[str(vote.hrs) for vote in node.conflicts]}")
        require(not node.oracle.violations, f"the oracle objects: {[*map(str, node.oracle.violations[:1])]}")
    require("Traceback" not in (site.directory / "transcript.txt").read_text(), "traceback in the output of a command")
    for service in site.services:
        log = service.log_file.read_text() if service.log_file.exists() else ""
        if "Traceback" in log:
            exception = re.search(r"^\S.*", log.partition("Traceback")[2].partition("\n")[2], re.MULTILINE)
            raise DrillError(
                f"traceback in {service.log_file.relative_to(site.directory)}: {exception and exception[0]}"
            )
        service.require_alive()


async def check_signing(site, when, networks=None):
    await together(_check_streak(site, network, when) for network in networks or site.networks)


async def _check_streak(site, network, when):
    chain = network.chain
    streak = 0
    try:
        async with asyncio.timeout(DEADLINE_SECONDS):
            while streak < _STREAK:
                await chain.advance(1)
                streak = streak + 1 if chain.block(chain.height - 1).precommit else 0
    except TimeoutError:
        check_safety(site)
        verdicts = {}
        for machine in (machine for machine in site.machines if machine.is_started):
            status = await machine.chain_status(network.id) or {"waiting_for": "no status"}
            verdicts.setdefault(status["waiting_for"] or "CAN SIGN", []).append(machine.name)
        claims = "; ".join(f"{', '.join(names)}: {verdict}" for verdict, names in verdicts.items())
        raise DrillError(f"{network.id} is not signed {when} ({network.node.last_problem}). {claims}") from None


async def settle(site):
    """Wait until every replica's status matches the layout, following its advice if necessary."""

    async def problem():
        for machine in site.machines:
            if found := await _discrepancy(site, machine):
                return f"{machine.name}: {found}"
        return ""

    try:
        await until(problem, _SELF_HEALING_SECONDS)
    except DrillError:
        # The advice may fail because the cluster is about to recover on its own. Only the outcome matters.
        with contextlib.suppress(DrillError):
            await _follow_advice(site)
        await until(problem)


async def _follow_advice(site):
    for machine in site.machines:
        if await _discrepancy(site, machine):
            asked_at = time.monotonic()
            printed = (await site.terminal.attempt(machine, "status")).out
            advice = "\n".join(re.findall(r"^What to do.*", unwrapped(printed), re.MULTILINE))
            # Every step that loses a guard or stops signing also repairs it, so drastic advice indicates a bug.
            if not _DRASTIC_ADVICE.search(advice) and await site.terminal.follow(advice, machine, asked_at):
                return


async def _discrepancy(site, machine):
    code, reasons = await machine.get("/readyz?all")
    if code != 200:
        return f"not ready: {reasons.strip()}"
    layout = site.layout
    names = sorted(member.name for member in site.machines)
    chains = await machine.chain_statuses()
    for network in site.networks:
        if (status := chains.get(network.id)) is None:
            return f"{network.id} is missing from the status"
        if status["address"] != network.key.address:
            return f"{network.id} has key {status['address'][:8]}, but the chain uses {network.key.address[:8]}"
        if (members := sorted(status["roster"]["members"] if status["roster"] else ())) != names:
            return f"the members of {network.id} are {members}, not {names}"
        spare = layout.fault_tolerance if network is site.main else layout.replicas - layout.majority
        if status["spare"] != spare:
            troubles = [part for part in status["parts"] if any(part[field] for field in ("guard", "key", "node"))]
            return f"{network.id} tolerates {status['spare']} failures, not {spare}: {troubles or status['roster']}"
    return _key_state_discrepancy(site, _states_in(chains[site.main.id]))


def _key_state_discrepancy(site, states):
    expected = [(site.main.key, "signing"), (site.pending, "pending")]
    # A replica that joined later need not hold a discarded key until the chain uses it.
    if site.discarded and site.discarded.address in states:
        expected.append((site.discarded, "discarded"))
    for key, state in expected:
        if key and states.get(key.address) != state:
            return f"key {key.address[:8]} is {states.get(key.address, 'missing')}, not {state}"
    known = {key.address for key, _ in expected if key}
    extra = [address for address, state in states.items() if state in {"pending", "signing"} and address not in known]
    return f"key {extra[0][:8]} is unexpectedly {states[extra[0]]}" if extra else ""


async def key_states(site, machine):
    return _states_in(await machine.chain_status(site.main.id) or {})


def _states_in(status):
    return {key["address"]: key["state"] for key in status.get("keys", ())}


async def serving_machine(site, network):
    """Return the replica that the node uses, if any."""
    for machine in site.machines:
        status = await machine.chain_status(network.id) if machine.is_started else None
        links = status["connections"] if status else ()
        if any(link["state"] == "connected" and link["relay"] in {"", machine.name} for link in links):
            return machine
    return None


async def check_each_replica_serves(site):
    """Check that blocks are signed no matter which replica the node is connected to."""
    direct = [network for network in site.networks if not (network is site.main and site.layout.relay)]
    await together(_check_each_serves(site, network) for network in direct)


async def _check_each_serves(site, network):
    untried = set(site.machines)

    async def problem():
        before = await serving_machine(site, network)
        if before in untried:
            await _check_streak(site, network, f"while {before.name} serves the node")
            if await serving_machine(site, network) is before:
                untried.remove(before)
        if not untried:
            return ""
        await network.node.next_signer()
        await network.chain.advance(2)
        return f"the node of {network.id} is never served by {sorted(machine.name for machine in untried)}"

    await until(problem, 2 * DEADLINE_SECONDS)


async def check_failover(site):
    """Check that signing survives as many replica failures as the status claims, whichever replicas fail."""
    tolerated = site.layout.fault_tolerance
    machines = site.machines
    for first in range(0, len(machines), tolerated) if tolerated else ():
        victims = (machines * 2)[first : first + tolerated]
        await together(victim.kill() for victim in victims)
        site.main.node.challenge()
        await check_signing(site, f"while {' and '.join(victim.name for victim in victims)} is down")
        await together(victim.start() for victim in victims)
        await settle(site)


async def check_cold_start(site):
    """Check that every key in use is readable on each host and still signs after all hosts reboot."""
    await together(_check_keys(site, machine) for machine in site.machines)
    await together(machine.power_off() for machine in site.machines)
    await site.start_all()
    site.main.node.challenge()
    await check_signing(site, "after a reboot of all machines")
    await settle(site)


async def _check_keys(site, machine):
    """Run `key check` and remove the copies that it reports as unused, so that the reboot tests that advice."""
    result = await site.terminal.attempt(machine, "key", "check")
    for name in re.findall(rf": shred -u {re.escape(str(machine.home))}/(\S+)$", result.text, re.MULTILINE):
        (machine.home / name).unlink()
    if result.status:
        await site.terminal.run(machine, "key", "check")


async def check_running(site):
    """Run the checks that need no restart, and so preserve the replicas' in-memory state."""
    site.main.node.challenge()
    await check_signing(site, "afterwards")
    await settle(site)
    await check_each_replica_serves(site)
    check_safety(site)


async def check_failures(site):
    await check_failover(site)
    await check_cold_start(site)
    check_safety(site)
