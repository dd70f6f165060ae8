"""The procedure for a compromised host in INCIDENTS.md, while the thief keeps using the stolen home."""

import asyncio
import json
import re
import shutil
from contextlib import suppress
from dataclasses import replace
from functools import cache
from pathlib import Path
from tempfile import mkdtemp

from judge.chain import block_id
from judge.errors import NodeSideError
from judge.node import SimulatedNode
from judge.values import MessageType, Time, Vote
from tests.process.drills.checks import check_signing, settle
from tests.process.drills.layout import Custody
from tests.process.drills.outcomes import DEADLINE_SECONDS, DrillError, require, until
from tests.process.drills.procedures.membership import join
from tests.process.drills.procedures.rotation import rotate
from tests.process.drills.procedures.shares import renew
from tests.process.drills.program import Program
from tests.process.drills.steps import SPARE, discarding, step

_PATIENCE_SECONDS = 3.0
"""How long the thief waits for a signature, which takes a member a few milliseconds."""


@cache
def _ignoring_removal(program):
    """Return a modified build that goes on serving nodes after its replica has been removed."""
    source = Path(mkdtemp(dir=program.source.parent))
    shutil.copytree(program.source / "cmkms", source / "cmkms")
    module = source / "cmkms/daemon/chain_nodes.py"
    text, count = re.subn(r"may_dial = .+", "may_dial = True", module.read_text())
    assert count == 1, f"the thief's patch no longer fits {module.name}"
    module.write_text(text)
    return Program(source)


class _Thief:
    """Controls one replica's host. The firewall keeps it from the nodes, but not from the replicas or the relay."""

    def __init__(self, site, machine):
        self._site = site
        self._machine = machine
        self._key = site.main.key
        self._node = f"tcp://{machine.host}:26659"

    async def take_over(self):
        site = self._site
        machine = self._machine
        await machine.stop()
        config = machine.home / "config.toml"
        text = config.read_text()
        for number, network in enumerate(site.networks[1:]):
            text = text.replace(network.node.address, f"tcp://{machine.host}:{26700 + number}")
        dialed = json.dumps([self._node, *[site.signer_address] * site.layout.relay])
        config.write_text(re.sub(rf'(\[\s*)?"{re.escape(site.signer_address)}"(,?\s*\])?', dialed, text))
        machine.program = _ignoring_removal(site.target)
        await machine.start()
        await site.terminal.run(machine, "cluster", "wait")
        machine.take_snapshot()

    async def return_with_stolen_home(self):
        """Start from the copy that predates the removal. It is not in service, so our node never connects to it."""
        await self._machine.kill()
        shutil.rmtree(self._machine.home)
        shutil.copytree(self._machine.snapshot, self._machine.home)
        await self._machine.start()

    async def require_no_signature(self):
        chain = self._site.main.chain
        async with SimulatedNode(self._node, chain.id, name="thief") as node:

            async def problem():
                try:
                    await node.boot()
                except NodeSideError as error:
                    return f"the thief's replica does not serve its node, so the drill proves nothing: {error}"
                return ""

            await until(problem, 2 * DEADLINE_SECONDS)
            with suppress(TimeoutError):
                async with asyncio.timeout(_PATIENCE_SECONDS):
                    while True:  # A guard that has just restarted may skip a height, whoever asks.
                        await self._request_vote(node, chain.height + 1)
                        await chain.advance(1)

    async def _request_vote(self, node, height):
        vote = Vote(MessageType.PREVOTE, height, 0, block_id(height, 0), Time.now(), bytes.fromhex(self._key.address))
        try:
            await node.sign_vote(vote)
        except NodeSideError as error:
            self._site.note(f"the thief's vote at height {height} is refused: {error}")
        else:
            raise DrillError("the removed replica got a vote signed")

    def require_no_new_secret(self):
        def secrets(home):
            return {path.relative_to(home) for name in ("priv/keys/*", "data/**/share-*") for path in home.glob(name)}

        gained = secrets(self._machine.home) - secrets(self._machine.snapshot)
        require(not gained, f"the removed replica received {gained}")

    async def require_shut_out(self):
        status = await self._machine.status()
        require(not any(peer["connected"] for peer in status["peers"]), f"still connected: {status['peers']}")
        links = [link for chain in status["chains"] for link in chain["connections"] if link["address"] != self._node]
        require(all(link["state"] != "connected" for link in links), f"the relay serves the removed replica: {links}")
        keys = {key["address"] for chain in status["chains"] for key in chain["keys"]}
        require(self._site.main.key is self._key or self._site.main.key.address not in keys, "it has the new key")


def _replaced(layout):
    layout = replace(discarding(layout), threshold=0)
    custody = Custody.SHARES if layout.in_signing_store else layout.custody
    return layout if layout.in_shares else replace(layout, custody=custody, discarded=None)


@step("cluster remove", "cluster add", needs=(SPARE,), then=_replaced, reconfigures=True)
async def compromise(site):
    """Remove a compromised host that keeps running, add a new one, and rotate the key or renew the shares."""
    stolen = site.any_machine()
    thief = _Thief(site, stolen)
    await thief.take_over()
    site.machines.remove(stolen)
    if site.layout.relay:
        await site.restart_relay(site.machines)
    # With whole keys, the first command completes the removal while the other hosts still list the old identity.
    first = site.machines if site.layout.has_shares else site.machines[:1]
    words = ("cluster", "remove", stolen.name, "--yes")
    await site.terminal.run_on(first, *words, done="already removed")
    await check_signing(site, "after the first command")
    await thief.require_no_signature()
    thief.require_no_new_secret()
    for machine in site.machines[len(first) :]:
        result = await site.terminal.attempt(machine, *words)
        require(not result.status or "already removed" in result.refusal, result)
    await check_signing(site, "after the removal")

    await thief.return_with_stolen_home()
    site.layout = replace(discarding(site.layout), threshold=0)
    site.pending, site.discarded = None, site.pending or site.discarded
    await join(site, [site.new_machine(stolen.name, site.new_path("homes"))])
    await settle(site)
    await (renew if site.layout.in_shares else rotate)(site)

    await thief.require_no_signature()
    thief.require_no_new_secret()
    await thief.require_shut_out()
    await stolen.power_off()
