"""Reasons that a guard is unusable or does not count toward a quorum, and how to recover."""

from pathlib import PurePath

from cmkms.core.votes.hrs import HRS
from cmkms.problems.problem import EVERY_REPLICA, Problem

# ------------------------------------------------------------------------------------------------------------- recovery


class ReplaceGuardHint(Problem, frozen=True):
    code = "guard-lost"
    message = "{run}, with a HEIGHT above the chain's latest block"
    command = "cmkms guard replace --home {home} {chain} --above HEIGHT"

    home: PurePath
    chain: str


class RenewGuardHint(Problem, frozen=True):
    code = "guard-lost"
    message = (
        "run {run} here while this replica is running. Until then, the other replicas keep signing without this "
        "guard as long as they form a majority"
    )
    command = "cmkms cluster renew-guard --home {home} {replica}"
    first = "make sure that nobody restores the guard from a backup"

    home: PurePath
    replica: str


class OneGuardOfSeveral(Problem, frozen=True):
    code = "one-guard"
    message = (
        "This is only ONE of {count} guards and provides no protection on its own. Run the same command on every "
        "replica ({members}); it takes effect once {needed} of them have done so"
    )

    members: tuple[str, ...]
    count: int
    needed: int


# ----------------------------------------------------------------------------------------- the local guard's files


class GuardLost(Problem, frozen=True):
    code = "guard-lost"
    message = "the guard for chain {chain} is lost: {marker} shows that it was activated, but {path} does not exist"
    advice = "Do NOT restore it from a backup. To recover: {recovery}"

    chain: str
    marker: PurePath
    path: PurePath
    recovery: Problem


class PromisesLost(Problem, frozen=True):
    code = "guard-lost"
    message = (
        "the guard for chain {chain} was taking part in a membership change, and the record of its promises next to "
        "{marker} is missing or corrupt"
    )
    advice = "To recover: {recovery}"

    chain: str
    marker: PurePath
    recovery: Problem


class _GuardMismatch(Problem, frozen=True):
    code = "guard-mismatch"


class MarkerLost(_GuardMismatch, frozen=True):
    message = "{path} is active, but its membership is unknown"
    advice = "restore {marker} and {identity} from this home's backup. If there is no backup: {recovery}"

    path: PurePath
    marker: PurePath
    identity: PurePath
    recovery: Problem


class ForeignGuard(_GuardMismatch, frozen=True):
    message = "{path} is the guard for {what} {actual!r}, but the configuration specifies {expected!r}"
    advice = "correct the configuration, or: {recovery}"

    path: PurePath
    what: str
    actual: str
    expected: str
    recovery: Problem


class MarkerMismatch(_GuardMismatch, frozen=True):
    message = "the guard {path} does not match {marker} ({reason})"
    advice = "If either was restored or copied: {recovery}"

    path: PurePath
    marker: PurePath
    reason: str
    recovery: Problem


class OtherIdentity(_GuardMismatch, frozen=True):
    message = (
        "it was activated with a different identity key from the one in {identity}; restore the old identity key "
        "from a backup"
    )

    identity: PurePath


class OtherConsensusKey(Problem, frozen=True):
    code = "other-consensus-key"
    message = "this home has signed for chain {chain} with a different consensus key ({path})"
    advice = (
        "If the wrong key file was copied here, restore the old one. If the validator has a new key, it needs new "
        "homes: create them with `{init}` and start them in place of these. Only if that key has never signed, run "
        "`cmkms cluster activate --never-signed`"
    )

    chain: str
    path: PurePath
    init: str


class KeyHasAnotherName(_GuardMismatch, frozen=True):
    message = "{name} uses the same key as {other}, whose guard is {path}, and a key can have only one guard"
    advice = "Use the name {other}, or run `cmkms key rotate` to get a new key"

    name: str
    other: str
    path: PurePath


class GuardRestored(Problem, frozen=True):
    code = "guard-rolled-back"
    message = (
        "the guard for chain {chain} is at {watermark}, but {path} contains this key's signature at {signed}, so an "
        "older guard has been restored. The key may have signed even more than that file shows"
    )
    advice = "To recover: {recovery}"

    chain: str
    watermark: HRS
    path: PurePath
    signed: HRS
    recovery: Problem


class GuardCorrupt(Problem, frozen=True):
    code = "guard-corrupt"
    message = "corrupt: {reason}"

    reason: str


class GuardDisabled(Problem, frozen=True):
    code = "guard-disabled"
    message = "the guard is disabled: {reason}"

    reason: str


class OnlyGuardDisabled(GuardDisabled, frozen=True):
    message = "this guard is disabled: {reason}"


class PeerListShortened(_GuardMismatch, frozen=True):
    message = (
        "the peer list contains only {replica}, but {others} may also sign for chain {key_id}. Editing the peer list "
        "does not change the membership"
    )
    advice = "restore the old peer list, run {run}, and only then shorten the list"
    command = "cmkms cluster change {chain} --member {replica}"
    first = "restore the old peer list"

    replica: str
    others: tuple[str, ...]
    key_id: str
    chain: str


class FoundersUnlisted(_GuardMismatch, frozen=True):
    message = (
        "an activation was started here with {missing}, which may have completed it and be signing, but the peer list "
        "no longer includes them"
    )
    advice = "Restore the old peer list or, if they will never sign, start over with a new home"

    missing: tuple[str, ...]


class ReplicaRemoved(Problem, frozen=True):
    code = "removed"
    message = "this replica has been removed; the members for {chain} are now {members}"

    members: tuple[str, ...]
    chain: str


# ---------------------------------------------------------------------------------------------------------- state files


class StateAhead(Problem, frozen=True):
    code = "signed-by-another"
    message = "{path} is at {signed}, {reason}, so another signer has used this key since"
    advice = "Stop that signer, then run {run}"
    command = "cmkms state import --home {home} {chain} {path}"
    first = "stop the other signer and this replica"

    path: PurePath
    signed: HRS
    reason: str
    home: PurePath
    chain: str


class StateAheadOfCluster(StateAhead, frozen=True):
    advice = "Stop that signer and every replica, then run {run} (and the same on every other replica)"
    run_on = EVERY_REPLICA
    first = "stop the other signer and every replica"


class StateUnreadable(Problem, frozen=True):
    code = "state-file-unused"
    message = "{reason}. Fix it and restart this replica"

    reason: str


class StateUnapplied(Problem, frozen=True):
    code = "state-file-unused"
    message = "a state file in the home has not been applied, so do not start a node yet: {cause}"

    cause: Problem


class StateAtNonMember(Problem, frozen=True):
    code = "state-file-unused"
    message = (
        "its home has a state file, but its guard is not a member; move the file to a member, and do not start a "
        "node until it has been applied there"
    )


class StateUnknownToMost(Problem, frozen=True):
    code = "state-file-unused"
    message = (
        "the state file in its home has not reached a majority of the guards; do not start a node until it has. If "
        "this persists, stop the node and copy the file to the other replicas too"
    )


# ---------------------------------------------------------------------------------------------- guards in a cluster


class Offline(Problem, frozen=True):
    code = "replica-offline"
    message = "not connected"


class Silent(Problem, frozen=True):
    code = "replica-offline"
    message = "silent"


class ChainNotServed(Problem, frozen=True):
    code = "chain-not-served"
    message = "it does not serve this chain"
    advice = "add the chain there (`cmkms chain add --help`), or remove it on every host"
    command = "cmkms chain add --help"


class NoShare(Problem, frozen=True):
    code = "no-share"
    message = "it has no key share"
    advice = "run {run} to give it one"
    command = "cmkms shares renew"


class GuardIsNew(Problem, frozen=True):
    code = "guard-not-member"
    message = "its guard is new and not yet a member"
    advice = "run {run} there"
    command = "cmkms cluster renew-guard {replica}"
    run_on = "{replica}"

    replica: str


class HomeIsNew(Problem, frozen=True):
    """A replica that has a member's ID but a new identity. It cannot approve its own admission."""

    code = "home-not-member"
    message = "its home was recreated, so it is not yet a member"
    advice = "run {run} on an active member, with the line that `cmkms identity show` prints on {replica}"
    command = "cmkms cluster add LINE"
    run_on = "an active member"
    first = "copy the LINE that `cmkms identity show` prints on the new host"

    replica: str


class LocalGuardIsNew(Problem, frozen=True):
    code = "guard-not-member"
    message = "this guard is new and not yet a member"
    advice = (
        "run {run} here or, if the whole home was recreated, `cmkms cluster add LINE` on an active member. If no "
        "active member remains, permanently stop every replica, then create a new cluster and activate it above "
        "everything that was signed"
    )
    command = "cmkms cluster renew-guard {replica}"

    replica: str


class PeerGuardFaulty(Problem, frozen=True):
    advice = "{first}, then run {run} there"
    command = "cmkms cluster renew-guard {replica}"
    run_on = "{replica}"
    first = "fix the cause"

    replica: str


class PeerGuardDisabled(PeerGuardFaulty, frozen=True):
    code = "guard-disabled"
    message = "its guard is disabled: {reason}"

    reason: str


class PeerGuardRolledBack(PeerGuardFaulty, frozen=True):
    code = "guard-rolled-back"
    message = "its guard was rolled back"


class PeerHomeOutdated(PeerGuardFaulty, frozen=True):
    code = "guard-rolled-back"
    message = "its home predates the last membership change"


class PeerHasOtherRoster(Problem, frozen=True):
    code = "guard-not-counted"
    message = "its guard is at membership version {number}"

    number: int


# ------------------------------------------------------------------------------------------------------ held votes


class KeyExported(Problem, frozen=True):
    code = "key-exported"
    message = "this key was exported to another signer"
    advice = "Once that signer is permanently stopped, run {run}"
    command = "cmkms cluster activate"
    first = "make sure that the other signer is permanently stopped"


class KeyTaken(Problem, frozen=True):
    code = "key-taken"
    message = "another signer was detected using this key, so signing has stopped"
    advice = "Find and permanently stop that signer, then run {run}"
    command = "cmkms cluster activate"
    first = "find and permanently stop the other signer"


class GuardExported(KeyExported, frozen=True):
    message = "its key was exported to another signer"
    advice = "once that signer is permanently stopped, run {run}"


class GuardTaken(KeyTaken, frozen=True):
    message = "it stopped because another signer was using the key"
    advice = "permanently stop that signer, then run {run}"


class ReclaimExportedKey(KeyExported, frozen=True):
    message = "the key has been exported to another signer"
    advice = "once that signer is permanently stopped, reclaim the key with {run}"
    command = "cmkms cluster activate {chain}"

    chain: str


class ReclaimTakenKey(KeyTaken, frozen=True):
    message = "another signer was detected using this key"
    advice = "permanently stop it, then reclaim the key with {run}"
    command = "cmkms cluster activate {chain}"

    chain: str


class RivalSigns(Problem, frozen=True):
    code = "another-signer"
    message = "this key is also being used by {replicas:and}"

    replicas: tuple[str, ...]


class GuardAwaitsProof(Problem, frozen=True):
    code = "awaiting-proof"
    message = "its guard may have lost votes, and is waiting for an endpoint to show a new block"

    height: int


class SentriesSilent(Problem, frozen=True):
    code = "sentry-silent"
    message = "the vote is on hold until {nodes:and} can show whether this key has signed height {height}"

    nodes: tuple[str, ...]
    height: int
