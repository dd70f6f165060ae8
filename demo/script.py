"""The demo's fault schedule: kill the leader, restart it, then stop another replica gracefully.

The schedule is the same for simulated and real nodes, which only differ in how they time the kill.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Final

from demo.stage import Stage
from demo.story import Story, Tone

__all__ = ["KillReplica", "background_tasks", "is_over"]

_KILL_AT: Final = 0.2
_STOP_AT: Final = 0.55
"""The fractions of the demo after which the leader is killed and another replica is stopped."""

_DOWNTIME: Final = 0.1
"""The fraction of the demo for which a replica stays down while the chain continues without it."""

KillReplica = Callable[[str], Awaitable[None]]
"""Kills the named replica at a suitable moment, and returns once the effect on the chain is known."""


def background_tasks(stage: Stage, story: Story, kill_replica: KillReplica) -> tuple[Coroutine[None, None, None], ...]:
    """Return the tasks to run alongside the chain from its first block: the script and the status watcher."""
    return _run_schedule(stage, story, kill_replica), stage.watch(story)


def is_over(story: Story, tasks: Sequence[asyncio.Task[None]]) -> bool:
    """Return whether the script (the first of `tasks`) and the time have both ended, re-raising any task's error."""
    for task in tasks:
        if task.done():
            task.result()
    return bool(tasks) and tasks[0].done() and story.progress > 1


async def _run_schedule(stage: Stage, story: Story, kill_replica: KillReplica) -> None:
    """Run the script, raising SignerProcessError if a replica does not restart."""
    await _sleep_until(story, _KILL_AT)
    await stage.look(story)
    killed = await stage.leader()
    await kill_replica(killed)
    if stage.replicas == 1:
        await stage.restart(story, killed)
        return
    await asyncio.sleep(_DOWNTIME * story.length)
    await stage.restart(story, killed)
    await _sleep_until(story, _STOP_AT)
    await stage.look(story)
    stopped = await _choose_replica_to_stop(stage, killed)
    await stage.stop(story, stopped)
    await asyncio.sleep(_DOWNTIME * story.length)
    await stage.restart(story, stopped)
    story.tell(f"all {stage.replicas} replicas are up again", Tone.GOOD)


async def _choose_replica_to_stop(stage: Stage, killed: str) -> str:
    """Choose a replica other than `killed` to stop, preferring the one that serves the node, then the leader."""
    for member in (await stage.served_by(), await stage.leader(), *stage.cluster.members):
        if member is not None and member != killed:
            return member
    return killed


async def _sleep_until(story: Story, progress: float) -> None:
    await asyncio.sleep(max(0.0, (progress - story.progress) * story.length))
