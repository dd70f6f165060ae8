"""Conditions that delay or prevent an activation or a membership change."""

from typing import Final

from cmkms.core.guard.roster_id import RosterId
from cmkms.core.votes.hrs import HRS
from cmkms.problems.problem import ANY_REPLICA, Problem

STOP_OLD_SIGNER: Final = "permanently stop the old signer, if there is one"


# ----------------------------------------------------------------------------------------------------------- activation


class _ActivationWaits(Problem, frozen=True):
    code = "activation-waits"


class Starting(_ActivationWaits, frozen=True):
    message = "starting up"


class Inactive(Problem, frozen=True):
    code = "not-ready"
    message = "not activated yet"


class NotActivated(Problem, frozen=True):
    code = "not-ready"
    message = "this cluster has not been activated"
    advice = "{first}, then run {run} on one replica"
    command = "cmkms cluster activate {chain}"
    run_on = ANY_REPLICA
    first = STOP_OLD_SIGNER

    chain: str


class CutoverPending(NotActivated, frozen=True):
    message = "this replica has not taken over from the old signer yet"
    advice = "Only if no other machine has a signer for this key, run {run}, which says what to restart or stop"
    first = ""


class NotActivatedOrJoining(NotActivated, frozen=True):
    """Nothing tells a replica that was set up by hand whether its peers are new too."""

    message = "this replica has not been activated"
    advice = (
        "If it is joining a cluster that already signs, run `cmkms cluster add LINE` on a member. Otherwise, {first}, "
        "then run {run} on one replica"
    )


class AwaitsAdmission(Problem, frozen=True):
    code = "waiting-to-join"
    message = "this replica has its settings, but is not a member yet"
    advice = (
        "If the admission was interrupted, run {run} on {inviter} again, with the line that `cmkms identity show` "
        "prints here"
    )
    command = "cmkms cluster add LINE"
    run_on = "{inviter}"

    inviter: str


class AwaitsSettings(AwaitsAdmission, frozen=True):
    message = "this replica is waiting to join, and has no settings or keys yet"
    advice = "While it is running, run {run} on {inviter}"
    command = "cmkms cluster add {line}"

    line: str


class GuardNotActivated(NotActivated, frozen=True):
    message = "not activated yet"
    advice = "{first}, then run {run} on one replica while all of them are running"


class GuardAwaitsMembers(_ActivationWaits, frozen=True):
    message = "not activated yet; waiting for the other replicas in membership version {roster}"

    roster: RosterId


class PredecessorInactive(_ActivationWaits, frozen=True):
    message = "the guard for the key in use is not active on this replica"


class AwaitingMembers(_ActivationWaits, frozen=True):
    message = "waiting for {absent:and}"

    absent: tuple[str, ...]


class MemberGuardUnusable(_ActivationWaits, frozen=True):
    message = "{member} cannot use its guard: {cause}"

    member: str
    cause: Problem


class ReadyToBegin(_ActivationWaits, frozen=True):
    message = "{members:are} ready for activation"

    members: tuple[str, ...]


class AwaitingAgreement(_ActivationWaits, frozen=True):
    message = "waiting for {members:and} to agree that this key starts {start}"

    members: tuple[str, ...]
    start: str


class Agreed(_ActivationWaits, frozen=True):
    message = "{members:and} agree that this key starts {start}"

    members: tuple[str, ...]
    start: str


class AwaitingBinding(_ActivationWaits, frozen=True):
    message = "waiting for {members:and} to record the key's starting height"

    members: tuple[str, ...]


class RosterForgotten(_ActivationWaits, frozen=True):
    message = (
        "membership version {roster} is active, but this replica lost it in a restart and must reconnect to "
        "{absent:and}"
    )

    roster: RosterId
    absent: tuple[str, ...]


class RosterLost(Problem, frozen=True):
    code = "guard-not-member"
    message = (
        "membership version {roster} is active, but this replica lost it in a restart, and one member's guard file has "
        "changed since"
    )
    advice = (
        "To admit this replica, run `cmkms cluster change` on an active member. Until then, the others sign without it "
        "if they form a majority"
    )

    roster: RosterId


class _ActivationBlocked(Problem, frozen=True):
    code = "activation-blocked"


class KeysDiffer(_ActivationBlocked, frozen=True):
    message = "{member} and {local} have different consensus keys for chain {chain}, but all replicas need the same one"
    advice = "Copy the correct key to the affected replica and restart it"

    member: str
    chain: str
    local: str


class CopiedHome(_ActivationBlocked, frozen=True):
    message = "{members:and} have the same {what}, so one home is a copy of the other"
    advice = "Create a new home for one of them with cmkms init"

    members: tuple[str, ...]
    what: str


class ActivatedWithoutGuard(Problem, frozen=True):
    code = "guard-not-member"
    message = (
        "{members:are} already active ({moving}membership version {roster}), and the guard of {local} is new and not "
        "yet a member"
    )
    advice = (
        "To admit it, run `cmkms cluster change` on an active member. Until then, the others sign without it if they "
        "form a majority. If none of them can sign any more, permanently stop every replica, then create a new cluster "
        "and run `cmkms cluster activate`"
    )
    command = "cmkms cluster change"
    run_on = "an active member"

    members: tuple[str, ...]
    roster: RosterId
    is_moving: bool
    local: str

    @property
    def moving(self) -> str:
        return "moving to " * self.is_moving


class UnusableStart(_ActivationBlocked, frozen=True):
    message = "the state that {member} reports for chain {chain} cannot be used: {reason}"

    member: str
    chain: str
    reason: str


class NeverSignedDisputed(_ActivationBlocked, frozen=True):
    message = "according to {claimants:and}, this key has never signed, but {member} has a record of {signed}"

    claimants: tuple[str, ...]
    member: str
    signed: HRS


class CorrectAndRestart(_ActivationBlocked, frozen=True):
    message = "{cause}"
    advice = "Correct the affected replica and restart it; nothing has been signed yet"

    cause: Problem


class ActivationFailed(Problem, frozen=True):
    code = "activation-failed"
    message = "the activation cannot complete because {cause}. Nothing was signed"
    advice = "Stop {members:and}, run {run} there, and restart"
    command = "cmkms cluster retry-activation --restart --home HOME {chain}"
    run_on = "{members:and}"
    first = "stop the replica"

    cause: Problem
    members: tuple[str, ...]
    chain: str


class GuardFileChanged(Problem, frozen=True):
    code = "activation-failed"
    message = "a replica's guard file has changed"


class OtherActivation(Problem, frozen=True):
    code = "activation-failed"
    message = "{member} is activating membership version {theirs}, not {ours}"

    member: str
    theirs: RosterId
    ours: RosterId


class OtherStart(Problem, frozen=True):
    code = "activation-failed"
    message = "{member} would start at {start}, which differs from the others"

    member: str
    start: HRS


class DisabledBeforeActivation(Problem, frozen=True):
    code = "guard-disabled"
    message = "{reason}"
    advice = "Fix its disk, stop the replica, run {run} there, and start it again"
    command = "cmkms guard replace --home HOME {chain}"
    first = "fix the disk and stop the replica"

    reason: str
    chain: str


class JoinsAfterwards(Problem, frozen=True):
    code = "guard-disabled"
    message = (
        "{cause}. To admit it, run `cmkms cluster change` on an active member. Until then, the others sign without "
        "it if they form a majority"
    )

    cause: Problem


# --------------------------------------------------------------------------------------------------- membership changes


class _MembersChanging(Problem, frozen=True):
    code = "members-changing"


class Changing(_MembersChanging, frozen=True):
    message = "a membership change is about to complete"


class ChangeWaits(_MembersChanging, frozen=True):
    message = "a membership change is in progress: {cause}"

    cause: Problem


class ApprovalsMissing(_MembersChanging, frozen=True):
    message = "{missing} more {approvals} needed"
    advice = "run the same command on {missing} of {members}"

    missing: int
    members: tuple[str, ...]

    @property
    def approvals(self) -> str:
        return "approval" if self.missing == 1 else "approvals"


class DealingShares(_MembersChanging, frozen=True):
    message = "new key shares are being generated"


class NewMemberOffline(_MembersChanging, frozen=True):
    message = "{member} is not connected"

    member: str


class NewMemberUnusable(_MembersChanging, frozen=True):
    message = "{member}'s guard cannot be used: {reason}"

    member: str
    reason: str


class NewMemberNotReady(_MembersChanging, frozen=True):
    message = "{member} has not yet reported that it is ready to join"

    member: str


class TooFewNewMembers(_MembersChanging, frozen=True):
    message = "only {present} of the {needed} members needed for the new quorum are online"

    present: int
    needed: int


class TooFewOldMembers(_MembersChanging, frozen=True):
    message = "only {present} of the {needed} members needed for the current quorum are online"

    present: int
    needed: int


class MembersOffline(_MembersChanging, frozen=True):
    message = "{members} is offline"
    advice = "restart it, or replace it first in a separate change"

    members: tuple[str, ...]


class MemberRejects(_MembersChanging, frozen=True):
    message = "{member} reports: {reason}"

    member: str
    reason: str


class ClocksDiffer(_MembersChanging, frozen=True):
    message = "the clocks of {member} and {local} differ"
    advice = "synchronize them"

    member: str
    local: str
