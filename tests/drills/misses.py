"""The invariant that after three consecutive missed blocks, no status is green, and each names the injected fault."""

import asyncio
import re
from contextlib import asynccontextmanager

from tests.drills.checks import check_safety, check_signing
from tests.drills.outcomes import DEADLINE_SECONDS, require, until
from tests.drills.terminal import together

_STREAK = 3
_NOTICE_SECONDS = DEADLINE_SECONDS / 2
"""How long a replica may take to notice the third miss. It polls the sentry only twice a second."""
_POLL_SECONDS = 0.25


def _reporting(site):
    """Return the running replicas whose release reports missed blocks."""
    return [machine for machine in site.machines if machine.is_started and machine.program is site.target]


async def _is_green(machine, network):
    code, page = await machine.get(f"/?chain={network.id}")
    return code == 200 and re.search(r'id="verdict" class="(\w+)"', page)[1] == "good"


@asynccontextmanager
async def never_green(site):
    """Fail if, during the block, any replica stays green while a chain keeps missing blocks."""
    violations = []

    async def watch():
        loop, green_since = asyncio.get_running_loop(), {}
        while True:
            await asyncio.sleep(_POLL_SECONDS)
            missing = [network for network in site.networks if network.chain.missed >= _STREAK]
            green = [(one, network) for network in missing for one in _reporting(site) if await _is_green(one, network)]
            green_since = {pair: green_since.get(pair, loop.time()) for pair in green}
            violations.extend(
                f"{machine.name} is green although {network.id} has missed {network.chain.missed} blocks"
                for (machine, network), since in green_since.items()
                if loop.time() - since > _NOTICE_SECONDS
            )

    watcher = asyncio.create_task(watch())
    try:
        yield
    finally:
        is_broken = not watcher.cancel()
    if is_broken:
        watcher.result()
    require(not violations, next(iter(violations), ""))


def _node_hangs(_site, network):
    return network.node.hung()


@asynccontextmanager
async def _node_stops(_site, network):
    await network.node.stop()
    yield
    await network.node.start()


@asynccontextmanager
async def _votes_get_lost(_site, network):
    network.chain.loses_votes = True
    yield
    network.chain.loses_votes = False


@asynccontextmanager
async def _quorum_is_lost(site, _network):
    await together(victim.kill() for victim in site.machines[1:])
    yield
    await together(victim.start() for victim in site.machines[1:])


FAULTS = {
    "node-silent": _node_hangs,
    "no-node": _node_stops,
    "not-included": _votes_get_lost,
    "no-quorum": _quorum_is_lost,
}


async def check_cause(site, random):
    """Inject one fault, and check that every replica reports missing blocks with its cause, and then recovers."""
    cause = random.choice([cause for cause in FAULTS if cause != "no-quorum" or len(site.machines) > 1])
    network = random.choice(site.networks)
    site.note(f"injecting {cause} on {network.id}")

    async def is_reported(expected):
        for machine in _reporting(site):
            status = await machine.chain_status(network.id) or {}
            if (shown := (status.get("missing") or {}).get("cause")) != expected:
                return f"{machine.name} gives the cause {shown}, not {expected}: {status.get('misses')}"
            if expected and await _is_green(machine, network):
                return f"{machine.name} is green although it reports missing blocks"
        return ""

    async def too_few_missed():
        return "" if network.chain.missed >= _STREAK else f"{cause} does not cost {_STREAK} blocks"

    async with FAULTS[cause](site, network):
        await until(too_few_missed)
        await until(lambda: is_reported(cause))
    await check_signing(site, f"after {cause}")
    await until(lambda: is_reported(None))
    check_safety(site)
