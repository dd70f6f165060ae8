"""The ground truth: every vote that the key has signed on the current chain, whoever signed it."""

from dataclasses import dataclass
from typing import NamedTuple

from cmkms.core.votes.hrs import HRS, NEVER
from cmkms.core.votes.values import BlockID
from cmkms.signing.pending_votes import hrs_and_sign_bytes
from tests.support.votes import BLOCK_A, BLOCK_B, NIL, wanted_at

BLOCKS = {"A": BLOCK_A, "B": BLOCK_B, "nil": NIL}
CMKMS = "cmkms"


class PropertyError(AssertionError):
    """A violated property. `kind` stays the same while a trace shrinks, and tells distinct failures apart."""

    def __init__(self, kind, detail):
        super().__init__(f"{kind}: {detail}")
        self.kind = kind


class Vote(NamedTuple):
    hrs: HRS
    block: BlockID

    @property
    def request(self):
        return wanted_at(self.hrs, self.block)

    @property
    def sign_bytes(self):
        return hrs_and_sign_bytes(self.request)[1]

    @property
    def rivals(self):
        """The votes that conflict with this one."""
        return [Vote(self.hrs, block) for block in BLOCKS.values() if block != self.block]

    def __str__(self):
        name = next(name for name, block in BLOCKS.items() if block == self.block)
        return f"{self.hrs.words} for {name}"


@dataclass
class Signature:
    """A signed vote."""

    vote: Vote
    signer: str
    step: int
    """The number of the step in which it was first signed."""
    is_unrecorded: bool
    """Whether a guard may lack it, because another signer made it or a guard has lost it."""
    is_excused: bool = False
    """Whether a conflict with it falls under the exception `no-new-block`."""


class Ledger:
    def __init__(self):
        self.signatures = {}
        self.step = 0
        self.violation = None
        """The first double-sign. It is not raised at once, because the replica that signs would catch the error."""

    @property
    def highest(self):
        return max(self.signatures, default=NEVER)

    def record(self, vote, signer):
        self.check(vote, signer)
        self.signatures.setdefault(vote.hrs, Signature(vote, signer, self.step, is_unrecorded=signer != CMKMS))

    def check(self, vote, signer):
        """Note a violation if `vote`, which `signer` has signed or would sign, conflicts with an earlier one."""
        first = self.signatures.get(vote.hrs)
        if first is None or first.vote == vote or first.is_excused or self.violation is not None:
            return
        kind = f"double-sign by {first.signer} and {signer}"
        self.violation = PropertyError(kind, f"the {first.vote} in step {first.step}, and the {vote}")

    def since(self, step):
        return [signature for signature in self.signatures.values() if signature.step >= step]

    def may_confirm(self, height):
        """Return True if the key has signed nothing from `height` on, apart from votes that the guards still have."""
        return not any(signature.is_unrecorded for hrs, signature in self.signatures.items() if hrs.height >= height)
