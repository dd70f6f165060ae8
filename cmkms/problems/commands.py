"""Conditions that a CLI command waits on while talking to a running replica."""

from __future__ import annotations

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
        "or not in the validator set. Wait for a request, or run this again with --above HEIGHT, where HEIGHT is "
        "{margin} above the chain's latest block"
    )

    margin: int
