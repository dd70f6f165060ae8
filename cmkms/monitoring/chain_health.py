"""The part of a chain's status that says whether it can sign, in its JSON form.

Programs should compare a problem's `Code`, because its text may change.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from msgspec import Struct, field

from cmkms.core.votes.hrs import HRS, NEVER, Step
from cmkms.monitoring.miss_causes import MissCause
from cmkms.monitoring.missed_blocks import Missing
from cmkms.problems import Remedy


class Code(StrEnum):
    """The problem codes that are referred to by name. Each is stable and has an entry in `problems/manual.toml`."""

    ANOTHER_SIGNER = "another-signer"
    NODE_TAKEN = "node-taken"
    NODE_HANGS = "node-hangs"
    NODE_BEHIND = "node-behind"
    CHAIN_RESET = "chain-reset"
    NODE_TOO_HIGH = "node-too-high"
    CONFIRMATION_NEEDED = "confirmation-needed"
    NODE_GAVE_UP = "node-gave-up"
    NODE_VOTES_NIL = "node-votes-nil"
    NO_VALIDATOR = "no-validator"
    JAILED = "jailed"
    TOMBSTONED = "tombstoned"
    MISSING_BLOCKS = "missing-blocks"
    NO_NODE = "no-node"
    NO_RELAY = "no-relay"
    OTHER_CHAIN = "other-chain"
    NOT_READY = "not-ready"
    KEY_FAILS = "key-fails"
    TOO_FEW = "too-few"
    CUT_OFF = "cut-off"
    NO_LEADER = "no-leader"
    LEADER_CUT_OFF = "leader-cut-off"
    NO_ANSWER = "no-answer"
    VERIFICATION_PENDING = "verification-pending"
    VOTES_STOPPED = "votes-stopped"
    NO_SPARE = "no-spare"
    NOT_LISTED = "not-listed"
    THIS_MACHINE = "this-machine"


DANGERS: Final = frozenset({Code.ANOTHER_SIGNER, Code.NODE_TAKEN})
"""Codes that mean another signer is or may be using the key, so the validator could double-sign."""


class ReplicaHealth(Struct, frozen=True):
    """A `Participant` rendered for the status, with the command that fixes it. Empty text means no problem."""

    replica: str
    guard: str = ""
    key: str = ""
    node: str = ""
    just_disconnected: bool = field(name="left", default=False)
    is_offline: bool = field(name="away", default=False)
    remedy: Remedy | None = None
    diagnosis: str = ""

    @property
    def trouble(self) -> str:
        return self.guard or self.key


class ChainHealth(Struct, frozen=True, kw_only=True):
    """The health of one chain.

    Attributes:
        waiting_for: Why the cluster cannot sign, with the remedy. Empty if it can.
        spare: The fault tolerance, or how many more replicas can fail in any combination before signing stops. None if
            reported by an earlier release.
        needed: The number of `participants` that must take part in a signature.
    """

    can_sign: bool = False
    waiting_for: str = ""
    spare: int | None = None
    needed: int = 0
    participants: tuple[ReplicaHealth, ...] = field(name="parts", default=())
    in_shares: bool = False
    """Whether the key is split into shares. Earlier releases do not tell."""
    elsewhere: str = ""
    """The address of a node that appears to be using another signer, or empty."""
    alarm: str = ""
    """A problem that needs immediate attention, even if the cluster can sign."""
    notice: str = ""
    """A problem outside cmkms, which does not keep the cluster from signing."""
    code: str = ""
    """The `Code` of the replicas' most serious problem, or empty if there is none.

    Released scripts read this and `cause`, so both are frozen. A new diagnosis changes only the verdict's code.
    """
    next: HRS = NEVER
    """The lowest height, round and step that can still be signed."""
    since: str = ""
    """When `can_sign` last changed."""
    served: int | None = None
    """The number of node connections in use across all replicas, or None if a replica does not report it."""
    cause: str = ""
    """The code of the underlying problem, which may be more specific than `code`."""
    remedy: Remedy | None = None
    """The command that fixes that problem, if there is one."""
    diagnosis: str = ""
    instruction: str = ""
    """That problem's text, divided into what is wrong and what to do. Both are empty in earlier releases."""
    missing: Missing | None = None
    """The blocks that the chain is committing without this validator, even if the cluster can sign."""
    held: MissCause | None = None
    """Why a vote is on hold while the cluster cannot sign. Unlike `missing`, this needs no view of the chain."""

    @property
    def specific_code(self) -> str:
        return self.cause or self.code  # Earlier releases report no cause.

    @property
    def is_danger(self) -> bool:
        return self.code in DANGERS

    @property
    def is_ready(self) -> bool:
        return self.can_sign and not self.is_danger

    @property
    def is_at_start_of_height(self) -> bool:
        """Whether the next thing that can be signed is the first proposal of a height."""
        return (self.next.round, self.next.step) == (0, Step.PROPOSE)

    @property
    def prospects(self) -> str:
        """A phrase that gives the fault tolerance and, before the first signature, the starting height."""
        shows_start = self.is_at_start_of_height and self.next.height > 0
        starts = f"starting at height {self.next.height}, " if shows_start else ""
        if self.spare is None:
            return f"{starts}as far as this replica can tell"
        if len(self.participants) == 1:
            return f"{starts}with {self.participants[0].replica} as the only replica"
        if self.spare > 0:
            return f"{starts}and {self.spare} more replica{'s' if self.spare > 1 else ''} can fail"
        return f"{starts}but signing will stop if one more replica fails"
