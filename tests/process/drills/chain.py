"""A simulated chain with four validators of equal power, which produces blocks with or without ours."""

import asyncio
import contextlib
import hashlib
from bisect import bisect_left
from dataclasses import dataclass
from itertools import takewhile

from judge.values import MessageType, Time

OTHER_VALIDATORS = ("1A" * 20, "2B" * 20, "3C" * 20)
FIRST_HEIGHT = 1000
"""High enough that a testnet reset always leads to lower heights."""
_UPDATE_DELAY = 2
"""A validator update in block H takes effect at H + 2."""
_IDLE_BLOCK_SECONDS = 0.3
_FAST_BLOCK_SECONDS = 0.02
"""Blocks are fast only while a check counts them, which leaves the CPU to the commands under test."""
_GRACE_SECONDS = 1.0
"""How long a block waits for our node's votes."""


def address_of(public_key):
    return hashlib.sha256(public_key).hexdigest()[:40].upper()


@dataclass(frozen=True)
class Block:
    height: int
    time: Time
    precommit: object
    """Our validator's precommit, or None."""


class Chain:
    """The blocks, the validator set at each height, and our validator's messages at the current height."""

    def __init__(self, chain_id):
        self.id = chain_id
        self.has_node = False
        """Whether our node is running, so that blocks wait for its votes."""
        self.loses_votes = False
        """Whether our validator's messages get lost on their way to the others."""
        self._watchers = 0
        self._woken = asyncio.Event()
        self._committed = asyncio.Event()
        self._node_done = asyncio.Event()
        self._task = None
        self.reset(None, FIRST_HEIGHT)

    def reset(self, address, height):
        """Start over from a genesis in which `address` is our validator."""
        self.height = height
        self.messages = {}
        self._blocks = [Block(height - 1, Time.now(), None)]
        self._validators = {0: address}

    def start(self):
        self._task = asyncio.create_task(self._produce())

    def halt(self):
        if self._task:
            self._task.cancel()

    def validator_at(self, height):
        """Return our validator's address at this height, or None while it is not in the set."""
        return self._validators[max(since for since in self._validators if since <= height)]

    @property
    def validator(self):
        return self.validator_at(self.height)

    def update_validator(self, address):
        """Rotate the key to `address`, or jail the validator if it is None, and return the effective height."""
        self._validators[self.height + _UPDATE_DELAY] = address
        return self.height + _UPDATE_DELAY

    def jump(self, heights):
        """Skip ahead as if `heights` blocks had been produced without our validator."""
        self.height += heights
        self._commit(None)

    def block(self, height):
        """Return a committed block. Blocks before the simulation or within a jump lack our precommit."""
        block = self._blocks[bisect_left(self._blocks, height, key=lambda block: block.height)]
        return block if block.height == height else Block(height, block.time, None)

    @property
    def missed(self):
        """The number of consecutive recent blocks that our validator was due to sign, but did not."""
        recent = takewhile(lambda block: self.validator_at(block.height) and not block.precommit, self._blocks[:0:-1])
        return sum(1 for _ in recent)

    def receive(self, message):
        """Accept a signed vote or proposal from our validator, unless it is too late."""
        if message.height == self.height and not self.loses_votes:
            self.messages.setdefault(message.type, message)

    def node_finished(self, height):
        """Stop waiting for our votes. The other validators cannot tell a lost vote from a late one, so they wait."""
        if height == self.height and not self.loses_votes:
            self._node_done.set()

    async def reach(self, height):
        """Wait for the chain to reach `height`, without speeding it up."""
        while self.height < height:
            await self._committed.wait()

    @contextlib.contextmanager
    def fast(self):
        self._watchers += 1
        self._woken.set()
        try:
            yield
        finally:
            self._watchers -= 1

    async def advance(self, blocks):
        with self.fast():
            await self.reach(self.height + blocks)

    async def _produce(self):
        while True:
            self._woken.clear()
            await asyncio.sleep(_FAST_BLOCK_SECONDS)
            if not self._watchers:
                await _wait(self._woken, _IDLE_BLOCK_SECONDS)
            if self.has_node:
                await _wait(self._node_done, _GRACE_SECONDS)
            self._commit(self.messages.get(MessageType.PRECOMMIT))

    def _commit(self, precommit):
        self._blocks.append(Block(self.height, Time.now(), precommit))
        self.height += 1
        self.messages = {}
        self._node_done.clear()
        committed = self._committed
        self._committed = asyncio.Event()
        committed.set()


async def _wait(event, seconds):
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()
