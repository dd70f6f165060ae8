"""What a command waits for while it talks to a running replica."""

from __future__ import annotations

from cmkms.problems.problem import Problem


class CommandWaits(Problem, frozen=True):
    """A condition that delays a command."""

    code = "command-waits"


class NodeUsesOtherSigner(CommandWaits, frozen=True):
    message = (
        "the node at {address} uses none of the replicas: it uses another signer, or does not respond. Stop that "
        "signer first"
    )

    address: str


class NodesUnreachable(CommandWaits, frozen=True):
    message = "no node is connected: {reasons}"

    reasons: tuple[Problem, ...]


class NodeNotStarted(CommandWaits, frozen=True):
    message = "no node is connected: start the node. Its first request shows how far the chain is"


class NodeRequestsNothing(CommandWaits, frozen=True):
    message = (
        "the node is connected, and asks for no signature: it is still catching up, or its validator is jailed or not "
        "in the validator set. Wait until it asks. Or look up the newest block of the chain, and run this again with "
        "--above HEIGHT, where HEIGHT is {margin} higher"
    )

    margin: int
