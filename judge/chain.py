"""Drive a simulated node through a single-validator chain: proposal, prevote and precommit at each height.

It sends the same requests as consensus would, in the same order, and keeps no state beyond the current height.
"""

import asyncio
import hashlib
import random
from collections.abc import AsyncGenerator
from dataclasses import dataclass, field
from itertools import count
from typing import Final

from judge.errors import ChainHaltedError, NodeSideError, RemoteSignerError
from judge.node import SimulatedNode, TimedReply
from judge.values import HRS, NIL_BLOCK, BlockID, MessageType, Proposal, Time, Vote
from judge.wire import ProposalReply, VoteReply

__all__ = ["ChainPlan", "StepSigned", "block_id", "run_chain"]

_ADDRESS_BYTES: Final = 20


@dataclass(frozen=True, slots=True)
class ChainPlan:
    """The parameters of a simulated chain. By default, the chain runs as fast as its signer allows."""

    first_height: int = 1
    heights: int | None = 10
    """Number of heights to run, or None to run until stopped."""
    block_seconds: float = 0.0
    """Minimum duration of a height."""
    late_round_every: int = 0
    """If set to k, round 0 of every k-th height fails with nil votes."""
    extension_bytes: int = 32
    """Size of the vote extension sent with each non-nil precommit."""
    seed: int = 0
    validator_address: bytes = field(default=bytes(_ADDRESS_BYTES))


@dataclass(frozen=True, slots=True)
class StepSigned:
    """The HRS and timing of one signature.

    `latency` covers the successful attempt only, and `waited` includes retries. Both are in seconds.
    """

    hrs: HRS
    latency: float
    waited: float
    answered_at: float
    attempts: int


def block_id(height: int, round_: int, seed: int = 0) -> BlockID:
    """Return the deterministic block ID that a seeded chain proposes at this height and round."""
    name = f"{seed}/{height}/{round_}".encode()
    return BlockID(hashlib.sha256(b"block " + name).digest(), 1, hashlib.sha256(b"parts " + name).digest())


async def run_chain(node: SimulatedNode, plan: ChainPlan) -> AsyncGenerator[StepSigned]:
    """Run a chain and yield each signature as it arrives.

    Raises:
        ChainHaltedError: If a prevote or precommit is refused or exhausts its retries, which halts the chain
            permanently.
    """
    loop = asyncio.get_running_loop()
    for height in count(plan.first_height):
        if plan.heights is not None and height >= plan.first_height + plan.heights:
            return
        next_height_at = loop.time() + plan.block_seconds
        async for step in _run_height(node, plan, height):
            yield step
        await _refresh_pub_key(node)
        await asyncio.sleep(max(0.0, next_height_at - loop.time()))


async def _refresh_pub_key(node: SimulatedNode) -> None:
    """Request the public key, as consensus does once per block. On failure, the node keeps the old key."""
    try:
        await node.pub_key()
    except NodeSideError:
        return


async def _run_height(node: SimulatedNode, plan: ChainPlan, height: int) -> AsyncGenerator[StepSigned]:
    first_round_fails = bool(plan.late_round_every) and height % plan.late_round_every == 0
    for round_ in count():
        block = block_id(height, round_, plan.seed)
        proposal = Proposal(height, round_, block_id=block, time=Time.now())
        proposal_reply = await _propose(node, proposal)
        if proposal_reply is not None:
            yield _signed_step(proposal.hrs, proposal_reply)
        if proposal_reply is None or (first_round_fails and round_ == 0):
            block = NIL_BLOCK
        for kind in (MessageType.PREVOTE, MessageType.PRECOMMIT):
            vote = _build_vote(plan, kind, height, round_, block)
            vote_reply = await _vote_or_halt(node, vote)
            yield _signed_step(vote.hrs, vote_reply)
        if not block.is_nil:
            return


def _build_vote(plan: ChainPlan, kind: MessageType, height: int, round_: int, block: BlockID) -> Vote:
    extension = b""
    if kind is MessageType.PRECOMMIT and not block.is_nil:
        extension = random.Random(f"{plan.seed}/{height}").randbytes(plan.extension_bytes)  # noqa: S311 - test data
    return Vote(kind, height, round_, block, Time.now(), plan.validator_address, extension=extension)


async def _propose(node: SimulatedNode, proposal: Proposal) -> TimedReply[ProposalReply] | None:
    """Request a signed proposal, or return None if it is refused. The validators then vote nil for the round."""
    try:
        return await node.sign_proposal(proposal)
    except RemoteSignerError:
        return None


async def _vote_or_halt(node: SimulatedNode, vote: Vote) -> TimedReply[VoteReply]:
    try:
        return await node.sign_vote(vote)
    except NodeSideError as error:
        raise ChainHaltedError(f"no signature for the vote at {vote.hrs}: {error}") from error


def _signed_step(hrs: HRS, reply: TimedReply[ProposalReply] | TimedReply[VoteReply]) -> StepSigned:
    return StepSigned(hrs, reply.latency, reply.waited, reply.answered_at, reply.attempts)
