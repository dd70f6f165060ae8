"""What an activation or a membership change waits for, and why one cannot finish."""

from __future__ import annotations

from typing import Final

from cmkms.core.guard.roster_id import RosterId
from cmkms.core.votes.hrs import HRS
from cmkms.problems.problem import ANY_REPLICA, Problem

STOP_OLD_SIGNER: Final = "permanently stop the old signer, if there is one"


# ----------------------------------------------------------------------------------------------------------- activation


class Starting(Problem, frozen=True):
    code = "activation-waits"
    message = "it starts"


class Inactive(Problem, frozen=True):
    code = "not-ready"
    message = "not activated yet"


class NotActivated(Problem, frozen=True):
    code = "not-ready"
    message = "this cluster is not activated yet: {first}, then run {run} on one replica"
    command = "cmkms cluster begin {chain}"
    run_on = ANY_REPLICA
    first = STOP_OLD_SIGNER

    chain: str


class GuardNotActivated(Problem, frozen=True):
    code = "not-ready"
    message = "not activated yet: {first}, then run {run} on one replica, while all run"
    command = "cmkms cluster begin {chain}"
    run_on = ANY_REPLICA
    first = STOP_OLD_SIGNER

    chain: str


class GuardAwaitsMembers(Problem, frozen=True):
    code = "activation-waits"
    message = "not activated yet: it waits for the other members of list {roster}"

    roster: RosterId


class PredecessorInactive(Problem, frozen=True):
    code = "activation-waits"
    message = "the guard of the key in use does not sign here"


class AwaitingMembers(Problem, frozen=True):
    code = "activation-waits"
    message = "waiting for {absent:and}"

    absent: tuple[str, ...]


class MemberGuardUnusable(Problem, frozen=True):
    code = "activation-waits"
    message = "{member} cannot use its guard: {cause}"

    member: str
    cause: Problem


class ReadyToBegin(Problem, frozen=True):
    code = "activation-waits"
    message = "{members:are} ready to begin"

    members: tuple[str, ...]


class AwaitingAgreement(Problem, frozen=True):
    code = "activation-waits"
    message = "waiting for {members:and} to agree that this key begins {start}"

    members: tuple[str, ...]
    start: str


class Agreed(Problem, frozen=True):
    code = "activation-waits"
    message = "{members:and} agree that this key begins {start}"

    members: tuple[str, ...]
    start: str


class AwaitingBinding(Problem, frozen=True):
    code = "activation-waits"
    message = "waiting for {members:and} to store where this key begins"

    members: tuple[str, ...]


class RosterForgotten(Problem, frozen=True):
    code = "activation-waits"
    message = (
        "member list {roster} is activated, but this replica lost it in a restart, and must see {absent:and} once more"
    )

    roster: RosterId
    absent: tuple[str, ...]


class RosterLost(Problem, frozen=True):
    code = "guard-not-member"
    message = (
        "member list {roster} is activated, but this replica lost it in a restart, and one of them has another guard "
        "file since. To let it join, run `cmkms cluster change` on a replica that signs. Until then the others sign "
        "without it, if they are a majority"
    )

    roster: RosterId


class KeysDiffer(Problem, frozen=True):
    code = "activation-blocked"
    message = (
        "{member} has another consensus key for chain {chain} than {local}, but every replica needs the same one. "
        "Copy the right key there, and restart that replica"
    )

    member: str
    chain: str
    local: str


class CopiedHome(Problem, frozen=True):
    code = "activation-blocked"
    message = (
        "{members:and} have the same {what}: the home of one is a copy of the other's. Make a new home for one of "
        "them with cmkms init"
    )

    members: tuple[str, ...]
    what: str


class ActivatedWithoutGuard(Problem, frozen=True):
    code = "guard-not-member"
    message = (
        "{members:are} activated already ({moving}member list {roster}), and the guard of {local} is new, so it is no"
        " member yet. To let it join, run `cmkms cluster change` on a replica that signs. Until then the others sign "
        "without it, if they are a majority. If none of them signs any more, make a new cluster, and run `cmkms "
        "cluster begin --above now`"
    )
    command = "cmkms cluster change"
    run_on = "a replica that signs"

    members: tuple[str, ...]
    roster: RosterId
    is_moving: bool
    local: str

    @property
    def moving(self) -> str:
        return "moving to " * self.is_moving


class UnusableStart(Problem, frozen=True):
    code = "activation-blocked"
    message = "the state that {member} gives for chain {chain} cannot be used: {reason}"

    member: str
    chain: str
    reason: str


class NeverSignedDisputed(Problem, frozen=True):
    code = "activation-blocked"
    message = "by {claimants:and}, this key has never signed, but {member} knows of {signed}"

    claimants: tuple[str, ...]
    member: str
    signed: HRS


class CorrectAndRestart(Problem, frozen=True):
    code = "activation-blocked"
    message = "{cause}. Correct the replica that is wrong, and restart it; nothing was signed yet"

    cause: Problem


class ActivationFailed(Problem, frozen=True):
    code = "activation-failed"
    message = (
        "the activation failed and cannot continue, because {cause}. Nothing was signed. Stop {members:and}, run "
        "there: {run}, and start again"
    )
    command = "cmkms cluster birth --restart --home HOME {chain}"
    run_on = "{members:and}"
    first = "stop the replica"

    cause: Problem
    members: tuple[str, ...]
    chain: str


class GuardFileChanged(Problem, frozen=True):
    code = "activation-failed"
    message = "a replica has a new guard file since"


class OtherActivation(Problem, frozen=True):
    code = "activation-failed"
    message = "{member} activates member list {theirs}, not {ours}"

    member: str
    theirs: RosterId
    ours: RosterId


class OtherStart(Problem, frozen=True):
    code = "activation-failed"
    message = "{member} begins at {start}, where not all would"

    member: str
    start: HRS


class DisabledBeforeActivation(Problem, frozen=True):
    code = "guard-disabled"
    message = "{reason}. Repair its disk, stop the replica, run there: {run}, and start it again"
    command = "cmkms guard replace --home HOME {chain}"
    first = "repair the disk and stop the replica"

    reason: str
    chain: str


class JoinsAfterwards(Problem, frozen=True):
    code = "guard-disabled"
    message = (
        "{cause}. To let it join, run `cmkms cluster change` on a replica that signs. Until then the others sign "
        "without it, if they are a majority"
    )

    cause: Problem


# --------------------------------------------------------------------------------------------------- membership changes


class Changing(Problem, frozen=True):
    code = "members-changing"
    message = "who signs is being changed: in a moment"


class ChangeWaits(Problem, frozen=True):
    code = "members-changing"
    message = "who signs is being changed: {cause}"

    cause: Problem


class ApprovalsMissing(Problem, frozen=True):
    code = "members-changing"
    message = "{missing} more {approvals} needed: run the same command on {missing} of {members}"

    missing: int
    members: tuple[str, ...]

    @property
    def approvals(self) -> str:
        return "approval" if self.missing == 1 else "approvals"


class DealingShares(Problem, frozen=True):
    code = "members-changing"
    message = "new key shares are being made"


class NewMemberOffline(Problem, frozen=True):
    code = "members-changing"
    message = "{member} is not connected"

    member: str


class NewMemberUnusable(Problem, frozen=True):
    code = "members-changing"
    message = "the guard of {member} cannot be used: {reason}"

    member: str
    reason: str


class NewMemberNotReady(Problem, frozen=True):
    code = "members-changing"
    message = "{member} did not say yet that it is ready to join"

    member: str


class TooFewNewMembers(Problem, frozen=True):
    code = "members-changing"
    message = "{present} of the {needed} members are there that sign together then"

    present: int
    needed: int


class TooFewOldMembers(Problem, frozen=True):
    code = "members-changing"
    message = "{present} of the {needed} members are there that sign together now"

    present: int
    needed: int


class MembersOffline(Problem, frozen=True):
    code = "members-changing"
    message = "{members} is offline: start it again, or replace it first, in a change of its own"

    members: tuple[str, ...]


class MemberRejects(Problem, frozen=True):
    code = "members-changing"
    message = "{member} says: {reason}"

    member: str
    reason: str


class ClocksDiffer(Problem, frozen=True):
    code = "members-changing"
    message = "{member} has another date than {local}: set their clocks"

    member: str
    local: str
