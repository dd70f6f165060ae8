"""Simulated nodes that request votes from a cluster with many chains."""

import asyncio
from collections.abc import Awaitable, Iterable
from contextlib import AsyncExitStack
from itertools import count

from judge.chain import block_id
from judge.node import SimulatedNode
from judge.oracle import Oracle
from judge.values import MessageType, Time, Vote

READY_SECONDS = 180.0
MAX_STAGGER_SECONDS = 0.05
"""The longest pause between the first votes of two nodes, which keeps a run with few chains short."""


class Voter:
    """A simulated node that requests consecutive prevotes and precommits."""

    def __init__(self, node: SimulatedNode, first_height: int = 1) -> None:
        self.node = node
        self._steps = count(2 * first_height)

    async def vote(self) -> float:
        """Request the next vote, and return the seconds until it was signed."""
        height, is_precommit = divmod(next(self._steps), 2)
        kind = MessageType.PRECOMMIT if is_precommit else MessageType.PREVOTE
        answer = await self.node.sign_vote(Vote(kind, height, 0, block_id(height, 0), Time.now(), bytes(20)))
        return answer.waited


async def start_voters(stack: AsyncExitStack, chains: int, first_height: int = 1) -> list[Voter]:
    """Start a node for each chain. When `stack` closes, raise SystemExit if a vote was refused or wrongly signed."""
    oracle = Oracle(None, extensions=False)

    @stack.callback
    def check() -> None:
        if oracle.violations or oracle.refused:
            raise SystemExit(f"{len(oracle.violations)} violations, {oracle.refused} requests refused")

    nodes = [SimulatedNode("tcp://127.0.0.1:0", f"chain-{number}", witness=oracle) for number in range(chains)]
    for node in nodes:
        await stack.enter_async_context(node)
    return [Voter(node, first_height) for node in nodes]


async def vote_at_once(voters: Iterable[Voter]) -> None:
    async with asyncio.timeout(READY_SECONDS):
        await asyncio.gather(*(voter.vote() for voter in voters))


async def request_first_votes(voters: list[Voter]) -> list[asyncio.Task[float]]:
    """Have every node request a vote, without waiting for the signatures."""
    # Stagger the votes, because independent nodes do not all time out and reconnect at the same instant.
    stagger = min(voters[0].node.timings.read_write / len(voters), MAX_STAGGER_SECONDS)
    votes = []
    for voter in voters:
        votes.append(asyncio.create_task(voter.vote()))
        await asyncio.sleep(stagger)
    return votes


async def vote_during[Result](
    work: Awaitable[Result], voters: list[Voter], per_second: float
) -> tuple[Result, list[float]]:
    """Have the voters take turns until `work` completes. Return its result, and how long each vote waited."""
    done = asyncio.ensure_future(work)
    waits: list[float] = []
    interval = len(voters) / per_second

    async def keep_voting(voter: Voter, delay: float) -> None:
        while not (await asyncio.wait([done], timeout=delay))[0]:
            waits.append(waited := await voter.vote())
            delay = max(0.0, interval - waited)

    await asyncio.gather(done, *(keep_voting(voter, turn / per_second) for turn, voter in enumerate(voters)))
    return done.result(), waits
