"""Why a chain cannot sign, or is in danger. Each of these codes is a value of `code` in the status."""

from __future__ import annotations

from cmkms.problems.problem import EVERY_REPLICA, Problem

# ------------------------------------------------------------------------------------------------------- another signer


class RivalCluster(Problem, frozen=True):
    code = "another-signer"
    message = (
        "another signer uses this key: {replicas:and}, which does not belong to this cluster. Stop that signer "
        "permanently"
    )

    replicas: tuple[str, ...]


class SignedElsewhere(Problem, frozen=True):
    code = "another-signer"
    message = (
        "another signer uses this key: the chain has its signature at height {height}, which no replica has made. "
        "Stop that signer permanently"
    )

    height: int


class NodeTaken(Problem, frozen=True):
    code = "node-taken"
    message = (
        "the node at {address} uses another signer, or does not respond. Stop that signer permanently, or restart the"
        " node"
    )

    address: str


class NodePerhapsTaken(Problem, frozen=True):
    code = "node-taken"
    message = (
        "the node at {address} uses another signer, or does not respond, unless {offline:or} serves it. Stop that "
        "signer permanently, or restart the node"
    )

    address: str
    offline: tuple[str, ...]


class OldSignerSigns(Problem, frozen=True):
    code = "not-ready"
    message = (
        "the old signer is still signing with this key. Stop that signer first, and make sure that it cannot restart"
    )


class NodeUsesOldSigner(Problem, frozen=True):
    code = "not-ready"
    message = (
        "the node at {address} still uses the old signer. Stop that signer first, and make sure that it cannot restart"
    )

    address: str


# --------------------------------------------------------------------------------------------------------- the replicas


class NotReady(Problem, frozen=True):
    code = "not-ready"
    message = "{cause}"

    cause: Problem


class KeyFails(Problem, frozen=True):
    code = "key-fails"
    message = "{cause}"

    cause: Problem


class LeaderKeyFails(Problem, frozen=True):
    code = "key-fails"
    message = "{leader} is the leader, and its key does not sign: {cause}"

    leader: str
    cause: Problem


class AtReplica(Problem, frozen=True):
    code = "verbatim"
    message = "{replica}: {cause}"

    replica: str
    cause: Problem


class TooFew(Problem, frozen=True):
    code = "too-few"
    message = "{needed} of {members} replicas must sign together; {lacking}"

    needed: int
    members: int
    lacking: tuple[Problem, ...]


class CutOff(Problem, frozen=True):
    code = "no-leader"
    message = "cut off: {heard} of {voters} replicas are heard"

    heard: int
    voters: int


class Electing(Problem, frozen=True):
    code = "no-leader"
    message = "no replica is the leader: an election is under way"


class LeaderCutOff(Problem, frozen=True):
    code = "leader-cut-off"
    message = "{leader} is the leader, and does not reach enough replicas"

    leader: str


class Unanswered(Problem, frozen=True):
    code = "no-answer"
    message = "a node has waited {seconds:.0f} s for a signature: see the log of the leader"

    seconds: float


class UnansweredWithoutReplica(Problem, frozen=True):
    code = "no-answer"
    message = "a node has waited {seconds:.0f} s for a signature: a missing replica may be needed for it ({lacking})"

    seconds: float
    lacking: tuple[Problem, ...]


class ReachesNoNode(Problem, frozen=True):
    code = "reaches-no-node"
    message = "it reaches no node, so it cannot replace another replica: run {run} there"
    command = "cmkms doctor"
    run_on = "{replica}"

    replica: str


class NotListed(Problem, frozen=True):
    code = "not-listed"
    message = (
        "this machine is not known to {peers}. If others sign already, run {run} there, with the line that `cmkms "
        "identity show` prints here"
    )
    command = "cmkms cluster add LINE"
    run_on = "a replica that signs"

    peers: tuple[str, ...]


class TurnedAway(Problem, frozen=True):
    code = "turned-away"
    message = (
        "this machine was replaced by another one, or removed: {peers} run, and do not accept it. Then stop it "
        "permanently: {run}"
    )
    command = "sudo systemctl disable --now cmkms"

    peers: tuple[str, ...]


class Removed(Problem, frozen=True):
    code = "removed"
    message = "{replica} was removed from {chains} and does not sign for it: stop it, and remove its key"

    replica: str
    chains: str


# ------------------------------------------------------------------------------------------------------------- the node


class NodeHangs(Problem, frozen=True):
    code = "node-hangs"
    message = (
        "the node at {address} does not respond: it asks no replica, and no other signer uses this key. Restart the "
        "node"
    )

    address: str


class NodeVotesNil(Problem, frozen=True):
    code = "node-votes-nil"
    message = (
        "the node voted for no block (nil) at the last {heights} heights: it is too slow, or has lost its peers. "
        "Check its log, CPU, disk and peers"
    )

    heights: int


class NodeQuiet(Problem, frozen=True):
    code = "node-quiet"
    message = (
        "its node is connected, and has asked for nothing for {minutes:.0f} minutes: the chain stands still, the node"
        " hangs, or the validator is jailed"
    )

    minutes: float


class HeightSkipped(Problem, frozen=True):
    code = "height-skipped"
    message = (
        "height {height} is skipped, because this key may have signed it, before a restore or in another signer, and "
        "the chain seems to wait there. If it has signed nothing there: run {run}, then restart the node"
    )
    command = "cmkms cluster begin"

    height: int


class NodeTooHigh(Problem, frozen=True):
    code = "node-too-high"
    message = (
        "the node asks for height {asked}, too far above {signed}, where the key signed last. If the chain is really "
        "there, stop each replica in turn and run {run}"
    )
    command = "cmkms chain allow-height {chain} {asked}"
    run_on = EVERY_REPLICA
    first = "only if the chain is really at that height: stop the replica"

    chain: str
    asked: int
    signed: int


class StartsLater(Problem, frozen=True):
    code = "starts-later"
    message = "signing starts at height {first_height}, as you set with `--above`; the node is at {asked}"

    first_height: int
    asked: int


class RoundBehind(Problem, frozen=True):
    code = "round-behind"
    message = (
        "the node asks for round {asked} of height {height}, and the key has signed up to round {signed}. Nothing has"
        " to be done: signing continues in round {next_round}"
    )

    height: int
    asked: int
    signed: int
    next_round: int


class NodeBehind(Problem, frozen=True):
    code = "node-behind"
    message = (
        "the node asks for height {asked}, and the key has signed up to {signed}: the node is behind, or was restored"
        " from a backup"
    )

    asked: int
    signed: int


class ChainReset(Problem, frozen=True):
    code = "chain-reset"
    message = (
        "the node asks for height 1, and the key has signed up to {signed}: the chain has begun again. Only if this "
        "is a test network that was reset, run on every replica {run}"
    )
    command = "cmkms cluster lower --to 0 {chain}"
    run_on = EVERY_REPLICA
    first = "make sure that this is a test network that was reset"

    chain: str
    signed: int


class StandaloneChainReset(Problem, frozen=True):
    code = "chain-reset"
    message = (
        "the node asks for height 1, and the key has signed up to {signed}: the chain has begun again. Only if this "
        "is a test network that was reset, stop this replica, and run {run}"
    )
    command = "cmkms guard replace --lower --above 0 {chain}"
    first = "only if this is a test network that was reset: stop this replica"

    chain: str
    signed: int


# -------------------------------------------------------------------------------------------------------- the validator


class NoValidator(Problem, frozen=True):
    code = "no-validator"
    message = (
        "this key is not among the validators of the chain, so its votes do not count: the validator is not created "
        "yet, has too little stake, or has another key (`cmkms key show`)"
    )


class Jailed(Problem, frozen=True):
    code = "jailed"
    message = "this validator is jailed, so its votes do not count"


class JailedUntil(Problem, frozen=True):
    code = "jailed"
    message = "this validator is jailed, so its votes do not count. It can unjail from {time} UTC"

    time: str


class Tombstoned(Problem, frozen=True):
    code = "tombstoned"
    message = "this validator is tombstoned for a double-sign, and can never return to the validator set"
