"""The demo with a simulated node: the judge runs a single-validator chain, and its oracle checks every response."""

import asyncio
import time
from contextlib import aclosing
from typing import Final

from demo import script
from demo.stage import Stage
from demo.story import Story, Tone
from judge.chain import ChainPlan, StepSigned, block_id, run_chain
from judge.errors import RemoteSignerError
from judge.node import SimulatedNode
from judge.oracle import Oracle
from judge.values import MessageType, Time, Vote

__all__ = ["play"]

_PLAN: Final = ChainPlan(heights=None, block_seconds=0.1, late_round_every=25)
"""Ten blocks per second, with an occasional second round."""

_PREVOTE_STEP: Final = 2
_CONNECT_SECONDS: Final = 10.0

_ANOTHER_ROUND: Final = 999
"""A round that the chain never reaches, used to derive a conflicting block ID."""


async def play(stage: Stage, story: Story, address: str) -> None:
    """Run the demo, recording it in `story`.

    Raises:
        NodeSideError: If the signer does not connect or the chain halts.
        SignerProcessError: If a replica does not start or restart.
    """
    oracle = Oracle([stage.chain_id])
    async with SimulatedNode(address, stage.chain_id, name="demo", witness=oracle) as node:
        story.validator = f"simulated node at {node.address}"
        pub_key = await stage.prepare(node.address, story)
        await node.endpoint.wait_served(_CONNECT_SECONDS)
        if await node.boot() != pub_key:
            raise RuntimeError("the signer's public key does not match its key file")
        story.tell(
            "the node is connected and requests a proposal, a prevote and a precommit for every height", Tone.GOOD
        )
        story.signing_since = time.monotonic()
        kill = _ScheduledKill(stage, story, node)
        tasks = [asyncio.create_task(job) for job in script.background_tasks(stage, story, kill.schedule)]
        try:
            await _run(node, story, oracle, kill, tasks)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


async def _run(
    node: SimulatedNode, story: Story, oracle: Oracle, kill: _ScheduledKill, tasks: list[asyncio.Task[None]]
) -> None:
    """Run the chain until the script has finished and the time is up."""
    async with aclosing(run_chain(node, _PLAN)) as chain:
        async for step in chain:
            _note(story, step, oracle)
            if step.hrs.step == _PREVOTE_STEP:
                await kill.run_if_scheduled(step)
            if script.is_over(story, tasks) and step.hrs.step > _PREVOTE_STEP:
                return


class _ScheduledKill:
    """Kills a replica at the worst moment, immediately after a prevote has been signed."""

    def __init__(self, stage: Stage, story: Story, node: SimulatedNode) -> None:
        self._stage = stage
        self._story = story
        self._node = node
        self._victim: str | None = None
        self._done = asyncio.Event()

    async def schedule(self, victim: str) -> None:
        """Schedule the kill for after the next prevote, and wait for it."""
        self._victim = victim
        await self._done.wait()

    async def run_if_scheduled(self, signed: StepSigned) -> None:
        """If a kill is scheduled, carry it out and then request a conflicting prevote."""
        if self._victim is None or self._done.is_set():
            return
        self._stage.crash(self._story, self._victim, f"after the prevote at {signed.hrs}")
        if self._stage.replicas == 1:
            self._stage.cluster.start(self._victim)
        await self._request_conflicting_vote(signed)
        self._done.set()

    async def _request_conflicting_vote(self, signed: StepSigned) -> None:
        """Request a conflicting prevote, which would be a double-sign if it were signed."""
        other = block_id(signed.hrs.height, _ANOTHER_ROUND)
        asked = "the survivors are" if self._stage.replicas > 1 else "after restarting, it is"
        asked += f" asked to sign a different block at {signed.hrs}"
        begun = time.monotonic()
        try:
            await self._node.sign_vote(
                Vote(MessageType.PREVOTE, signed.hrs.height, signed.hrs.round, other, Time.now())
            )
        except RemoteSignerError as error:
            self._story.refusals += 1
            self._story.tell(f"{asked}: refused", Tone.GOOD)
            reason = error.description.strip('"')  # A follower quotes the leader's reason.
            self._story.tell(f'  "{reason}"')
        else:
            self._story.tell(f"{asked}: SIGNED", Tone.BAD)
        self._story.waited(time.monotonic() - begun)


def _note(story: Story, step: StepSigned, oracle: Oracle) -> None:
    story.latencies.append(step.latency * 1e3)
    story.verified = oracle.signed
    story.double_signs = oracle.double_signs
    story.violations = [str(violation) for violation in oracle.violations]
    story.advance(step.hrs.height, step.answered_at, step.waited)
