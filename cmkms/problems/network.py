"""Problems with this host's listening sockets and DNS, with reaching other guards, and with RPC endpoints."""

from cmkms.problems.problem import EVERY_REPLICA, Hinted, Problem


class ListensOnLoopback(Problem, frozen=True):
    code = "this-machine"
    message = "{address} is reachable only from this host, because {host} resolves to {ip} here"
    advice = "Use `:{port}` to listen on all interfaces, and restart"

    address: str
    host: str
    port: int
    ip: str


class PeerPortUnusable(Problem, frozen=True):
    code = "this-machine"
    message = "raft_addr: {cause}"

    cause: Problem


class _RpcFails(Problem, frozen=True):
    code = "rpc-fails"


class EndpointFails(_RpcFails, frozen=True):
    message = "{endpoint}: {cause}"

    endpoint: str
    cause: Problem

    @classmethod
    def of(cls, endpoint: str, text: str, hint: str) -> EndpointFails:
        return cls(endpoint, Hinted(text, hint))


class RpcRateLimited(_RpcFails, frozen=True):
    message = "{call} was rate-limited (HTTP {status})"
    advice = "exempt the replicas from the limit, or use your own sentry"

    call: str
    status: int


class NodeCatchingUp(_RpcFails, frozen=True):
    message = "the node is still catching up"


class NodeHasNoRecentBlock(_RpcFails, frozen=True):
    message = (
        "its latest block is {age} old, so the chain is halted, the node has no peers, or this host's clock is ahead"
    )

    age: str


class NodeStuck(_RpcFails, frozen=True):
    message = "{endpoint} is stuck at height {height} while this validator keeps voting"
    advice = "check that node's log and peers"

    endpoint: str
    height: int


class NodeContradicted(_RpcFails, frozen=True):
    message = "{endpoint} shows blocks that {other} contradicts"
    advice = "check which chain each of them is following"

    endpoint: str
    other: str


class ClockAheadOfChain(Problem, frozen=True):
    code = "clock-ahead"
    message = "{endpoint} keeps receiving blocks, but they are at least {age} old by this host's clock"
    advice = "Synchronize the clock; if it is correct, the node is lagging"

    endpoint: str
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


class LinkDown(Problem, frozen=True):
    code = "link-down"
    message = "{replica} is not connected to {peer}, although {witness} is: {detail}"

    replica: str
    peer: str
    witness: str
    detail: str


class ReplicasTooFar(Problem, frozen=True):
    code = "replicas-too-far"
    message = "a round trip to the other replicas takes {seconds:.2g} s, but at most {limit:g} s is supported"

    seconds: float
    limit: float


class RelayRejects(Problem, frozen=True):
    code = "relay-unknown-replica"
    message = 'the relay rejects this replica, because it does not list "{entry}"'
    advice = "If this replica is a member, set the relay's `replica` setting to the entries of all members"

    entry: str


class RejectedAt(Problem, frozen=True):
    code = RelayRejects.code
    message = "{address}: {cause}"

    address: str
    cause: Problem


class RelayChanged(Problem, frozen=True):
    code = "relay-changed"
    message = "{address} is not served, because it responds with the ID {found}, not with the relay's ID in {file}"
    advice = "If you have replaced or removed that relay, run {run} on every replica"
    command = "cmkms identity forget {address}"
    run_on = EVERY_REPLICA

    address: str
    found: str
    file: str


class OldMembership(Problem, frozen=True):
    code = "relay-old-membership"
    message = (
        "the relay does not let this replica sign, because its membership is out of date: it has version {number}, but "
        "most of the relay's replicas have version {newer}"
    )
    advice = "If it does not catch up by itself, follow docs/INCIDENTS.md#old-membership"

    number: int
    newer: int
