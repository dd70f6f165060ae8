"""Immutable types for the messages that a validator signs: votes, proposals and their components.

Nothing here decides whether they may be signed.
"""

from enum import IntEnum, unique
from typing import Final

from msgspec import Struct

HASH_BYTES: Final = 32
"""The size of a SHA-256 hash.

CometBFT rejects any other nonzero length (`BlockID.ValidateBasic` in `types/block.go`).
"""

MIN_SECONDS: Final = -62_135_596_800
"""0001-01-01T00:00:00Z, the earliest time that `google.protobuf.Timestamp` and gogoproto's `stdtime` allow."""

MAX_SECONDS: Final = 253_402_300_799
"""9999-12-31T23:59:59Z, the latest time that `google.protobuf.Timestamp` and gogoproto's `stdtime` allow."""

MAX_NANOS: Final = 999_999_999
"""The largest `nanos` value. Nanoseconds always count forward from the second, even before 1970."""

NO_POL_ROUND: Final = -1
"""The `pol_round` of a proposal without an earlier proof of lock."""


@unique
class SignedMsgType(IntEnum):
    """The type of a signed message (see `types/signed_msg_type.go`). `UNKNOWN` is never signed."""

    UNKNOWN = 0
    PREVOTE = 1
    PRECOMMIT = 2
    PROPOSAL = 32


class PartSetHeader(Struct, frozen=True):
    """The number of parts in a block and their root hash (0 or 32 bytes)."""

    total: int = 0
    hash: bytes = b""


_NO_PARTS: Final = PartSetHeader()


class BlockID(Struct, frozen=True):
    """Identifies the block that a vote or proposal refers to. `hash` is 0 or 32 bytes long."""

    hash: bytes = b""
    part_set_header: PartSetHeader = _NO_PARTS

    @property
    def is_nil(self) -> bool:
        """Whether this is the nil block ID. An ID with a part set header but no block hash is not nil."""
        parts = self.part_set_header
        return not self.hash and not parts.total and not parts.hash


NIL_BLOCK: Final = BlockID()


class Timestamp(Struct, frozen=True):
    """A point in time, as whole seconds since the Unix epoch (negative before it) plus nanoseconds."""

    seconds: int
    nanos: int


GO_ZERO_TIME: Final = Timestamp(MIN_SECONDS, 0)
"""Go's `time.Time{}`. An absent timestamp decodes to this, whereas a present but empty one decodes to 1970."""


class Vote(Struct, frozen=True):
    """A prevote or precommit, without the validator's address and index, which are not signed."""

    type: SignedMsgType
    height: int
    round: int
    block_id: BlockID
    timestamp: Timestamp
    extension: bytes = b""


class Proposal(Struct, frozen=True):
    """A block proposal. `pol_round` is -1 if there is no proof of lock."""

    height: int
    round: int
    pol_round: int
    block_id: BlockID
    timestamp: Timestamp
