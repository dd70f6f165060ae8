"""Load generator for the crash campaign: two nodes of one validator send conflicting requests.

This module records outcomes and progress; the oracle checks the replies.
"""

import asyncio
from collections import Counter

from judge.endpoint import NodeTimings
from judge.errors import BadReplyError
from judge.values import HRS
from judge.wire import ProposalReply, VoteReply, decode_reply
from tests.process.faults.cluster.conflicting_requests import play

TIMINGS = NodeTimings(accept=1.0, read_write=1.0, ping=1.0, retry_pause=0.05)
"""Shorter than a real node's timeouts, to provoke more dropped connections and late replies."""

_PAUSE_SECONDS = 0.015
"""Maximum pause between steps. No real chain is faster, and restarting replicas need CPU time too."""


class SignatureTracker:
    """An observer that forwards every exchange and tracks the highest issued signature."""

    def __init__(self, record):
        self._record = record
        self.highest = HRS(0, 0, 0)
        self.count = 0

    def __call__(self, seen):
        self._record(seen)
        if seen.reply is None:
            return
        try:
            reply = decode_reply(seen.reply)
        except BadReplyError:
            return
        match reply:
            case VoteReply(signed) | ProposalReply(signed):
                self.count += 1
                self.highest = max(self.highest, signed.hrs)
            case _:
                pass


class Load:
    """Sends conflicting requests from all nodes concurrently until it is stopped."""

    def __init__(self, nodes, rng, released):
        self._nodes = nodes
        self._rng = rng
        self._released = released
        self._task = None
        self.outcomes = Counter()

    def start(self, first_height):
        self._task = asyncio.create_task(self._ask(first_height))

    async def stop(self):
        """Stop sending, and re-raise the error if the load had already failed."""
        if self._task is not None:
            task = self._task
            self._task = None
            task.cancel()
            await asyncio.wait([task])
            if not task.cancelled() and (error := task.exception()) is not None:
                raise error

    async def _ask(self, first_height):
        async for step in play(self._nodes, self._rng, first_height):
            self.outcomes.update(outcome.value for outcome in step.outcomes)
            await asyncio.sleep(self._rng.uniform(0.0, _PAUSE_SECONDS))

    async def until(self, holds, seconds):
        """Wait for a condition while the load runs. Return False if it is not met within `seconds`."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        while not holds():
            if self._task is not None and self._task.done():
                await self.stop()
            if loop.time() > deadline:
                return False
            await asyncio.sleep(0.003)
        return True

    async def signatures(self, count, seconds):
        """Wait for the highest signature to advance `count` times. Return False on a timeout."""
        for _ in range(count):
            before = self._released.highest
            if not await self.until(lambda before=before: self._released.highest > before, seconds):
                return False
        return True
