"""Value types for votes, proposals, block IDs and timestamps.

Fields are unvalidated, so that they can also represent messages that no honest peer would send. The encodings are in
`wire.py` and `signbytes.py`.
"""

import time
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

__all__ = ["HRS", "NIL_BLOCK", "NO_POL", "ZERO_TIME", "BlockID", "MessageType", "Proposal", "Time", "Vote", "step_of"]

NANOS_PER_SECOND: Final = 1_000_000_000

NO_POL: Final = -1
"""The proof-of-lock round of a proposal without a lock (CometBFT `types/proposal.go`)."""


class MessageType(IntEnum):
    """CometBFT's `SignedMsgType` (`proto/tendermint/types/types.proto`)."""

    UNKNOWN = 0
    PREVOTE = 1
    PRECOMMIT = 2
    PROPOSAL = 32


_STEPS: Final = {MessageType.PROPOSAL: 1, MessageType.PREVOTE: 2, MessageType.PRECOMMIT: 3}


def step_of(message_type: int) -> int:
    """Return the step for a message type: 1 proposal, 2 prevote, 3 precommit, otherwise 0 (`privval/file.go`)."""
    return next((step for known, step in _STEPS.items() if known == message_type), 0)


@dataclass(frozen=True, slots=True, order=True)
class HRS:
    """A height, round and step, ordered as in consensus. A key may sign only one message per HRS."""

    height: int
    round: int
    step: int

    def __str__(self) -> str:
        return f"{self.height}/{self.round}/{self.step}"


@dataclass(frozen=True, slots=True)
class Time:
    """A Unix time in seconds and nanoseconds, like `google.protobuf.Timestamp`."""

    seconds: int = 0
    nanos: int = 0

    @classmethod
    def now(cls) -> Time:
        """Return the current wall-clock time."""
        return cls.from_nanos(time.time_ns())

    @classmethod
    def from_nanos(cls, nanos: int) -> Time:
        """Return the time `nanos` nanoseconds after the Unix epoch."""
        return cls(*divmod(nanos, NANOS_PER_SECOND))

    def later(self, nanos: int) -> Time:
        """Return the time `nanos` nanoseconds after this one."""
        return Time.from_nanos(self.seconds * NANOS_PER_SECOND + self.nanos + nanos)


ZERO_TIME: Final = Time(-62135596800, 0)
"""Go's zero time (0001-01-01), which a Go decoder produces for a missing timestamp."""


@dataclass(frozen=True, slots=True)
class BlockID:
    """A block hash and part set header. All fields are empty in a nil vote."""

    hash: bytes = b""
    parts_total: int = 0
    parts_hash: bytes = b""

    @property
    def is_nil(self) -> bool:
        """Whether this is the nil block ID (CometBFT's `BlockID.IsZero`)."""
        return not self.hash and not self.parts_total and not self.parts_hash


NIL_BLOCK: Final = BlockID()


@dataclass(frozen=True, slots=True)
class Vote:
    """A prevote or precommit, including the signature fields that the signer fills in."""

    type: int
    height: int
    round: int
    block_id: BlockID = NIL_BLOCK
    time: Time = ZERO_TIME
    validator_address: bytes = b""
    validator_index: int = 0
    signature: bytes = b""
    extension: bytes = b""
    extension_signature: bytes = b""

    @property
    def hrs(self) -> HRS:
        """The vote's height, round and step."""
        return HRS(self.height, self.round, step_of(self.type))


@dataclass(frozen=True, slots=True)
class Proposal:
    """A block proposal. `pol_round` is -1 if there is no proof of lock."""

    height: int
    round: int
    pol_round: int = NO_POL
    block_id: BlockID = NIL_BLOCK
    time: Time = ZERO_TIME
    signature: bytes = b""
    type: int = MessageType.PROPOSAL

    @property
    def hrs(self) -> HRS:
        """The proposal's HRS. The step is always 1, because the sign-bytes ignore `type`."""
        return HRS(self.height, self.round, _STEPS[MessageType.PROPOSAL])
