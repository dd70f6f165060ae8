"""Why a guard cannot be used or does not count, and how to get one that does."""

from __future__ import annotations

from pathlib import PurePath

from cmkms.core.votes.hrs import HRS
from cmkms.problems.problem import EVERY_REPLICA, Problem

# ------------------------------------------------------------------------------------------------------------- recovery


class ReplaceGuard(Problem, frozen=True):
    code = "guard-lost"
    message = "{run}, with a HEIGHT above the newest block of the chain"
    command = "cmkms guard replace --home {home} {chain} --above HEIGHT"

    home: PurePath
    chain: str


class RenewGuard(Problem, frozen=True):
    code = "guard-lost"
    message = (
        "while this replica runs, run {run} here. Until then the others go on without this guard, as long as they are"
        " a majority"
    )
    command = "cmkms cluster renew-guard --home {home} {replica}"

    home: PurePath
    replica: str


class OneGuardOfSeveral(Problem, frozen=True):
    code = "one-guard"
    message = (
        "This is ONE guard of {count}, and by itself protects nothing: run the same command on every replica "
        "({members}); it is done when {needed} of them have it"
    )

    members: tuple[str, ...]
    count: int
    needed: int


# ----------------------------------------------------------------------------------------- the files of the local guard


class GuardLost(Problem, frozen=True):
    code = "guard-lost"
    message = (
        "the guard of chain {chain} is lost: {marker} says that it was activated, but {path} is not there. Do NOT "
        "restore it from a backup. What to do: {recovery}"
    )

    chain: str
    marker: PurePath
    path: PurePath
    recovery: Problem


class PromisesLost(Problem, frozen=True):
    code = "guard-lost"
    message = (
        "the guard of chain {chain} was taking part in a change of members, and the file beside {marker} that says "
        "how is lost or damaged. What to do: {recovery}"
    )

    chain: str
    marker: PurePath
    recovery: Problem


class MarkerLost(Problem, frozen=True):
    code = "guard-mismatch"
    message = (
        "{path} is activated, and nothing here tells who signs with it: restore {marker} and {identity} from this "
        "home's backup. If there is none: {recovery}"
    )

    path: PurePath
    marker: PurePath
    identity: PurePath
    recovery: Problem


class ForeignGuard(Problem, frozen=True):
    code = "guard-mismatch"
    message = (
        "{path} is the guard of {what} {actual!r}, but the configuration says {expected!r}: put the right one into "
        "the configuration, or: {recovery}"
    )

    path: PurePath
    what: str
    actual: str
    expected: str
    recovery: Problem


class MarkerMismatch(Problem, frozen=True):
    code = "guard-mismatch"
    message = (
        "the guard {path} and {marker} do not belong together ({reason}). If one of them was restored or copied: "
        "{recovery}"
    )

    path: PurePath
    marker: PurePath
    reason: str
    recovery: Problem


class OtherIdentity(Problem, frozen=True):
    code = "guard-mismatch"
    message = "it was activated with another identity than {identity} holds: put the old identity back, from its backup"

    identity: PurePath


class OtherConsensusKey(Problem, frozen=True):
    code = "other-consensus-key"
    message = (
        "this home has signed for chain {chain} with another consensus key ({path}). If the wrong key file was copied"
        " here, put the old one back. If the validator has a new key, it needs new homes: make them with `{init}`, "
        "start them in the place of these, and run `cmkms cluster begin --never-signed`"
    )

    chain: str
    path: PurePath
    init: str


class KeyHasAnotherName(Problem, frozen=True):
    code = "guard-mismatch"
    message = (
        "{name} has the key of {other}, whose guard is {path}: one key has one guard. Use the name {other}, or run "
        "`cmkms key rotate` for a new key"
    )

    name: str
    other: str
    path: PurePath


class GuardRestored(Problem, frozen=True):
    code = "guard-rolled-back"
    message = (
        "the guard of chain {chain} would go on from {watermark}, but {path} holds this key's signature at {signed}: "
        "an older guard was restored. More may have been signed than that file knows. What to do: {recovery}"
    )

    chain: str
    watermark: HRS
    path: PurePath
    signed: HRS
    recovery: Problem


class GuardRotten(Problem, frozen=True):
    code = "guard-corrupt"
    message = "rotten: {reason}"

    reason: str


class GuardDisabled(Problem, frozen=True):
    code = "guard-disabled"
    message = "the guard is disabled: {reason}"

    reason: str


class OnlyGuardDisabled(Problem, frozen=True):
    code = "guard-disabled"
    message = "this guard is disabled: {reason}"

    reason: str


class PeerListShortened(Problem, frozen=True):
    code = "guard-mismatch"
    message = (
        "the peer list names {replica} only, and {others} may sign for chain {key_id}, too. The peer list is no way "
        "to change who signs: put the old peer list back, run {run}, and shorten the list after that"
    )
    command = "cmkms cluster change {chain} --member {replica}"
    first = "put the old peer list back"

    replica: str
    others: tuple[str, ...]
    key_id: str
    chain: str


class FoundersUnlisted(Problem, frozen=True):
    code = "guard-mismatch"
    message = (
        "an activation was begun here with {missing}, who may have finished it and sign, and the peer list does not "
        "name them. Put the old peer list back. If they never will sign, begin with a new home instead"
    )

    missing: tuple[str, ...]


class ReplicaRemoved(Problem, frozen=True):
    code = "removed"
    message = "this replica was removed, and {members} sign for {chain} without it"

    members: tuple[str, ...]
    chain: str


# ---------------------------------------------------------------------------------------------------------- state files


class StateAhead(Problem, frozen=True):
    code = "signed-by-another"
    message = (
        "{path} says {signed}, {reason}: another signer has signed with this key since. Stop that signer, then: {run}"
    )
    command = "cmkms state import --home {home} {chain} {path}"
    first = "stop the other signer and this replica"

    path: PurePath
    signed: HRS
    reason: str
    home: PurePath
    chain: str


class StateAheadOfCluster(Problem, frozen=True):
    code = "signed-by-another"
    message = (
        "{path} says {signed}, {reason}: another signer has signed with this key since. Stop that signer and every "
        "replica, then: {run} (and the same on every other replica)"
    )
    command = "cmkms state import --home {home} {chain} {path}"
    run_on = EVERY_REPLICA
    first = "stop the other signer and every replica"

    path: PurePath
    signed: HRS
    reason: str
    home: PurePath
    chain: str


class StateUnreadable(Problem, frozen=True):
    code = "state-file-unused"
    message = "{reason}. Put it right, and start this replica again"

    reason: str


class StateUnapplied(Problem, frozen=True):
    code = "state-file-unused"
    message = "a state file lies in the home, start no node before it is taken: {cause}"

    cause: Problem


class StateAtNonMember(Problem, frozen=True):
    code = "state-file-unused"
    message = (
        "a state file lies in its home, and its guard is none of those that sign: move it to a replica whose guard "
        "is; start no node before it is taken there"
    )


class StateUnknownToMost(Problem, frozen=True):
    code = "state-file-unused"
    message = (
        "most guards do not have what the state file in its home says; start no node before they have. If this stays "
        "so, copy it to the other replicas, too"
    )


# ---------------------------------------------------------------------------------------------- the guards of a cluster


class Offline(Problem, frozen=True):
    code = "replica-offline"
    message = "not connected"


class Silent(Problem, frozen=True):
    code = "replica-offline"
    message = "silent"


class ChainNotServed(Problem, frozen=True):
    code = "chain-not-served"
    message = "it does not serve this chain: add it there (`cmkms chain add --help`), or remove it on every machine"
    command = "cmkms chain add --help"


class NoShare(Problem, frozen=True):
    code = "no-share"
    message = "it has no share of the key: {run} gives it one"
    command = "cmkms shares renew"


class GuardIsNew(Problem, frozen=True):
    code = "guard-not-member"
    message = "its guard is new and not a member yet: run {run} there"
    command = "cmkms cluster renew-guard {replica}"
    run_on = "{replica}"

    replica: str


class LocalGuardIsNew(Problem, frozen=True):
    code = "guard-not-member"
    message = (
        "this guard is new, and no member yet: run {run} here, or `cmkms cluster add LINE` on a replica that signs. "
        "If none does any more, make a new cluster, and activate it above all that was signed"
    )
    command = "cmkms cluster renew-guard {replica}"

    replica: str


class PeerGuardDisabled(Problem, frozen=True):
    code = "guard-disabled"
    message = "its guard is disabled: {reason}; fix the cause, and run {run} there"
    command = "cmkms cluster renew-guard {replica}"
    run_on = "{replica}"

    replica: str
    reason: str


class PeerGuardRolledBack(Problem, frozen=True):
    code = "guard-rolled-back"
    message = "its guard went backwards; fix the cause, and run {run} there"
    command = "cmkms cluster renew-guard {replica}"
    run_on = "{replica}"

    replica: str


class PeerHomeOutdated(Problem, frozen=True):
    code = "guard-rolled-back"
    message = "its home is from before the last change of the guards; fix the cause, and run {run} there"
    command = "cmkms cluster renew-guard {replica}"
    run_on = "{replica}"

    replica: str


class PeerHasOtherRoster(Problem, frozen=True):
    code = "guard-not-counted"
    message = "its guard has member list {number}"

    number: int


# ------------------------------------------------------------------------------------------------------ votes that wait


class KeyExported(Problem, frozen=True):
    code = "key-exported"
    message = "this key has gone to another signer, or other replicas sign with it. If they never will again, run {run}"
    command = "cmkms cluster begin"
    first = "make sure that the other signer never signs again"


class RivalSigns(Problem, frozen=True):
    code = "another-signer"
    message = "{replicas:and} signs with this key, too"

    replicas: tuple[str, ...]


class SentriesSilent(Problem, frozen=True):
    code = "sentry-silent"
    message = (
        "{nodes} does not show yet whether this key has signed height {height}, so the vote waits. Repair that node. "
        "Only if no machine was restored and no other signer had the key: run `cmkms cluster begin`"
    )

    nodes: tuple[str, ...]
    height: int
