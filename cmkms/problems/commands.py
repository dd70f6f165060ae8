"""Conditions that a CLI command waits on while talking to a running replica."""

from cmkms.problems.problem import Problem


class CommandWaits(Problem, frozen=True):
    """A condition that delays a command."""

    code = "command-waits"


class NodeUsesOtherSigner(CommandWaits, frozen=True):
    message = (
        "the node at {address} is not connected to any replica, so it is either using another signer or not "
        "responding. Stop that signer first"
    )

    address: str


class NodesUnreachable(CommandWaits, frozen=True):
    message = "no node is connected: {reasons}"

    reasons: tuple[Problem, ...]


class NodeNotStarted(CommandWaits, frozen=True):
    message = "no node is connected; start the node so that its first request reveals the chain's height"


class NodeRunsOtherChain(CommandWaits, frozen=True):
    message = "the node is still running {chain}, so it has requested no vote for this chain"

    chain: str


class NodeRequestsNothing(CommandWaits, frozen=True):
    message = (
        "the node is connected but is not requesting signatures: it is still catching up, or its validator is jailed "
        "or not in the validator set"
    )


class ChangeNeedsSentry(Problem, frozen=True):
    code = "change-needs-sentry"
    message = (
        "this change would halt {chain}: most of the guards would wait for a new block, but the chain cannot advance "
        "without this key, and only the validator's own node shows its blocks. Nothing was changed"
    )
    advice = "Add a sentry to `rpc` on every replica, including any new one, and run the command again"

    chain: str


class ChangeLacksQuorum(Problem, frozen=True):
    code = "change-stops-signing"
    message = (
        "the new membership could not sign for {chain}: it needs {quorum} replicas, and has too few without {offline}"
    )
    advice = "Start or repair those replicas, or remove them first"

    chain: str
    quorum: int
    offline: tuple[str, ...]


class ChangeLacksAnswer(Problem, frozen=True):
    code = ChangeLacksQuorum.code
    message = "waiting for {replicas} to check the nodes"

    replicas: tuple[str, ...]


class JoinerCannotReachNode(Problem, frozen=True):
    code = ChangeLacksQuorum.code
    message = "{replica} cannot reach a node of {chain}: {reasons}"
    advice = "Check `validator_addr` on {replica}, and the firewall of the node's host"

    replica: str
    chain: str
    reasons: str


class ChangeLosesNode(Problem, frozen=True):
    code = ChangeLacksQuorum.code
    message = "the new membership could not sign for {chain}, because none of its replicas reaches a node: {reasons}"
    advice = "Check their `validator_addr`, the firewall of the node's host, and the relay's list"

    chain: str
    reasons: str


class ChangeLacksBlocks(Problem, frozen=True):
    code = ChangeLacksQuorum.code
    message = (
        "the new membership could not sign for {chain}, because its guards would wait for a block that they cannot "
        "see: {reasons}"
    )
    advice = "Add a sentry to `rpc` on those replicas, or set the relay's `node_rpc` to its node's RPC address"

    chain: str
    reasons: str


class NothingToConfirm(Problem, frozen=True):
    code = "cannot-confirm"
    message = "cannot confirm height {height}: the guards need no proof, and are skipping no height"

    height: int


class HeightImplausible(NothingToConfirm, frozen=True):
    message = "cannot confirm height {height}: the last vote is at height {last_height}"

    last_height: int


class TooFewToConfirm(NothingToConfirm, frozen=True):
    message = (
        "cannot confirm height {height}: {needed} guards must receive the confirmation, and this replica reaches only "
        "{connected}"
    )
    advice = "Start the other replicas, and run this command again"

    connected: int
    needed: int


class UnrecordedVoteShown(NothingToConfirm, frozen=True):
    message = (
        "cannot confirm height {height}: an endpoint shows a vote by this key at height {vote_height} that no guard "
        "has recorded, so the key may have signed more in that round"
    )
    advice = (
        "Wait for a later round or a new block. If the chain cannot get there without this validator, follow "
        "docs/INCIDENTS.md#a-vote-that-the-guards-lack"
    )

    vote_height: int
