"""Height/round/step (HRS): the total order in which a validator signs."""

from enum import IntEnum
from functools import lru_cache
from typing import Final

from msgspec import Struct

from cmkms.core.votes.errors import SignBytesError
from cmkms.core.votes.header import read_header
from cmkms.core.votes.values import SignedMsgType

MAX_HEIGHT: Final = 2**63 - 1
"""Heights are int64 in CometBFT (`types/block.go`)."""
MAX_ROUND: Final = 2**31 - 1
"""Rounds are int32 in CometBFT (`types/vote.go`)."""


class Step(IntEnum):
    """The steps of a round, in signing order (see CometBFT's `privval/file.go`)."""

    NONE = 0
    PROPOSE = 1
    PREVOTE = 2
    PRECOMMIT = 3

    @classmethod
    def of(cls, kind: SignedMsgType) -> Step:
        """Return the step at which a message of this type is signed. Raises `KeyError` for `UNKNOWN`."""
        return _STEP_OF[kind]


_STEP_OF: Final = {
    SignedMsgType.PROPOSAL: Step.PROPOSE,
    SignedMsgType.PREVOTE: Step.PREVOTE,
    SignedMsgType.PRECOMMIT: Step.PRECOMMIT,
}


_NAMES: Final = {Step.NONE: "nothing", Step.PROPOSE: "proposal", Step.PREVOTE: "prevote", Step.PRECOMMIT: "precommit"}


class HRS(Struct, frozen=True, order=True):
    """A position in the signing order. `height` and `round` start at 0, and height 0 means nothing was ever signed."""

    height: int
    round: int
    step: Step

    def __post_init__(self) -> None:
        if not 0 <= self.height <= MAX_HEIGHT or not 0 <= self.round <= MAX_ROUND:
            raise ValueError(f"height {self.height} or round {self.round} is out of range")

    def __str__(self) -> str:
        """Format as `height/round/step`."""
        return f"{self.height}/{self.round}/{int(self.step)}"

    @property
    def words(self) -> str:
        """A human-readable description, such as "precommit at 31/0"."""
        if self.round == MAX_ROUND:
            return f"everything up to height {self.height}"
        if self.height == 0:
            return "nothing"
        return f"{_NAMES[self.step]} at {self.height}/{self.round}"


NEVER: Final = HRS(0, 0, Step.NONE)
"""The watermark of a key that has never signed on its chain."""


def end_of(height: int) -> HRS:
    """Return the last HRS of a height, or `NEVER` for height 0. A guard blocked there signs only later heights."""
    return HRS(height, MAX_ROUND, Step.PRECOMMIT) if height else NEVER


def just_below(hrs: HRS) -> HRS:
    """Return the previous step in the same round, or `hrs` unchanged if its step is `NONE`."""
    previous_step = Step(max(hrs.step - 1, Step.NONE))
    return HRS(hrs.height, hrs.round, previous_step)


@lru_cache(maxsize=16)
def chain_and_hrs_of(sign_bytes: bytes) -> tuple[str, HRS]:
    """Return the chain ID and HRS of canonical, length-prefixed sign-bytes.

    Raises `SignBytesError` if the bytes are not a vote or proposal, or if the height or round is out of range.
    """
    kind, height, round_, chain_id = read_header(sign_bytes)
    try:
        return chain_id, HRS(height, round_, Step.of(kind))
    except ValueError as error:
        raise SignBytesError(f"invalid vote or proposal sign-bytes: {error}") from error
