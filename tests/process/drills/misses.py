"""The invariant that after three consecutive missed blocks, no status is green, and each names the injected fault."""

import asyncio
import re
import time
from contextlib import asynccontextmanager

from tests.process.drills.checks import check_safety, check_signing
from tests.process.drills.outcomes import DEADLINE_SECONDS, require, until
from tests.process.drills.program import SLOW_DISK_MARKER
from tests.process.drills.terminal import together

_STREAK = 3
_NOTICE_SECONDS = DEADLINE_SECONDS / 2
"""How long a replica may take to notice the third miss. It polls the sentry only twice a second."""
_POLL_SECONDS = 0.25


def _running(site):
    return [machine for machine in site.machines if machine.is_started]


async def _is_green(machine, network):
    code, page = await machine.get(f"/?chain={network.id}")
    return code == 200 and re.search(r'id="verdict" class="(\w+)"', page)[1] == "good"


@asynccontextmanager
async def never_green(site):
    """Fail if, during the block, any replica stays green while a chain keeps missing blocks."""
    violations = []

    async def watch():
        loop = asyncio.get_running_loop()
        green_since = {}
        while True:
            await asyncio.sleep(_POLL_SECONDS)
            missing = [network for network in site.networks if network.chain.missed >= _STREAK]
            green = [(one, network) for network in missing for one in _running(site) if await _is_green(one, network)]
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


def _link_is_slow(_site, network):
    return network.node.distant(0.3)


@asynccontextmanager
async def _disks_are_slow(site, _network):
    for marker in (markers := {machine.home.parent / SLOW_DISK_MARKER for machine in site.machines}):
        marker.touch()
    yield
    for marker in markers:
        marker.unlink()


@asynccontextmanager
async def _store_is_slow(site, _network):
    site.aws_kms.server.fault = lambda _operation, _arguments: time.sleep(0.75)
    yield
    site.aws_kms.server.recover()


@asynccontextmanager
async def _sentries_are_isolated(_site, network):
    async with network.node.hung():
        for sentry in network.sentries:
            # Our node and the other sentry remain.
            sentry.stuck_at = network.chain.height
            sentry.peers = 2
        yield
        for sentry in network.sentries:
            sentry.recover()


FAULTS = {
    "node-silent": _node_hangs,
    "no-node": _node_stops,
    "not-included": _votes_get_lost,
    "no-quorum": _quorum_is_lost,
    "node-link": _link_is_slow,
    "disk": _disks_are_slow,
    "key-store": _store_is_slow,
    "sentry-isolated": _sentries_are_isolated,
}


async def check_cause(site, random):
    """Inject one of the faults that are possible in the current layout."""
    network = random.choice(site.networks)
    possible = {"no-quorum": len(site.machines) > 1, "key-store": site.layout.in_aws_kms and network is site.main}
    await inject(site, network, random.choice([cause for cause in FAULTS if possible.get(cause, True)]))


async def inject(site, network, cause):
    """Inject a fault, and check that every replica reports its cause, and then finds our votes in the blocks again."""
    site.note(f"injecting {cause} on {network.id}")

    async def is_reported(expected):
        for machine in _running(site):
            status = await machine.chain_status(network.id) or {}
            shown = (status.get("missing") or {}).get("cause") or (status.get("inclusion") or {}).get("code")
            if (shown or None) != expected:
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
