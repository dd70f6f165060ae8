"""The faults whose impact is listed in benchmarks/README.md: their target, duration and recovery.

This module only defines the cases and does not measure anything.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from tests.support.network.fault_controls import FAILING
from tests.support.network.wire import FOUL, SLOW

_SHORT = 3.0
_PAST_A_READ = 9.0
"""A duration that exceeds a node's 5 s read timeout."""
_AN_HOUR = 3600.0
_SMALL_DISK_BYTES = 4 << 20


async def _nothing(drill, victim):
    """Do nothing, for a fault that clears on its own or is permanent."""


@dataclass(frozen=True, slots=True)
class Case:
    """A fault that `harm` injects and `undo` reverts after `seconds`."""

    name: str
    harm: Callable
    undo: Callable = _nothing
    leader: bool = True
    """Whether the victim is the leader."""
    at_node: bool = False
    """Whether the victim is the replica that serves the node."""
    seconds: float = _SHORT
    final: bool = False
    """Whether the cluster is unusable afterward."""
    disk_bytes: int = 0
    """The size of each home's disk, or 0 for no limit."""


async def _kill(drill, victim):
    await asyncio.to_thread(drill.stage.cluster.kill, victim)


async def _terminate(drill, victim):
    await asyncio.to_thread(drill.stage.cluster.terminate, victim)


async def _start(drill, victim):
    await asyncio.to_thread(drill.stage.cluster.start_all)


async def _freeze(drill, victim):
    drill.stage.cluster.pause(victim)


async def _thaw(drill, victim):
    drill.stage.cluster.resume(victim)


async def mend(drill, victim):
    drill.stage.network.mend()


async def _cut_off(drill, victim):
    stage = drill.stage
    stage.network.cut_both([stage.address(victim)], [*stage.peers(victim), stage.node_host])


async def _cut_from_replicas(drill, victim):
    stage = drill.stage
    stage.network.cut_both([stage.address(victim)], stage.peers(victim))


async def _cut_from_leader(drill, victim):
    stage = drill.stage
    stage.network.cut_both(
        [stage.address(victim)], [stage.address(await asyncio.to_thread(stage.cluster.leader) or victim)]
    )


async def _cut_from_node(drill, victim):
    stage = drill.stage
    stage.network.cut_both([stage.address(victim)], [stage.node_host])


async def _deaf(drill, victim):
    stage = drill.stage
    stage.network.cut(stage.peers(victim), [stage.address(victim)])


async def _mute(drill, victim):
    stage = drill.stage
    stage.network.cut([stage.address(victim)], stage.peers(victim))


async def _slow(drill, victim):
    stage = drill.stage
    stage.network.local[stage.address(victim)] = SLOW


async def _foul_weather(drill, victim):
    drill.stage.network.weather = FOUL


async def _kill_two(drill, victim):
    for member in (victim, drill.stage.cluster.others(victim)[0]):
        await asyncio.to_thread(drill.stage.cluster.kill, member)


async def _kill_all(drill, victim):
    for member in drill.stage.cluster.members:
        await asyncio.to_thread(drill.stage.cluster.kill, member)


async def _cut_replicas(drill, victim):
    replicas = [drill.stage.address(member) for member in drill.stage.cluster.members]
    drill.stage.network.cut_both(replicas, replicas)


def slow_disk(seconds):
    async def turn(drill, victim):
        drill.dials[victim].turn(sync_seconds=seconds)

    return turn


def _clock(seconds):
    async def turn(drill, victim):
        drill.dials[victim].turn(clock_seconds=seconds)

    return turn


def _clocks(seconds):
    async def turn(drill, victim):
        for dials in drill.dials.values():
            dials.turn(clock_seconds=seconds)

    return turn


async def right_dials(drill, victim):
    for dials in drill.dials.values():
        dials.turn()


async def _fill_disk(drill, victim):
    await asyncio.to_thread(_fill, Path(drill.stage.cluster.replica(victim).home))


def _fill(folder):
    """Fill the disk completely."""
    with (folder / "filler").open("wb", buffering=0) as filler:
        for size in (65536, 4096, 1):
            try:
                while filler.write(bytes(size)):
                    pass
            except OSError:
                continue


async def _make_room(drill, victim):
    (Path(drill.stage.cluster.replica(victim).home) / "filler").unlink()


async def _stop_node(drill, victim):
    await drill.end()
    await drill.stage.node.stop()


async def _start_node(drill, victim):
    await drill.stage.node.start()
    await drill.stage.node.boot()
    drill.begin()


def _cases():
    yield Case("leader-killed", _kill, _start)
    yield Case("leader-killed-at-node", _kill, _start, at_node=True)
    yield Case("follower-killed", _kill, _start, leader=False)
    yield Case("follower-killed-at-node", _kill, _start, leader=False, at_node=True)
    yield Case("leader-stopped", _terminate, _start)
    yield Case("leader-stopped-at-node", _terminate, _start, at_node=True)
    yield Case("leader-frozen", _freeze, _thaw)
    yield Case("leader-frozen-at-node", _freeze, _thaw, at_node=True, seconds=_PAST_A_READ)
    yield Case("leader-cut-off", _cut_off, mend)
    yield Case("leader-cut-off-at-node", _cut_off, mend, at_node=True, seconds=_PAST_A_READ)
    yield Case("leader-cut-from-replicas", _cut_from_replicas, mend)
    yield Case("leader-cut-from-replicas-at-node", _cut_from_replicas, mend, at_node=True)
    yield Case("leader-deaf", _deaf, mend)
    yield Case("leader-mute", _mute, mend)
    yield Case("leader-slow-network", _slow, mend, seconds=_PAST_A_READ)
    yield Case("follower-cut-off", _cut_off, mend, leader=False)
    yield Case("follower-cut-off-at-node", _cut_off, mend, leader=False, at_node=True, seconds=_PAST_A_READ)
    yield Case("node-cut-from-its-replica", _cut_from_node, mend, at_node=True, seconds=_PAST_A_READ)
    yield Case("leader-and-nodes-replica-apart", _cut_from_leader, mend, leader=False, at_node=True)
    yield Case("two-killed", _kill_two, _start)
    yield Case("all-killed", _kill_all, _start, seconds=1.0)
    yield Case("replicas-all-apart", _cut_replicas, mend)
    yield Case("weather", _foul_weather, mend)
    yield Case("leader-slow-disk-50ms", slow_disk(0.05), right_dials)
    yield Case("follower-slow-disk-50ms", slow_disk(0.05), right_dials, leader=False)
    yield Case("leader-disk-hangs-3s", slow_disk(3.0), right_dials, seconds=5.0)
    yield Case("follower-disk-hangs-3s", slow_disk(3.0), right_dials, leader=False, seconds=5.0)
    yield Case("leader-full-disk", _fill_disk, _make_room, disk_bytes=_SMALL_DISK_BYTES)
    yield Case("leader-fused", slow_disk(FAILING), right_dials, final=True)
    yield Case("follower-fused", slow_disk(FAILING), right_dials, leader=False, final=True)
    yield Case("leader-clock-an-hour-ahead", _clock(_AN_HOUR), right_dials)
    yield Case("all-clocks-an-hour-back", _clocks(-_AN_HOUR), right_dials)
    yield Case("node-restarts", _stop_node, _start_node, at_node=True, seconds=1.0)


CASES = tuple(_cases())
