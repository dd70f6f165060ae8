"""Reasons not to restart a replica yet, although the cluster can sign."""

from cmkms.problems.problem import Problem


class NoReplicaToSpare(Problem, frozen=True):
    code = "restart-unsafe"
    message = "restarting a replica could stop signing: {lacking}"

    lacking: tuple[Problem, ...]


class NeedsProof(Problem, frozen=True):
    code = "restart-unsafe"
    message = "its guard needs a new block or a confirmation before its next vote"


class PeersNotConnected(Problem, frozen=True):
    code = "restart-unsafe"
    message = "{replica} and {peer} are not connected to each other"

    replica: str
    peer: str


class AwaitsFirstBlock(Problem, frozen=True):
    code = "replica-starting"
    message = "the guard on {replica} is waiting for the first block since it started"

    replica: str


class JustConnected(Problem, frozen=True):
    code = "replica-starting"
    message = "{replica} has just connected, and has yet to report its state"

    replica: str
