"""Reasons that a chain cannot sign or is at risk of double-signing. Each code can appear as `code` in the status."""

from typing import Final

from cmkms.problems.problem import EVERY_REPLICA, THE_NODE, Problem

# ------------------------------------------------------------------------------------------------------- another signer


class RivalCluster(Problem, frozen=True):
    code = "another-signer"
    message = "another signer is using this key: {replicas:are} not part of this cluster"
    advice = "Stop that signer permanently"

    replicas: tuple[str, ...]


class SignedElsewhere(Problem, frozen=True):
    code = "another-signer"
    message = "another signer is using this key: the chain has a signature at height {height} that no replica issued"
    advice = "Stop that signer permanently"

    height: int


class NodeTaken(Problem, frozen=True):
    code = "node-taken"
    message = "the node at {address} is using another signer or is not responding"
    advice = "Stop any other signer permanently. If there is none, restart that node"

    address: str


class NodePerhapsTaken(NodeTaken, frozen=True):
    message = "the node at {address} is using another signer or is not responding, unless {offline:or} is serving it"

    offline: tuple[str, ...]


class OldSignerSigns(Problem, frozen=True):
    code = "not-ready"
    message = "the old signer is still signing with this key"


class NodeUsesOldSigner(Problem, frozen=True):
    code = "not-ready"
    message = "the node at {address} is still using the old signer"

    address: str


# --------------------------------------------------------------------------------------------------------- the replicas


class KeyFails(Problem, frozen=True):
    code = "key-fails"
    message = "{cause}"

    cause: Problem


class LeaderKeyFails(Problem, frozen=True):
    code = "key-fails"
    message = "{leader} is the leader, but its key cannot sign: {cause}"

    leader: str
    cause: Problem


class AtReplica(Problem, frozen=True):
    code = "verbatim"
    message = "{replica}: {cause}"

    replica: str
    cause: Problem


class TooFew(Problem, frozen=True):
    code = "too-few"
    message = "{needed} of {members} replicas are needed to sign; {lacking}"

    needed: int
    members: int
    lacking: tuple[Problem, ...]


class CutOff(Problem, frozen=True):
    code = "no-leader"
    message = "partitioned: only {heard} of {voters} replicas are reachable"

    heard: int
    voters: int


class OthersSign(Problem, frozen=True):
    code = "cut-off"
    message = "{replica} cannot reach {offline}, but {evidence}"
    advice = "Check this host's network. If those replicas are in fact stopped, find and stop the other signer"

    replica: str
    offline: tuple[str, ...]
    evidence: str


class Electing(Problem, frozen=True):
    code = "no-leader"
    message = "there is no leader; an election is in progress"


class LeaderCutOff(Problem, frozen=True):
    code = "leader-cut-off"
    message = "{leader} is the leader, but cannot reach a quorum"

    leader: str


class Unanswered(Problem, frozen=True):
    code = "no-answer"
    message = "a node has been waiting {seconds:.0f} s for a signature, and no replica has reported why"

    seconds: float


class VoteHeld(Problem, frozen=True):
    code = "no-answer"
    message = "the node's vote is on hold because {why}"

    why: str


class UnansweredWithoutReplica(Problem, frozen=True):
    code = "no-answer"
    message = "a node has been waiting {seconds:.0f} s for a signature, which may require a missing replica ({lacking})"

    seconds: float
    lacking: tuple[Problem, ...]


class ReachesNoNode(Problem, frozen=True):
    code = "reaches-no-node"
    message = "it cannot reach any node, so it could not take over from another replica"
    advice = "run {run} there"
    command = "cmkms doctor"
    run_on = "{replica}"

    replica: str


class NotListed(Problem, frozen=True):
    code = "not-listed"
    message = "this host is not known to {peers}"
    advice = (
        "If the cluster is already active, run {run} on one of its members, with the line that `cmkms identity show` "
        "prints here"
    )
    command = "cmkms cluster add LINE"
    run_on = "an active member"

    peers: tuple[str, ...]


class Removed(Problem, frozen=True):
    code = "removed"
    message = "{replica} was removed from {chains} and no longer signs for it"
    advice = "erase its key with `cmkms cluster remove {replica}`, and stop it"

    replica: str
    chains: str


# ------------------------------------------------------------------------------------------------------------- the node


class NodeHangs(Problem, frozen=True):
    code = "node-hangs"
    message = (
        "the node at {address} is not responding: it sends no requests to any replica, and no other signer is using "
        "this key"
    )
    advice = "Restart that node"

    address: str


class NodeHostLost(Problem, frozen=True):
    code = "no-node"
    message = "no node's host responds"
    advice = (
        "Check the node's host and the network. If the host is lost, follow "
        "docs/OPERATING.md#replacing-a-lost-node-host"
    )


class NodeIsBack(Problem, frozen=True):
    code = "missed-no-node"
    message = "{last_miss}"
    advice = "Wait a few blocks, because the node is back. If it disconnects again, read its log"

    last_miss: str


class NodeVotesNil(Problem, frozen=True):
    code = "node-votes-nil"
    message = "the node voted nil at the last {heights} heights, so it is too slow or has lost its peers"
    advice = "Check the node's log, CPU, disk and peers"

    heights: int


UNSIGNED: Final = "this key has signed nothing at height {height} or above"
"""What an operator confirms with `cmkms chain allow-height`. No list of causes can replace it: none is complete."""


class HeightSkipped(Problem, frozen=True):
    code = "height-skipped"
    message = (
        "height {height} is being skipped because this key may have signed it, before a restore or through another "
        "signer, and the chain appears to be waiting there"
    )
    advice = f"Only if {UNSIGNED}, run {{run}}, and then restart the node"
    command = "cmkms chain allow-height {chain} {height}"
    first = f"make sure that {UNSIGNED}"

    chain: str
    height: int


class HeightSkippedUnseen(Problem, frozen=True):
    code = "height-skipped"
    message = (
        "height {height} is being skipped because this key may have signed it, before a restore or through another "
        "signer, and no endpoint shows whether the chain is waiting there"
    )
    advice = "Check the node and the endpoints in `rpc`. See docs/INCIDENTS.md#skipped-height"

    height: int


class QuorumAwaitsBlock(Problem, frozen=True):
    code = "awaiting-proof"
    message = "too few guards can vote, because they may have lost votes"
    advice = "Wait for the next block, after which signing resumes"


class QuorumSeesNoBlock(QuorumAwaitsBlock, frozen=True):
    message = "too few guards can vote, because they may have lost votes, and no endpoint has shown them a new block"
    advice = (
        "Wait for a new block. If none arrives, check that a node is connected, that the endpoints in `rpc` are up "
        "and in sync, and that this host's clock is not ahead. See docs/INCIDENTS.md#waiting-for-proof"
    )


class QuorumAwaitsProof(QuorumSeesNoBlock, frozen=True):
    advice = f"Only if {UNSIGNED}, run {{run}}"
    command = "cmkms chain allow-height {chain} {height}"
    first = f"make sure that {UNSIGNED}"

    chain: str
    height: int


class ConfirmationNeeded(QuorumAwaitsProof, frozen=True):
    code = "confirmation-needed"
    message = (
        "the next vote will not be signed, because the guards may have lost votes and no endpoint shows the chain "
        "advancing"
    )


class ConfirmationCanceled(Problem, frozen=True):
    code = "confirmation-canceled"
    message = (
        "the confirmation for height {height} was canceled when the node at {address} disconnected, and another would "
        "be too if that node keeps restarting"
    )

    height: int
    address: str


class NodeGaveUp(Problem, frozen=True):
    code = "node-gave-up"
    message = (
        "the node has stopped asking for its vote at height {height}, and will ask again only once it has restarted"
    )

    height: int


class NodeGaveUpBeforeConfirmation(Problem, frozen=True):
    code = "node-gave-up"
    message = "the node has stopped asking for its vote at height {height}, and a restart voids the confirmation"
    advice = f"Stop the node. Only if {UNSIGNED.format(height='{confirmed}')}, run {{run}}. Then start the node"
    command = "cmkms chain allow-height {chain} {confirmed}"
    first = "stop the node"

    chain: str
    height: int
    confirmed: int


class NodeTooHigh(Problem, frozen=True):
    code = "node-too-high"
    message = (
        "{node} is requesting height {asked}, which is too far above the chain or the last signed height, {signed}"
    )
    advice = "Check the node. If the chain really is at that height, see docs/INCIDENTS.md#large-height-jump"

    asked: int
    signed: int
    node: str = THE_NODE


class StartsLater(Problem, frozen=True):
    code = "starts-later"
    message = "signing starts at height {first_height}, as set by `--above`; {node} is at {asked}"

    first_height: int
    asked: int
    node: str = THE_NODE


class RoundBehind(Problem, frozen=True):
    code = "round-behind"
    message = "{node} is requesting round {asked} of height {height}, but the key has signed up to round {signed}"
    advice = "No action is needed; signing resumes in round {next_round}"

    height: int
    asked: int
    signed: int
    next_round: int
    node: str = THE_NODE


class NodeBehind(Problem, frozen=True):
    code = "node-behind"
    message = (
        "{node} is requesting height {asked}, but the key has signed up to {signed}, so the node is behind or was "
        "restored from a backup"
    )

    asked: int
    signed: int
    node: str = THE_NODE


class ChainReset(Problem, frozen=True):
    code = "chain-reset"
    message = (
        "{node} is requesting height {asked}, but the key has signed up to {signed}, so the chain seems to have "
        "restarted"
    )
    advice = "Only if this is a testnet that was reset, run {run} on every replica"
    command = "cmkms cluster reset-watermark --to 0 {chain}"
    run_on = EVERY_REPLICA
    first = "make sure that this is a testnet that was reset"

    chain: str
    asked: int
    signed: int
    node: str = THE_NODE


class StandaloneChainReset(ChainReset, frozen=True):
    advice = "Only if this is a testnet that was reset, stop this replica and run {run}"
    command = "cmkms guard replace --lower --above 0 {chain}"
    run_on = ""
    first = "make sure that this is a testnet that was reset and stop this replica"


# -------------------------------------------------------------------------------------------------------- the validator


class NoValidator(Problem, frozen=True):
    code = "no-validator"
    message = (
        "this key is not in the chain's validator set, so its votes do not count: the validator has not been "
        "created, has too little stake, or uses a different key"
    )


class Jailed(Problem, frozen=True):
    code = "jailed"
    message = "this validator is jailed"


class UnjailableAfter(Problem, frozen=True):
    code = "jailed"
    message = "this validator is jailed, and can be unjailed after {time} UTC"

    time: str


class PerhapsJailed(Problem, frozen=True):
    code = "perhaps-jailed"
    message = (
        "this key is not in the chain's validator set, so its votes do not count, and `rpc` does not show whether the "
        "validator is jailed"
    )


class Tombstoned(Problem, frozen=True):
    code = "tombstoned"
    message = "this validator was tombstoned for double-signing and can never rejoin the validator set"
