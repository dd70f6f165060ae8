"""Problems with this machine's listening sockets, with reaching other guards, and with the RPC endpoints of nodes."""

from __future__ import annotations

from cmkms.problems.problem import Problem


class ListensOnLoopback(Problem, frozen=True):
    code = "this-machine"
    message = (
        "{address}: only this machine can connect, because {host} is {ip} here. Write `:{port}` there, which is all "
        "interfaces, and restart"
    )

    address: str
    host: str
    port: int
    ip: str


class PeerPortUnusable(Problem, frozen=True):
    code = "this-machine"
    message = "raft_addr {cause}"

    cause: Problem


class RpcRateLimited(Problem, frozen=True):
    code = "rpc-fails"
    message = (
        "{endpoint}: {call} failed with HTTP {status}: it limits the rate of requests; exempt the replicas, or use a "
        "sentry of your own"
    )

    endpoint: str
    call: str
    status: int


class NodeCatchingUp(Problem, frozen=True):
    code = "rpc-fails"
    message = "the node is still catching up"


class NodeHasNoRecentBlock(Problem, frozen=True):
    code = "rpc-fails"
    message = "its newest block is {age} old. The chain is halted, or that node has no peers"

    age: str


class GuardUnavailable(Problem, frozen=True):
    code = "too-few"
    message = "{member} {reason}"

    member: str
    reason: str


class TooFewGuards(Problem, frozen=True):
    code = "too-few"
    message = "{needed} of {members} guards are needed: {unavailable}"

    needed: int
    members: int
    unavailable: tuple[GuardUnavailable, ...]
