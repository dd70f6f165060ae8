"""A scripted operator that performs the membership procedures in the manual."""

import asyncio
from itertools import count

from judge.errors import RemoteSignerError
from tests.support.replica_processes import CHAIN, READY, eventually, signed, vote, warnings

_BLOCK_SECONDS = 0.04


class Operator:
    """Runs the manual's procedures while a sole validator keeps signing, so that one refusal would halt its chain."""

    def __init__(self, machines, node):
        self.machines = machines
        self._node = node
        self.height = 0
        self._chain = None
        self._may_lose_vote = False

    async def found(self, *names):
        """Bootstrap a cluster of the named replicas and start the chain."""
        await asyncio.to_thread(self.machines.make, *names[:1])
        await asyncio.to_thread(self.machines.make, *names[1:])
        await asyncio.to_thread(self.machines.write_peer, names, on=names)
        self.machines.start(*names, never_signed=True)
        self.begin(self.machines[names[0]].pub_key())
        await self.the_chain_goes_on()

    def begin(self, pub_key):
        """Start requesting signatures from height 1."""
        self._node.knows(pub_key)
        self.resume()

    def resume(self):
        """Request signatures from the next height, as a node does when it starts."""
        self._chain = asyncio.create_task(self._ask())

    async def _ask(self):
        for height in count(self.height + 1):
            try:
                await signed(self._node, vote(height))
            except RemoteSignerError as error:
                if not (self._may_lose_vote and "the guard is blocked at" in str(error)):
                    raise
                self._may_lose_vote = False
                await signed(self._node, vote(height, 1))
            self.height = height
            await asyncio.sleep(_BLOCK_SECONDS)

    def expect_smaller_majority(self):
        """Tolerate one blocked vote, because the guards cannot safely finish the one that such a change interrupts."""
        self._may_lose_vote = True

    async def add(self, at, *names):
        """Initialize and start new hosts that have `at` as their only peer, then run `cluster add` on `at`."""
        machines = self.machines
        await asyncio.to_thread(machines.make, *names)
        for name in names:
            machines[name].write_peer([machines[name].line, machines[at].line.partition("#")[0]])
        machines.start(*names)
        return await self.run(at, "add", *(machines[name].line for name in names))

    async def run(self, at, command, *arguments):
        """Run a `cmkms cluster` command, check that the chain keeps advancing, and return the output."""
        said = await asyncio.to_thread(self.machines[at].run, "cluster", command, "--yes", *arguments)
        await self.the_chain_goes_on()
        return said

    async def the_chain_goes_on(self):
        enough = self.height + 10
        await eventually(lambda: self.height >= enough or self._chain_stands(), self.machines.logs, READY)

    def _chain_stands(self):
        return self._chain.done() and self._chain.result() is None

    async def stop(self):
        if self._chain is not None:
            self._chain.cancel()
            await asyncio.wait([self._chain])

    async def change(self, on, *arguments):
        """Run `cmkms cluster change`, check that the chain keeps advancing, and return the output."""
        await eventually(lambda: self.machines[on].sees_all, self.machines.logs, READY)
        said = await asyncio.to_thread(self.machines[on].run, "cluster", "change", "--yes", CHAIN, *arguments)
        await self.the_chain_goes_on()
        return said

    async def grow(self, present, new):
        """Add replicas by editing the peer lists, restarting and running `cluster change`."""
        machines = self.machines
        everybody = present + new
        await asyncio.to_thread(machines.make, *new)
        await asyncio.to_thread(machines.write_peer, everybody, on=new)
        machines.start(*new)
        await asyncio.to_thread(machines.write_peer, everybody, on=present)
        await asyncio.to_thread(machines.restart, *present)
        await self.the_chain_goes_on()
        reported = ("the peer list does not match the membership", ", ".join(everybody))
        await eventually(lambda: all(warnings(machines[name], *reported) for name in present), machines.logs, READY)
        assert f"are {', '.join(everybody)} (membership version" in await self.change(present[0])

    async def shrink(self, stay, go):
        """Remove replicas by running `cluster change`, editing the peer lists and restarting."""
        self.expect_smaller_majority()
        said = await self.change(stay[0], *(word for name in stay for word in ("--member", name)))
        assert f"are {', '.join(stay)} (membership version" in said
        await asyncio.to_thread(self.machines.write_peer, stay, on=stay)
        await asyncio.gather(
            asyncio.to_thread(self.machines.stop, *go), asyncio.to_thread(self.machines.restart, *stay)
        )
        await self.the_chain_goes_on()
