"""A relay soak test in which replicas hang, lie, slow down, crash or are partitioned, and unknown hosts connect.

With one faulty host, a signature is delayed only by the hedged request to the next replica. With two or three, some
signatures have to wait, but no invalid response reaches the node and the relay keeps running.
"""

import asyncio
import random
from collections import Counter
from functools import partial

import pytest

from cmkms.keys.ed25519 import Ed25519Key
from cmkms.nodes.relay.dispatcher import HEDGE_SECONDS
from tests.sim.relay.loop import on
from tests.sim.relay.world import LIES, LISTEN, Replica, hold, run, sign, sign_by_another_key
from tests.support.provenance import record_result

PROMPT = HEDGE_SECONDS + 0.05
"""The signing deadline while one replica is faulty, in seconds."""
AFTER_A_RESTART = 1.5
"""The deadline while the relay or node is restarting. Reconnects are attempted several times per second."""


class Day:
    """Injects random faults while the chain keeps running."""

    def __init__(self, world, seed):
        self.world = world
        self.random = random.Random(seed)
        self.allowed = PROMPT
        self.since = 0.0
        """The current signing deadline in seconds (None for no limit), and when it took effect."""
        self.troubles = Counter()
        self.late = []
        self.blocks = 0

    async def play_chain(self):
        while True:
            self.blocks += 1
            begun = self.world.loop.time()
            refused = self.world.node.oracle.refused
            slowest = max(await self.world.node.play(self.blocks))
            is_late = slowest > (self.allowed or slowest) or self.world.node.oracle.refused > refused
            if is_late and self.allowed is not None and begun >= self.since:
                self.late.append((self.world.loop.time(), slowest, [*self.world.log.last][-20:]))
            await asyncio.sleep(self.random.uniform(1, 9))

    async def run(self, hours):
        world = self.world
        chance = self.random
        world.start()
        await self.all_connected()
        chain = asyncio.create_task(self.play_chain())
        while world.loop.time() < hours * 3600:
            assert not chain.done(), chain.exception()
            count = chance.choices((1, 2, 3), (8, 1, 1))[0]
            victims = chance.sample(world.replicas, count)
            kinds = [chance.choice((self.unplug, self.kill, self.hang, self.slow, self.lie)) for _ in victims]
            if chance.random() < 0.2:
                kinds.append(chance.choice((self.restart_relay, self.restart_node, self.strangers)))
                victims.append(None)
            self.allow(None if count > 1 else AFTER_A_RESTART if victims[-1] is None else PROMPT)
            self.troubles.update(kind.__name__ for kind in kinds)
            await asyncio.gather(*(kind(victim) for kind, victim in zip(kinds, victims, strict=True)))
            await self.all_connected()
            self.allow(PROMPT)
            await asyncio.sleep(chance.uniform(1, 30))
        chain.cancel()

    def allow(self, seconds):
        if seconds != self.allowed:
            self.allowed = seconds
            self.since = self.world.loop.time()

    async def all_connected(self):
        """Wait until all replicas are connected and no request is pending."""
        world = self.world
        end = self.world.loop.time() + 60
        while len(world.order) < len(world.replicas) or world.node.is_waiting:
            states = {replica.name: replica.state for replica in world.replicas}
            assert world.loop.time() < end, f"{world.loop.time()}: {world.order} {states}\n{[*world.log.last][-30:]}"
            await asyncio.sleep(0.5)

    async def wait_a_while(self):
        await asyncio.sleep(self.random.uniform(0.1, 40))

    async def unplug(self, replica):
        replica.unplug()
        await self.wait_a_while()
        replica.plug_in()

    async def kill(self, replica):
        replica.kill()
        await self.wait_a_while()
        replica.start()

    async def behave(self, replica, answer=sign, seconds=0.001):
        replica.answer = answer
        replica.seconds = seconds
        await self.wait_a_while()
        replica.answer = sign
        replica.seconds = 0.001

    async def hang(self, replica):
        await self.behave(replica, hold)

    async def slow(self, replica):
        await self.behave(replica, seconds=self.random.uniform(0.005, 6))

    async def lie(self, replica):
        if (lie := self.random.choice(LIES)) is sign_by_another_key:
            # Each liar has its own key, because a majority that agrees on another one is a key rotation.
            lie = partial(sign, key=Ed25519Key(replica.identity.seed))
        await self.behave(replica, lie)

    async def restart_relay(self, _):
        self.world.kill_relay()
        await asyncio.sleep(0.1)
        self.world.start_relay()

    async def restart_node(self, _):
        self.world.node.stop()
        await asyncio.sleep(0.2)
        self.world.node.start()

    async def strangers(self, _):
        liar = Replica(self.world, "stranger", 99)
        liar.start()
        for _ in range(self.random.randrange(100)):
            calling = self.world.loop.create_connection(asyncio.Protocol, *LISTEN.split(":"))
            transport, _ = await on("stranger", calling)
            transport.write(self.random.randbytes(self.random.randrange(1, 2000)))
            await asyncio.sleep(self.random.uniform(0, 0.1))
        liar.kill()


def live_through(hours, seed):
    async def scenario(world):
        day = Day(world, seed)
        await day.run(hours)
        assert not day.late, day.late[0]
        assert world.node.oracle.signed + world.node.oracle.refused >= 3 * day.blocks - 3
        return day

    return run(scenario, seed=seed)


def test_relay_survives_fifteen_simulated_minutes_of_faults():
    live_through(0.25, seed=1)


@pytest.mark.slow
@pytest.mark.proof
@pytest.mark.timeout(3600)
def test_relay_survives_simulated_day_of_faults():
    hours = 24
    seed = 2
    day = live_through(hours, seed)
    assert min(day.troubles.values()) > 10
    oracle = day.world.node.oracle
    seen = {
        "simulated_hours": hours,
        "seed": seed,
        "faults": day.troubles.total(),
        "signatures": oracle.signed,
        "late": len(day.late),
        "violations": oracle.violations,
        "by_kind": dict(day.troubles.most_common()),
    }
    record_result("relay.json", seen)
