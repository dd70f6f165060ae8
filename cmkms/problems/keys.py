"""Reasons that a consensus key cannot sign, and conditions that delay or abort a key rotation."""

from __future__ import annotations

from cmkms.problems.problem import Problem


class KeyNotRead(Problem, frozen=True):
    code = "key-unavailable"
    message = "the consensus key has not been loaded yet"


class KeyTimesOut(Problem, frozen=True):
    code = "key-unavailable"
    message = "the consensus key did not produce a signature within {seconds:g} s"

    seconds: float


class KeyStoreFails(Problem, frozen=True):
    code = "key-unavailable"
    message = "{reason}"

    reason: str


class CredentialsNotRenewed(Problem, frozen=True):
    code = "store-renewal"
    message = "cannot renew the key store's credentials, so this replica will stop signing when they expire: {reason}"

    reason: str


# ------------------------------------------------------------------------------------------------------------- rotation


class KeyMissing(Problem, frozen=True):
    code = "key-missing"
    message = "this replica does not have the other members' key {addresses}, so it is not serving any node: {outlook}"

    addresses: tuple[str, ...]
    outlook: Problem


class FetchingKey(Problem, frozen=True):
    code = "key-missing"
    message = "it is fetching the key from them"


class KeyNotStored(Problem, frozen=True):
    code = "key-not-stored"
    message = "the new key cannot be stored: {cause}"

    cause: Problem


class RpcMissing(Problem, frozen=True):
    code = "rotation-waits"
    message = "its config.toml has no `rpc` endpoint from which to learn which key is voting; add one"


class RpcNotCurrent(Problem, frozen=True):
    code = "rotation-waits"
    message = "none of its `rpc` endpoints is up to date"


class RpcUnusable(Problem, frozen=True):
    code = "rotation-waits"
    message = "none of its `rpc` endpoints is up to date ({reason})"

    reason: str


class GeneratingKey(Problem, frozen=True):
    code = "rotation-waits"
    message = "the replicas are generating it"


class StoringKey(Problem, frozen=True):
    code = "rotation-waits"
    message = "the new key is being stored"


class NewKeyInactive(Problem, frozen=True):
    code = "rotation-waits"
    message = "its guards are not active yet"


class NewKeyBlocked(Problem, frozen=True):
    code = "rotation-waits"
    message = "its guards cannot be activated. Run {run} and start over"
    command = "cmkms key rotate --abort"


class NewKeyHasOtherMembers(Problem, frozen=True):
    code = "rotation-waits"
    message = "its membership differs from that of the signing key. Run {run} and start over"
    command = "cmkms key rotate --abort"


class AwaitingKeyReports(Problem, frozen=True):
    code = "rotation-waits"
    message = "waiting for {members}"

    members: tuple[str, ...]


class MembersOutdated(Problem, frozen=True):
    code = "rotation-waits"
    message = "upgrade {members} from an earlier release of cmkms first"

    members: tuple[str, ...]


class OtherPendingKey(Problem, frozen=True):
    code = "rotation-waits"
    message = "{member} has a pending key that this replica does not have. Run {run} on {member}"
    command = "cmkms key rotate --abort"
    run_on = "{member}"

    member: str


class NotAMember(Problem, frozen=True):
    code = "rotation-waits"
    message = "this replica is not a member; run the command on one that is"


class MembersNeedKey(Problem, frozen=True):
    code = "rotation-waits"
    message = "every member needs the new key; start {members} (currently offline)"

    members: tuple[str, ...]


# --------------------------------------------------------------------------------- reasons for discarding a pending key


class RotationAborted(Problem, frozen=True):
    code = "key-discarded"
    message = "the rotation was aborted"


class MembersChanged(Problem, frozen=True):
    code = "key-discarded"
    message = "the membership has changed since it was created"


class KeySuperseded(Problem, frozen=True):
    code = "key-discarded"
    message = "a newer key was created"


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
    message = "someone else signed block {height} with it, so a replica may be compromised"

    height: int


class RelayListsFormerMembers(Problem, frozen=True):
    code = "relay-lists-former-members"
    message = (
        "the relay at {address} needs {needed} replicas to accept a rotated key because it still lists former members"
    )
    advice = "List only {members} in its `replica` setting, and restart it"

    address: str
    needed: int
    members: tuple[str, ...]
