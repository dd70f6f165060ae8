"""Reasons that a consensus key cannot sign, and conditions that delay or abort a key rotation."""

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


class _RotationWaits(Problem, frozen=True):
    code = "rotation-waits"


class RpcMissing(_RotationWaits, frozen=True):
    message = "its config.toml has no `rpc` endpoint from which to learn which key is voting; add one"


class RpcNotCurrent(_RotationWaits, frozen=True):
    message = "none of its `rpc` endpoints is up to date"


class RpcUnusable(_RotationWaits, frozen=True):
    message = "none of its `rpc` endpoints is up to date ({reason})"

    reason: str


class GeneratingKey(_RotationWaits, frozen=True):
    message = "the replicas are generating it"


class StoringKey(_RotationWaits, frozen=True):
    message = "the new key is being stored"


class NewKeyInactive(_RotationWaits, frozen=True):
    message = "its guards are not active yet"


class NewKeyBlocked(_RotationWaits, frozen=True):
    message = "its guards cannot be activated. Run {run} and start over"
    command = "cmkms key rotate --abort"


class NewKeyHasOtherMembers(NewKeyBlocked, frozen=True):
    message = "its membership differs from that of the signing key. Run {run} and start over"


class AwaitingKeyReports(_RotationWaits, frozen=True):
    message = "waiting for {members}"

    members: tuple[str, ...]


class MembersConnecting(_RotationWaits, frozen=True):
    message = "still waiting for the list of keys from {members}"

    members: tuple[str, ...]


class OtherPendingKey(_RotationWaits, frozen=True):
    message = "{member} has a pending key that this replica does not have. Run {run} on {member}"
    command = "cmkms key rotate --abort"
    run_on = "{member}"

    member: str


class NotAMember(_RotationWaits, frozen=True):
    message = "this replica is not a member; run the command on one that is"


class MembersNeedKey(_RotationWaits, frozen=True):
    message = "every member needs the new key; start {members} (currently offline)"

    members: tuple[str, ...]


# --------------------------------------------------------------------------------- reasons for discarding a pending key


class _KeyDiscarded(Problem, frozen=True):
    code = "key-discarded"


class RotationAborted(_KeyDiscarded, frozen=True):
    message = "the rotation was aborted"


class MembersChanged(_KeyDiscarded, frozen=True):
    message = "the membership has changed since it was created"


class KeySuperseded(_KeyDiscarded, frozen=True):
    message = "a newer key was created"


class EndedAtMember(_KeyDiscarded, frozen=True):
    message = "it is {state} on {member}"

    state: str
    member: str


class ConcurrentKey(_KeyDiscarded, frozen=True):
    message = "{member} created another key at the same time"

    member: str


class ForeignKey(_KeyDiscarded, frozen=True):
    message = "someone else signed block {height} with it, so a replica may be compromised"

    height: int


class RelayListsFormerMembers(Problem, frozen=True):
    code = "relay-lists-former-members"
    message = (
        "the relay at {address} needs {needed} replicas to accept a rotated key because it still lists former members"
    )
    advice = "List only {members} in its `replica` setting"

    address: str
    needed: int
    members: tuple[str, ...]
