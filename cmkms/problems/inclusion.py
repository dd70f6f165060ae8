"""Reasons that a validator's votes are not known to reach the chain, and warnings that they may soon stop doing so."""

from typing import ClassVar

from cmkms.problems.problem import THE_NODE, Problem


class ChainUnseen(Problem, frozen=True):
    code = "chain-unseen"
    message = "no endpoint in `rpc` is showing the chain, so it is unknown whether the votes reach it"


class SentryBehindNode(Problem, frozen=True):
    code = "chain-unseen"
    message = "`rpc` shows the chain only up to block {tip}, while the node is at height {height}"

    tip: int
    height: int


class HaltUnproven(Problem, frozen=True):
    code = "chain-unseen"
    message = "there is no block after {tip}, and it is unknown whether the chain is halted: {cause}"

    tip: int
    cause: Problem


class VotesStopped(Problem, frozen=True):
    code = "votes-stopped"
    message = "the node has stopped advancing, and no sentry shows whether the chain is halted"


class NodeQuiet(Problem, frozen=True):
    code = "node-quiet"
    message = "the node is not asking for votes, and without `rpc` the reason is unknown"


class NoRecentVote(Problem, frozen=True):
    code = "no-recent-vote"
    message = "no recent final commit has this validator's precommit; the latest block is {tip}"

    tip: int


class SentryIsolated(Problem, frozen=True):
    code = "sentry-isolated"
    message = (
        "the sentry has no block after {tip}, and too few peers at its height ({peers}) to show that the chain is "
        "halted, so the chain may be going on without this validator"
    )

    tip: int
    peers: int


class LeftBehind(Problem, frozen=True):
    code = "left-behind"
    message = (
        "the chain is going on without this validator: the sentry has stopped at block {tip}, but its peers are at "
        "height {height}"
    )

    tip: int
    height: int


class AwaitsVote(Problem, frozen=True):
    code = "vote-awaited"
    message = "the chain is waiting at height {height}, and does not have this validator's vote"

    height: int


class AwaitsRefusedVote(Problem, frozen=True):
    code = "refused-vote-awaited"
    message = (
        "the chain is waiting at height {height}, where cmkms refused {node} its {kind} for round {round}: {reason}"
    )

    kind: str
    height: int
    round: int
    reason: str
    node: str = THE_NODE


class VoteUndelivered(Problem, frozen=True):
    code = "vote-undelivered"
    message = (
        "the chain is waiting at height {height} for the {kind} of round {round}, which the node at {address} has "
        "obtained but not delivered, and which no other node can replace"
    )

    kind: str
    height: int
    round: int
    address: str


class ChainHalted(Problem, frozen=True):
    code = "no-vote-due"
    message = "the chain is halted or idle after block {tip}, and is not waiting for this validator"

    tip: int


class LongBlock(Problem, frozen=True):
    code = "long-block"
    message = "block {tip} is taking unusually long on both the node and the sentry, so no vote is due yet"

    tip: int


class BlockStuck(Problem, frozen=True):
    code = "block-stuck"
    message = "the sentry has been executing block {tip} for over {minutes:.0f} minutes, so it may be hung"

    tip: int
    minutes: float


_NO_SPARE = ", so it could not take over from another node"


class SpareNodeFails(Problem, frozen=True):
    """A node that could not take over from another. `fault` is the reason's stable name, for a metric's label."""

    code = "spare-node"
    fault: ClassVar[str]

    address: str


class SpareNodeDown(SpareNodeFails, frozen=True):
    fault = "unreachable"
    message = "no replica can reach the node at {address}" + _NO_SPARE


class SpareNodeIdle(SpareNodeFails, frozen=True):
    fault = "not-voting"
    message = "the node at {address} is not requesting current votes" + _NO_SPARE


class SpareNodeSilent(SpareNodeFails, frozen=True):
    fault = "hung"
    message = (
        "the node at {address} is hung or is using another signer" + _NO_SPARE + "; so far, the chain shows no vote "
        "that cmkms did not sign"
    )


class SpareNodeUnsteady(SpareNodeFails, frozen=True):
    fault = "unsteady"
    message = "the node at {address} keeps dropping out, so it may be unable to take over from another node"


class SpareNodeRestarts(SpareNodeFails, frozen=True):
    fault = "restarting"
    message = (
        "the node at {address} has restarted or reconnected {count} times in {minutes:.0f} minutes, so it may be "
        "unable to take over from another node"
    )

    count: int
    minutes: float


class SpareNodeVotesNil(SpareNodeFails, frozen=True):
    fault = "votes-nil"
    message = (
        "the node at {address} rejects blocks or times out early: it votes nil where the others do not" + _NO_SPARE
    )


class SpareNodeLacksExtensions(SpareNodeFails, frozen=True):
    fault = "empty-extensions"
    message = "the node at {address} sends empty vote extensions where the others do not" + _NO_SPARE


class SpareNodeFarAhead(SpareNodeFails, frozen=True):
    fault = "far-ahead"
    message = "the node at {address} has asked for height {height}, and may be on an earlier chain" + _NO_SPARE

    height: int


class NodeUnreached(Problem, frozen=True):
    code = "node-unreached"
    message = "{replicas:are} not connected to the relay at {address}, although another replica is"

    address: str
    replicas: tuple[str, ...]


class SameRelayId(Problem, frozen=True):
    code = "same-relay-id"
    message = (
        "{addresses:and} respond with the same ID, so either one relay is listed twice, or a relay was cloned and the "
        "nodes do not share Tendermint's lock"
    )

    addresses: tuple[str, ...]


class SeveralRelays(Problem, frozen=True):
    code = "several-relays"
    message = (
        "{address} leads to more than one relay ({ids:and}), so cmkms takes their nodes for one, and they do not share "
        "Tendermint's lock"
    )
    advice = "Give each relay its own address, and list each one with its ID in `validator_addr`"

    address: str
    ids: tuple[str, ...]


class LockNotKept(Problem, frozen=True):
    code = "lock-not-kept"
    advice = "Run only one node"


class PowerTooHigh(LockNotKept, frozen=True):
    message = "the nodes do not share Tendermint's lock, because the key has a third of the voting power or more"


class PowerUnknown(LockNotKept, frozen=True):
    message = "the nodes do not share Tendermint's lock, because no endpoint in `rpc` shows the key's voting power"
    advice = "List a working sentry there, or run only one node"


class NodeUnidentified(LockNotKept, frozen=True):
    message = "the nodes do not share Tendermint's lock, because the one at {address} has no relay to identify it"
    advice = "Give each node its own relay, or run only one node"

    address: str


class ProposalsLost(Problem, frozen=True):
    code = "proposals-lost"
    message = "this validator's last {count} turns to propose produced no block, most recently at height {height}"

    count: int
    height: int


class VotesSlow(Problem, frozen=True):
    code = "votes-slow"
    message = "a typical recent vote took {total}: {stages}"

    total: str
    stages: str


class MissesShared(Problem, frozen=True):
    code = "misses-shared"
    message = "this validator missed blocks ({extent}), but the other validators miss about as many"

    extent: str


class ForkHasOtherKey(Problem, frozen=True):
    code = "fork-key"
    message = "it shares its node with chain {other}, but has a different key"

    other: str
