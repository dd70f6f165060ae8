"""The status of one chain, which is part of the snapshot in `status.py`.

Values are already in their JSON form, with times in RFC 3339 UTC and signatures in base64.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final, Literal

from msgspec import Struct, field

from cmkms.common.reports import KeyState, ProofReason, Stage
from cmkms.core.guard.roster_id import majority
from cmkms.core.votes.hrs import HRS, NEVER, Step
from cmkms.core.votes.names import ChainId
from cmkms.monitoring.events import ConnectionPhase
from cmkms.monitoring.health import Participant
from cmkms.monitoring.miss_causes import MissCause
from cmkms.monitoring.missed_blocks import Missing, MissRun
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.times import short_duration
from cmkms.monitoring.verdict import Verdict
from cmkms.problems import Problem, Remedy, text_of
from cmkms.problems.inclusion import AwaitsRefusedVote, AwaitsVote, VoteUndelivered
from cmkms.problems.keys import RelayListsFormerMembers
from cmkms.problems.network import EndpointFails

AWAITED_VOTES: Final = frozenset({AwaitsVote.code, AwaitsRefusedVote.code, VoteUndelivered.code})
"""The codes which say that the chain is waiting for a vote that the nodes have failed to deliver."""


class LastSigned(Struct, frozen=True):
    """The last signature, in the format of CometBFT's state file. `signbytes` includes the length prefix."""

    height: int
    round: int
    step: int
    signature: str
    signbytes: str

    @property
    def kind(self) -> str:
        return {1: "proposal", 2: "prevote", 3: "precommit"}.get(self.step, "")


class DisabledStatus(Struct, frozen=True):
    """Why and when a guard was disabled."""

    reason: str
    since: str


class VerificationStatus(Struct, frozen=True):
    """How far a guard trusts its watermark, and how it decided the last vote that needed evidence."""

    trust: str
    """A `TrustState`."""
    height: int | None = None
    outcome: str | None = None
    """The filters' `Action`. It is None if there was no such vote, as are the rest."""
    rule: str | None = None
    """The name of the row of the decision table that applied."""
    reason: str | None = None


class GuardState(StrEnum):
    """A guard's state in the status. `describe_guard` names it for an operator."""

    UNUSABLE = "refused"
    NOT_ACTIVATED = "unborn"
    ACTIVATING = "bound"
    ACTIVE = "armed"
    CHANGING_MEMBERSHIP = "moved"
    """It has left its roster, and not yet joined another."""
    DISABLED = "fused"


class OwnGuardStatus(Struct, frozen=True):
    """A local guard and its watermark."""

    state: GuardState
    path: str
    generation: int = 0
    file_id: str = field(name="nonce", default="")
    sequence: int = 0
    height: int = 0
    round: int = 0
    step: int = 0
    sealed: bool = False
    fuse: DisabledStatus | None = None
    members: tuple[str, ...] = ()
    """The IDs of its roster's members, in order. Empty before activation."""
    reason: str = ""
    """The operator action required for the guard to follow a membership change or accept a state file."""
    verification: VerificationStatus | None = None


class ConnectionStatus(Struct, frozen=True):
    """The connection to one node."""

    address: str
    state: ConnectionPhase
    since: str
    detail: str = ""
    remote_id: str = ""
    requests: int = 0
    relay: str = ""
    """The replica that the node's relay prefers. Empty if there is no relay."""
    relay_quorum: int = 0
    """The number of replicas that must agree before the relay accepts a new key, or 0 if unknown."""
    reason: str = ""
    """While dialing, why the last attempt ended, as in `cmkms_privval_reconnects_total`."""
    diagnosis: str = ""
    """While dialing, `detail` without the hints on what to check."""


class ReplicaHealth(Struct, frozen=True):
    """A `Participant` rendered for the status, with the command that fixes it. Empty text means no problem."""

    replica: str
    guard: str = ""
    key: str = ""
    node: str = ""
    just_disconnected: bool = field(name="left", default=False)
    is_offline: bool = field(name="away", default=False)
    remedy: Remedy | None = None
    diagnosis: str = ""

    @classmethod
    def of(cls, member: Participant) -> ReplicaHealth:
        guard, key, node = map(text_of, (member.guard, member.key, member.node))
        problem = member.problem
        remedy, diagnosis = (problem.remedy, problem.diagnosis) if problem else (None, "")
        return cls(member.replica, guard, key, node, member.just_disconnected, member.is_offline, remedy, diagnosis)

    @property
    def trouble(self) -> str:
        return self.guard or self.key


class PubKey(Struct, frozen=True):
    """A consensus public key, in base64."""

    type: str
    value: str


class RosterStatus(Struct, frozen=True):
    """The current membership."""

    number: int
    members: tuple[str, ...]
    together: int
    """The quorum size."""
    since: str = ""
    """When the last operator approved this membership. Empty for the initial membership."""
    approved_by: tuple[str, ...] = ()
    """The replicas on which it was approved."""


class KeyStatus(Struct, frozen=True):
    """One of the validator's keys. `address` is empty while the key is being generated or cannot be loaded."""

    address: str
    state: KeyState


class RpcStatus(Struct, frozen=True):
    """One endpoint in `rpc`. It is up if it responds and keeps up with the chain."""

    name: str
    is_up: bool


class RpcFailure(Struct, frozen=True):
    """A problem with an endpoint in `rpc`."""

    endpoint: str
    """Its name, or empty if that is part of the text."""
    diagnosis: str
    """What is wrong."""
    text: str
    """The same, followed by what to check."""

    @classmethod
    def of(cls, problem: Problem) -> RpcFailure:
        if isinstance(problem, EndpointFails):
            return cls(problem.endpoint, problem.cause.diagnosis, str(problem.cause))
        return cls("", problem.diagnosis, str(problem))

    @property
    def subject(self) -> str:
        return f"rpc {self.endpoint}".rstrip()


class InclusionState(StrEnum):
    """Whether the validator's votes are known to reach the chain."""

    INCLUDED = "included"
    NOT_DUE = "not-due"
    STANDBY = "standby"
    UNCONFIRMED = "unconfirmed"
    UNCHECKED = "unchecked"


class Inclusion(Struct, frozen=True):
    """What is known about the votes reaching the chain."""

    state: InclusionState
    text: str
    height: int = 0
    """The latest final commit in which this replica has found the validator's precommit, or 0."""
    code: str = ""
    """The problem code, if `text` describes a problem."""
    is_overdue: bool = False
    """Whether no new height has been signed for several blocks, although a vote may be due."""


_NOT_OPEN: Final = Inclusion(
    InclusionState.UNCHECKED, "inclusion is not checked, because the chain could not be opened"
)


class ValidatorNode(Struct, frozen=True):
    """One node, as seen by all replicas."""

    address: str
    served_by: tuple[str, ...] = ()
    round_trip_seconds: float | None = None
    last_height: int | None = None
    is_relay: bool = False
    complaint: str = ""
    """Set if it last asked for another chain."""
    is_voting: bool = False
    """Whether it is connected, has obtained a signature at the chain's latest height, and does not keep asking for
    weaker votes than another node."""
    id: str = ""
    """Its relay's ID or its own pinned ID, or empty if no replica has found one."""
    fault: str = ""
    """If it could not take over from another node, the stable name of the reason, such as `unsteady`."""
    fault_text: str = ""
    """That reason in words."""

    @property
    def activity(self) -> str:
        last = "no vote requested yet" if self.last_height is None else f"last requested height {self.last_height}"
        seconds = self.round_trip_seconds
        return last if seconds is None else f"{last}, round trip {short_duration(seconds)}"


class GuardEvidence(Struct, frozen=True):
    """What is known about one member's guard. A time is empty if it is unknown."""

    replica: str
    booted_at: str
    last_vote: str
    """Its watermark, in words."""
    voted_at: str = ""
    reason: ProofReason | None = None
    """Why it may have lost votes, or None if it has lost none or its release does not tell."""
    needs_proof: bool = False
    """Whether it would hold or refuse the next vote."""


class ProofEvidence(Struct, frozen=True):
    """What an operator should know before confirming that a height is unsigned."""

    guards: tuple[GuardEvidence, ...]
    endpoints: Mapping[str, str]
    """What each endpoint in `rpc` shows, by name."""
    unknown_vote: str = ""
    """A vote by this key that an endpoint shows and no guard has recorded, in words, or empty."""


class ChainStatus(Struct, frozen=True):
    """One chain's status: its verdict, key, guard, connections, last signature and refused requests."""

    chain_id: ChainId
    address: str
    pub_key: PubKey
    guard: OwnGuardStatus
    verdict: Verdict
    can_sign: bool = False
    """False if the key is in danger, or something is known to keep the votes from being signed."""
    since: str = ""
    """When `can_sign` last changed."""
    steady_since: str = ""
    """Since when the headline has been "can sign". Empty if it is not."""
    spare: int = 0
    """The fault tolerance, or how many more replicas can fail in any combination before signing stops."""
    needed: int = 0
    """The number of `participants` that must take part in a signature."""
    participants: tuple[ReplicaHealth, ...] = field(name="parts", default=())
    in_shares: bool = False
    elsewhere: str = ""
    """The address of a node that appears to be using another signer, or empty."""
    notice: str = ""
    """A problem outside cmkms, such as jail or nil votes."""
    next: HRS = NEVER
    """The lowest height, round and step that can still be signed."""
    served: int = 0
    """The number of node connections in use across all replicas."""
    missing: Missing | None = None
    """The blocks that the chain is committing without this validator, even if the cluster can sign."""
    held: MissCause | None = None
    """Why a vote is on hold while the cluster cannot sign. Unlike `missing`, this needs no view of the chain."""
    connections: tuple[ConnectionStatus, ...] = ()
    last_signed: LastSigned | None = None
    signed_at: str = ""
    """The time of the last signature. Empty if there has been none since startup."""
    refusals: Mapping[str, int] = field(default_factory=dict)
    """The number of refused requests, by reason."""
    heights_missed: int = 0
    """How many of the last `heights_counted` heights have no precommit from this validator."""
    heights_counted: int = 0
    nil_heights: int = 0
    """The number of consecutive recent heights at which the node voted nil."""
    on_chain: OnChain | None = None
    key_notice: str = ""
    """Any problem with this replica's copy of the key."""
    roster: RosterStatus | None = None
    rotation: str = ""
    """A description of the key rotation that is in progress or just completed, if any."""
    keys: tuple[KeyStatus, ...] = ()
    """Every key that the validator has had on this chain, oldest first."""
    awaits_block: bool = False
    """Whether the guard has just started, so that a vote that needs it waits for a sentry until the next block."""
    rpc: tuple[RpcStatus, ...] = ()
    misses: tuple[MissRun, ...] = ()
    """The most recent runs of missed blocks, oldest first."""
    inclusion: Inclusion = _NOT_OPEN
    nodes: tuple[ValidatorNode, ...] = ()
    timeline: Mapping[Stage, float] = {}
    """The seconds that a typical recent vote spent in each stage, longest first."""
    warnings: Mapping[str, str] = {}
    """The problems that need attention although the replicas are healthy, by code."""
    proof: ProofEvidence | None = None
    """None unless a guard may have lost votes or is skipping a height."""
    lock_notice: str = ""
    """Why the validator should not keep running several nodes. Empty if it may, or has only one."""
    restart_risks: tuple[str, ...] = ()
    """Why restarting a replica could stop or delay signing."""
    rpc_failures: tuple[RpcFailure, ...] = ()

    @property
    def is_inactive(self) -> bool:
        """Whether this replica's guard has yet to be activated."""
        return self.guard.state == GuardState.NOT_ACTIVATED

    @property
    def is_at_start_of_height(self) -> bool:
        """Whether the next thing that can be signed is the first proposal of a height."""
        return (self.next.round, self.next.step) == (0, Step.PROPOSE)

    @property
    def prospects(self) -> str:
        """A phrase that gives the fault tolerance and, before the first signature, the starting height."""
        shows_start = self.is_at_start_of_height and self.next.height > 0
        starts = f"starting at height {self.next.height}, " if shows_start else ""
        if len(self.participants) == 1:
            return f"{starts}with {self.participants[0].replica} as the only replica"
        if self.spare > 0:
            return f"{starts}and {self.spare} more replica{'s' if self.spare > 1 else ''} can fail"
        return f"{starts}but signing will stop if one more replica fails"

    @property
    def signed_height(self) -> int:
        """The height of the last signature or, if that is unknown, of the last vote that a quorum has recorded."""
        if self.last_signed:
            return self.last_signed.height
        return max(self.next.height - 1, 0) if self.is_at_start_of_height else self.next.height

    def needs_proof(self, replica: str) -> bool:
        guards = self.proof.guards if self.proof is not None else ()
        return any(guard.replica == replica and guard.needs_proof for guard in guards)

    @property
    def is_on_standby(self) -> bool:
        """Whether its nodes are running the other side of a hard fork."""
        return self.inclusion.state == InclusionState.STANDBY

    @property
    def distinct_nodes(self) -> dict[str, str]:
        """An address for each of the validator's nodes, by its ID if it has one."""
        dialed_here = {link.address for link in self.connections}
        # Leave out a node that has no ID and that only a peer dials. It may be one of ours under another address.
        return {node.id or node.address: node.address for node in self.nodes if node.id or node.address in dialed_here}

    @property
    def node_advice(self) -> str | None:
        """How many of several nodes can fail. None if the validator has only one, or none is known to be voting."""
        nodes = self.distinct_nodes
        voting = {node.id or node.address: node.address for node in self.nodes if node.is_voting}
        voting = {name: address for name, address in voting.items() if name in nodes}
        if not voting or len(nodes) == 1 or self.inclusion.code in AWAITED_VOTES:
            return None
        first, *spares = voting.values()
        if not spares:
            return f"only {first} is voting, so keep it running"
        if any(node.is_voting and node.fault for node in self.nodes):
            return f"{len(voting)} nodes are voting, but not all of them reliably"
        if self.lock_notice:
            return f"{len(voting)} nodes are voting, but {self.lock_notice}"
        tolerance = "one node" if len(spares) == 1 else f"{len(spares)} nodes"
        return f"{len(voting)} nodes are voting, so {tolerance} can fail"

    @property
    def foreign_nodes(self) -> tuple[str, ...]:
        """A line for each node that asks for another chain's votes."""
        found = {node.address: node.complaint for node in self.nodes if node.complaint}
        found |= {link.address: link.detail for link in self.connections if link.state == ConnectionPhase.WRONG_CHAIN}
        return tuple(f"{address}: {complaint}" for address, complaint in found.items())

    @property
    def jail(self) -> Literal["", "Jailed", "Tombstoned"]:
        """The penalty, if any, for which the chain has removed this validator from its set."""
        if self.on_chain is None or not self.on_chain.is_jailed:
            return ""
        return "Tombstoned" if self.on_chain.is_tombstoned else "Jailed"

    @property
    def relay_notice(self) -> Problem | None:
        """A warning if a relay still counts former members, and so needs more than a majority to accept a new key."""
        link = max(self.connections, key=lambda link: link.relay_quorum, default=None)
        if link is None or self.roster is None or link.relay_quorum <= majority(len(self.roster.members)):
            return None
        return RelayListsFormerMembers(link.address, link.relay_quorum, self.roster.members)
