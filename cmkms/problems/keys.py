"""Why a consensus key cannot sign, and what a key rotation waits for."""

from __future__ import annotations

from cmkms.problems.problem import Problem


class KeyNotRead(Problem, frozen=True):
    code = "key-unavailable"
    message = "the consensus key is not read yet"


class KeyTimesOut(Problem, frozen=True):
    code = "key-unavailable"
    message = "the consensus key has not signed within {seconds:g} s"

    seconds: float


class KeyStoreFails(Problem, frozen=True):
    code = "key-unavailable"
    message = "{reason}"

    reason: str


# ------------------------------------------------------------------------------------------------------------- rotation


class KeyMissing(Problem, frozen=True):
    code = "key-missing"
    message = "this replica lacks the other members' key {addresses}, and serves no node: {outlook}"

    addresses: tuple[str, ...]
    outlook: Problem


class FetchingKey(Problem, frozen=True):
    code = "key-missing"
    message = "it is fetching it from them"


class KeyNotStored(Problem, frozen=True):
    code = "key-not-stored"
    message = "the new key cannot be stored: {cause}"

    cause: Problem


class RpcMissing(Problem, frozen=True):
    code = "rotation-waits"
    message = "its config.toml has no `rpc`, where it would read which key votes. Add one"


class RpcNotCurrent(Problem, frozen=True):
    code = "rotation-waits"
    message = "no node in its `rpc` is current"


class RpcUnusable(Problem, frozen=True):
    code = "rotation-waits"
    message = "no node in its `rpc` is current ({reason})"

    reason: str


class GeneratingKey(Problem, frozen=True):
    code = "rotation-waits"
    message = "the replicas are generating it"


class StoringKey(Problem, frozen=True):
    code = "rotation-waits"
    message = "the new key is being stored"


class NewKeyInactive(Problem, frozen=True):
    code = "rotation-waits"
    message = "its guards are not activated yet"


class NewKeyBlocked(Problem, frozen=True):
    code = "rotation-waits"
    message = "its guards cannot be activated. Run {run}, and start again"
    command = "cmkms key rotate --abort"


class NewKeyHasOtherMembers(Problem, frozen=True):
    code = "rotation-waits"
    message = "it has other members than the signing key. Run {run}, and start again"
    command = "cmkms key rotate --abort"


class AwaitingKeyReports(Problem, frozen=True):
    code = "rotation-waits"
    message = "waiting for {members}"

    members: tuple[str, ...]


class MembersOutdated(Problem, frozen=True):
    code = "rotation-waits"
    message = "{members}: an earlier release of cmkms. Upgrade it first"

    members: tuple[str, ...]


class OtherPendingKey(Problem, frozen=True):
    code = "rotation-waits"
    message = "{member} has a pending key that this replica lacks. Run {run} on {member}"
    command = "cmkms key rotate --abort"
    run_on = "{member}"

    member: str


class NotAMember(Problem, frozen=True):
    code = "rotation-waits"
    message = "this replica is not a member. Run the command on one that is"


class MembersNeedKey(Problem, frozen=True):
    code = "rotation-waits"
    message = "{members}: offline. Start it, because every member needs the new key"

    members: tuple[str, ...]


# --------------------------------------------------------------------------------------- why a pending key is discarded


class RotationAborted(Problem, frozen=True):
    code = "key-discarded"
    message = "the rotation was aborted"


class MembersChanged(Problem, frozen=True):
    code = "key-discarded"
    message = "the members have changed since it was created"


class KeySuperseded(Problem, frozen=True):
    code = "key-discarded"
    message = "a further key was created"


class EndedAtMember(Problem, frozen=True):
    code = "key-discarded"
    message = "it is {state} on {member}"

    state: str
    member: str


class ConcurrentKey(Problem, frozen=True):
    code = "key-discarded"
    message = "{member} created another key at the same time"

    member: str


class ForeignKey(Problem, frozen=True):
    code = "key-discarded"
    message = "someone else signed block {height} with it. A replica may be compromised"

    height: int


class RelayListsFormerMembers(Problem, frozen=True):
    code = "relay-lists-former-members"
    message = (
        "the relay at {address} needs {needed} replicas to accept a rotated key, because it lists former members. "
        "Keep only {members} in its `replica` setting, and restart it"
    )

    address: str
    needed: int
    members: tuple[str, ...]
