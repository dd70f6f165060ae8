"""The status model: one snapshot of a replica that backs `GET /status`, the metrics and the CLI.

Values are already in their JSON form, with times in RFC 3339 UTC and signatures in base64.
"""

from collections.abc import Container
from typing import Any, Final

from msgspec import Raw, Struct, field, json, to_builtins
from msgspec.structs import asdict, replace

from cmkms.common.reports import TrustState
from cmkms.common.steps import Steps, finish
from cmkms.config.ids import chain_named
from cmkms.core.errors import OperatorError
from cmkms.core.votes.names import ChainId
from cmkms.monitoring.chain_status import ChainStatus, ConnectionStatus, GuardState
from cmkms.monitoring.events import ConnectionPhase
from cmkms.monitoring.summaries import group_by_text
from cmkms.monitoring.verdict import Severity
from cmkms.problems import Problem, Remedy


class LeaseStatus(Struct, frozen=True):
    """The leader lease. `epoch` is the leader's term, and `remaining_seconds` is this replica's estimate."""

    leader: str = field(name="holder")
    epoch: int
    remaining_seconds: float


class PeerGuardStatus(Struct, frozen=True):
    """A peer's guard, as the peer reports it. `reason` is why it is not ready."""

    chain_id: str
    """The guard's key ID, which `StatusReporter` replaces with the chain ID."""
    state: GuardState
    generation: int
    sequence: int
    height: int
    round: int
    step: int
    reason: str = ""
    may_have_lost_votes: bool = False
    """Whether it is active but has yet to verify its watermark, as after a reboot."""


class PeerStatus(Struct, frozen=True):
    """The status of a peer."""

    id: str
    address: str
    connected: bool
    since: str
    last_seen_seconds: float | None = None
    """The age of its last message, or None if there has been none."""
    detail: str = ""
    """Why it is not connected, or how its configuration differs from ours."""
    release: str = ""
    guards: tuple[PeerGuardStatus, ...] = ()
    nodes: int = 0
    """The number of nodes that it serves."""
    page: str = ""
    """The URL of its status page, if reachable."""
    reported_by: str = ""
    """A peer that is connected to it, if this replica is not."""
    rejects_us: bool = field(name="turns_away", default=False)
    """Whether it is running but rejects this replica."""
    round_trip_seconds: float | None = None

    @property
    def absence(self) -> str:
        return f"not connected: {self.detail}" if self.detail else "not connected"


_COMPLETE: Final = frozenset({TrustState.VERIFIED, TrustState.INTACT})
"""The states of a guard that has lost no votes."""
_GUARD_STATES: Final[dict[str, str]] = {
    GuardState.ACTIVE: "active",
    GuardState.NOT_ACTIVATED: "not activated",
    GuardState.ACTIVATING: "activating",
    GuardState.CHANGING_MEMBERSHIP: "changing membership",
    GuardState.DISABLED: "disabled",
    GuardState.UNUSABLE: "unusable",
}


def describe_guard(state: str) -> str:
    """Return the human-readable name of a guard state. Only a running replica can tell if an active one is ready."""
    return _GUARD_STATES.get(state, state)


class ProblemStatus(Struct, frozen=True):
    """The machine-readable form of a `Problem`."""

    code: str
    remedy: Remedy | None = None
    diagnosis: str = ""
    instruction: str = ""

    @classmethod
    def of(cls, problem: Problem) -> ProblemStatus:
        return cls(problem.code, problem.remedy, problem.diagnosis, problem.instruction)


class NodeStatus(Struct, frozen=True):
    """The status of a whole replica. `leader_id` and `leader_addr` are empty while no leader is known."""

    id: str
    version: str
    uptime_seconds: float
    is_leader: bool
    leader_id: str = ""
    leader_addr: str = ""
    chains: tuple[ChainStatus, ...] = ()
    maintenance: str = ""
    """The end of the current maintenance window, or empty if there is none."""
    troubles: tuple[str, ...] = ()
    """Problems on this host, which may also make the peers appear to be offline."""
    term: int = 0
    lease: LeaseStatus | None = None
    handover: str = ""
    """Why the leader took over, if it has recently replaced a slow one."""
    peers: tuple[PeerStatus, ...] = ()
    problems: tuple[ProblemStatus, ...] = ()
    """The code and remedy for each entry in `troubles`."""

    @property
    def can_sign(self) -> bool:
        """Whether the cluster can sign for every chain, as far as this replica can tell."""
        return bool(self.chains) and all(chain.can_sign for chain in self.chains)

    def only(self, chain_id: str | None) -> NodeStatus:
        """Return the status of a single chain, or of all if `chain_id` is None.

        Raises:
            OperatorError: If the chain is unknown.
        """
        if chain_id is None:
            return self
        # Also accept the ID of one of the chain's keys, such as `testnet-1#2`.
        if chain_id not in self.chain_ids and chain_named(chain_id) in self.chain_ids:
            chain_id = chain_named(chain_id)
        if chain_id not in self.chain_ids:
            raise OperatorError(f"unknown chain {chain_id!r}; configured chains: {', '.join(self.chain_ids) or 'none'}")
        return self.restricted_to({chain_id})

    def restricted_to(self, chain_ids: Container[str]) -> NodeStatus:
        peers = (
            replace(peer, guards=tuple(guard for guard in peer.guards if guard.chain_id in chain_ids))
            for peer in self.peers
        )
        chains = tuple(chain for chain in self.chains if chain.chain_id in chain_ids)
        return replace(self, chains=chains, peers=tuple(peers))

    @property
    def inactive_chains(self) -> set[str]:
        """The chains that every replica reports as not activated. A disconnected replica might be active."""
        if not all(replica.connected for replica in self.replicas):
            return set()
        inactive_by_replica = [
            {guard.chain_id for guard in replica.guards if guard.state == GuardState.NOT_ACTIVATED}
            for replica in self.replicas
        ]
        return set.intersection(*inactive_by_replica)

    @property
    def chain_ids(self) -> tuple[ChainId, ...]:
        return tuple(chain.chain_id for chain in self.chains)

    @property
    def replicas(self) -> tuple[PeerStatus, ...]:
        """All replicas in the same form, starting with this one."""
        served = {
            link.address
            for chain in self.chains
            for link in chain.connections
            if link.state == ConnectionPhase.CONNECTED
        }
        guards = tuple(map(_as_peer_guard, self.chains))
        own = PeerStatus(
            self.id, address="", connected=True, since="", release=self.version, guards=guards, nodes=len(served)
        )
        return (own, *self.peers)

    @property
    def nodes(self) -> int:
        """The number of node connections in use across all connected replicas."""
        # A chain on standby shares its connections with another one, so they would count twice.
        return sum(chain.served for chain in self.chains if not chain.is_on_standby)

    def describe(self, node: ConnectionStatus, chain: ChainStatus) -> tuple[Severity, str]:
        """Return the severity and a description of this replica's connection to a node."""
        if node.state == ConnectionPhase.CONNECTED:
            relay = f" through a relay that prefers {node.relay}" if node.relay else ""
            return Severity.GOOD, f"served by this replica{relay}, {node.requests} requests"
        if node.state != ConnectionPhase.WAITING:
            return (Severity.ERROR, node.detail) if node.detail else (Severity.WARNING, "no requests yet")
        seems_to_use_other_signer = node.address == chain.elsewhere
        if chain.served and not seems_to_use_other_signer:
            return Severity.GOOD, "served by another replica"
        tone = Severity.ERROR if seems_to_use_other_signer else Severity.WARNING
        return tone, "not served by any replica; it is using another signer or is unresponsive"

    def guard_tasks(self) -> dict[str, list[str]]:
        """Return each chain's tasks for guards that are active, such as dealing with a refused state file."""
        return group_by_text(
            (guard.chain_id, f"{replica.id}: guard for {guard.chain_id} is active, but needs attention: {guard.reason}")
            for replica in self.replicas
            for guard in replica.guards
            if guard.state == GuardState.ACTIVE and guard.reason
        )


def _as_peer_guard(chain: ChainStatus) -> PeerGuardStatus:
    guard = chain.guard
    return PeerGuardStatus(
        chain.chain_id,
        guard.state,
        guard.generation,
        guard.sequence,
        guard.height,
        guard.round,
        guard.step,
        reason=guard.fuse.reason if guard.fuse else guard.reason,
        may_have_lost_votes=guard.verification is not None and guard.verification.trust not in _COMPLETE,
    )


def status_json(status: NodeStatus) -> str:
    return finish(encode_status(status))


def encode_status(status: NodeStatus) -> Steps[str]:
    """Return the JSON status.

    The first four keys match those of the Go CometKMS (`pkg/api/server.go`). The leader keys are omitted while there is
    no leader, and `last_sign_state` is omitted before the first signature. That state belongs to the first chain.
    """
    chains = []
    for chain in status.chains:
        chains.append(Raw(json.encode(to_builtins(chain) | _main_problem(chain))))
        yield
    body = asdict(status) | {"chains": chains}
    go_fields = {
        "is_leader": body.pop("is_leader"),
        "leader_addr": body.pop("leader_addr") or None,
        "leader_id": body.pop("leader_id") or None,
        "last_sign_state": status.chains[0].last_signed if chains else None,
    }
    fuses = [
        to_builtins(chain.guard.fuse) | {"chain_id": chain.chain_id} for chain in status.chains if chain.guard.fuse
    ]
    body |= {"can_sign": status.can_sign, "fuse": fuses[0] if fuses else None}
    leading = {key: value for key, value in go_fields.items() if value is not None}
    return json.encode(leading | body).decode()


def _main_problem(chain: ChainStatus) -> dict[str, Any]:
    """Return the fields that repeat parts of a chain's verdict beside it."""
    verdict = chain.verdict
    return {
        "code": verdict.code,
        "cause": verdict.code,
        "diagnosis": "; ".join(verdict.reasons),
        "instruction": verdict.advice,
        "remedy": verdict.command,
        "waiting_for": "" if chain.can_sign else verdict.explanation,
    }
