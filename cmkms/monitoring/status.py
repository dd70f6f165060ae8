"""The status model: one snapshot of a replica that backs `GET /status`, the metrics and the CLI.

Values are already in their JSON form, with times in RFC 3339 UTC and signatures in base64.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import Final, Literal

from msgspec import Struct, field, json, to_builtins
from msgspec.structs import replace

from cmkms.common.reports import KeyState, ProofReason, Stage
from cmkms.config.ids import chain_named
from cmkms.core.errors import OperatorError
from cmkms.core.guard.roster_id import majority
from cmkms.core.votes.hrs import Step
from cmkms.core.votes.names import ChainId
from cmkms.monitoring.health import ChainHealth, Code
from cmkms.monitoring.missed_blocks import MissRun
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.times import short_duration
from cmkms.problems import Problem, Remedy
from cmkms.problems.keys import RelayListsFormerMembers

_MAX_NAMED: Final = 4

_ENDPOINT: Final = re.compile(r"(\w+://\S+): (.*)")
_VARIABLE_PARTS: Final = re.compile(r"\w+://\S+|\S+:\d+|\b[0-9A-F]{40}\b|(?<![\w-])\d[\d.]*")


def group_by_text(pairs: Iterable[tuple[str, str]]) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for text, name in pairs:
        found.setdefault(text, []).append(name)
    return found


def merge_subjects(problems: Iterable[tuple[str, str]]) -> tuple[str, ...]:
    """Return a line for each text in the `(text, subject)` pairs, which starts with all of its subjects."""
    return tuple(f"{', '.join(names)}: {text}" for text, names in group_by_text(problems).items())


def name_some(names: Sequence[str]) -> str:
    """List the first few names and count the rest, as in "a, b, c and 5 more"."""
    few = names if len(names) <= _MAX_NAMED else names[: _MAX_NAMED - 1]
    more = len(names) - len(few)
    return ", ".join(few) + (f" and {more} more" if more else "")


def group_by_message(problems: Iterable[tuple[str, str]]) -> dict[str, list[str]]:
    """Group chains by problem message. The chain ID in each message is replaced with "CHAIN"."""
    return group_by_text((mask_chain_id(chain, why), chain) for chain, why in problems)


def mask_chain_id(chain: str, text: str) -> str:
    return re.sub(rf"(?<![\w.-]){re.escape(chain)}(?![\w-])", "CHAIN", text) if chain in text else text


def mask_variable_parts(text: str) -> str:
    """Mask addresses, heights and times, so that the same problem on different chains compares equal."""
    return _VARIABLE_PARTS.sub("\u2026", text)


def summarize_problems(problems: Iterable[tuple[str, str]], total: int = 0) -> Iterator[str]:
    """Yield each problem once, prefixed with its chains. The prefix is omitted if all `total` chains have it."""
    kinds: dict[str, list[tuple[str, list[str]]]] = {}
    for text, chains in group_by_message(problems).items():
        kinds.setdefault(mask_variable_parts(text), []).append((text, chains))
    for similar in kinds.values():
        if len(similar) < _MAX_NAMED:
            for text, chains in similar:
                about = "" if len(chains) == total else f"{name_some(chains)}: "
                yield about + (text if len(chains) > 1 else text.replace("CHAIN", chains[0]))
        else:
            first, *others = (chain for _, chains in similar for chain in chains)
            yield f"{first}: {similar[0][0].replace('CHAIN', first)}. Similar problems on {name_some(others)}"


Tone = Literal["good", "doubt", "bad"]
"""A severity. "doubt" warns of lost redundancy or a suspicious setting, and "bad" means something is broken."""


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
    """How far a guard trusts its watermark, and how it decided the last vote that needed evidence.

    Attributes:
        trust: One of "verified", "intact", "inherited", "maybe-restored" or "unproven".
        outcome: One of "verify", "accept", "wait" or "skip". It is None if there was no such vote, as are the rest.
        rule: The name of the row of the decision table that applied.
    """

    trust: str
    height: int | None = None
    outcome: str | None = None
    rule: str | None = None
    reason: str | None = None


class OwnGuardStatus(Struct, frozen=True):
    """A local guard and its watermark.

    Attributes:
        state: One of "armed", "bound", "moved", "unborn", "fused" or "refused". See `describe_guard`.
        members: The IDs of its roster's members, in order. Empty before activation.
        reason: The operator action required for the guard to follow a membership change or accept a state file.
    """

    state: str
    path: str
    generation: int = 0
    nonce: str = ""
    sequence: int = 0
    height: int = 0
    round: int = 0
    step: int = 0
    sealed: bool = False
    max_height: int | None = None
    fuse: DisabledStatus | None = None
    members: tuple[str, ...] = ()
    reason: str = ""
    verification: VerificationStatus | None = None


class ConnectionStatus(Struct, frozen=True):
    """The connection to one node.

    Attributes:
        state: One of "dialling", "waiting" (in the node's backlog), "handshaking", "connected" or "refused" (the node
            is on another chain).
        relay: The replica that the node's relay prefers. Empty if there is no relay.
        relay_quorum: The number of replicas that must agree before the relay accepts a new key, or 0 if unknown.
    """

    address: str
    state: str
    since: str
    detail: str = ""
    remote_id: str = ""
    requests: int = 0
    relay: str = ""
    relay_quorum: int = 0


class PubKey(Struct, frozen=True):
    """A consensus public key, in base64."""

    type: str
    value: str


class RosterStatus(Struct, frozen=True):
    """The current membership.

    Attributes:
        together: The quorum size.
        since: When the last operator approved this membership. Empty for the initial membership.
        approved_by: The replicas on which it was approved.
    """

    number: int
    members: tuple[str, ...]
    together: int
    since: str = ""
    approved_by: tuple[str, ...] = ()


class KeyStatus(Struct, frozen=True):
    """One of the validator's keys. `address` is empty while the key is being generated or cannot be loaded."""

    address: str
    state: KeyState


class RpcStatus(Struct, frozen=True):
    """One endpoint in `rpc`. It is up if it responds and keeps up with the chain."""

    name: str
    is_up: bool


class Inclusion(Struct, frozen=True):
    """What is known about the votes reaching the chain.

    Attributes:
        height: The latest final commit in which this replica has found the validator's precommit, or 0.
        code: The problem code, if `text` describes a problem.
        is_overdue: Whether no new height has been signed for several blocks, although a vote may be due.
    """

    state: Literal["included", "not-due", "standby", "unconfirmed", "unchecked"]
    text: str
    height: int = 0
    code: str = ""
    is_overdue: bool = False


class ValidatorNode(Struct, frozen=True):
    """One node, as seen by all replicas.

    Attributes:
        complaint: Set if it last asked for another chain.
        is_voting: Whether it is connected, and has obtained a signature at the chain's latest height.
    """

    address: str
    served_by: tuple[str, ...] = ()
    round_trip_seconds: float | None = None
    last_height: int | None = None
    is_relay: bool = False
    complaint: str = ""
    is_voting: bool = False

    @property
    def activity(self) -> str:
        last = "no vote requested yet" if self.last_height is None else f"last requested height {self.last_height}"
        seconds = self.round_trip_seconds
        return last if seconds is None else f"{last}, round trip {short_duration(seconds)}"


class GuardEvidence(Struct, frozen=True):
    """What is known about one member's guard. A time is empty if it is unknown.

    Attributes:
        last_vote: Its watermark, in words.
        reason: Why it may have lost votes, or None if it has lost none or its release does not tell.
        needs_proof: Whether it would hold or refuse the next vote.
    """

    replica: str
    booted_at: str
    last_vote: str
    voted_at: str = ""
    reason: ProofReason | None = None
    needs_proof: bool = False


class ProofEvidence(Struct, frozen=True):
    """What an operator should know before confirming that a height is unsigned.

    Attributes:
        endpoints: What each endpoint in `rpc` shows, by name.
        unknown_vote: A vote by this key that an endpoint shows and no guard has recorded, in words, or empty.
    """

    guards: tuple[GuardEvidence, ...]
    endpoints: Mapping[str, str]
    unknown_vote: str = ""


class ChainStatus(ChainHealth, frozen=True):
    """One chain's status: its health, key, guard, connections, last signature and refused requests.

    Attributes:
        refusals: The number of refused requests, by reason.
        heights_missed: How many of the last `heights_counted` heights have no precommit from this validator.
        nil_heights: The number of consecutive recent heights at which the node voted nil.
        key_notice: Any problem with this replica's copy of the key.
        key_silent_since: When the key stopped working on this replica. Empty if it works.
    """

    chain_id: ChainId
    address: str
    pub_key: PubKey
    guard: OwnGuardStatus
    connections: tuple[ConnectionStatus, ...] = ()
    last_signed: LastSigned | None = None
    signed_at: str = ""
    """The time of the last signature. Empty if there has been none since startup."""
    refusals: Mapping[str, int] = field(default_factory=dict)
    heights_missed: int = 0
    heights_counted: int = 0
    nil_heights: int = 0
    on_chain: OnChain | None = None
    key_notice: str = ""
    key_silent_since: str = ""
    roster: RosterStatus | None = None
    rotation: str = ""
    """A description of the key rotation that is in progress or just completed, if any."""
    keys: tuple[KeyStatus, ...] = ()
    """Every key that the validator has had on this chain, oldest first."""
    awaits_block: bool = False
    """Whether the guard has just started, so that a vote that needs it waits for a sentry until the next block."""
    rpc_problems: tuple[str, ...] = ()
    """The cause and remedy for each failing `rpc` endpoint."""
    rpc: tuple[RpcStatus, ...] = ()
    misses: tuple[MissRun, ...] = ()
    """The most recent runs of missed blocks, oldest first."""
    inclusion: Inclusion | None = None
    """None if the chain could not be opened, or if an earlier release reports it."""
    nodes: tuple[ValidatorNode, ...] = ()
    timeline: Mapping[Stage, float] = {}
    """The seconds that a typical recent vote spent in each stage, longest first."""
    warnings: Mapping[str, str] = {}
    """The problems that do not keep the cluster from signing, by code."""
    proof: ProofEvidence | None = None
    """None unless a guard may have lost votes or is skipping a height."""

    @property
    def operator_task(self) -> str:
        """What an operator must do before the next vote is signed, although the replicas are up. Empty if nothing."""
        return self.warnings.get(Code.CONFIRMATION_NEEDED) or self.warnings.get(Code.NODE_GAVE_UP, "")

    @property
    def signed_height(self) -> int:
        """The height of the last signature or, if that is unknown, of the last vote that a quorum has recorded."""
        is_unused = (self.next.round, self.next.step) == (0, Step.PROPOSE)
        return self.last_signed.height if self.last_signed else max(self.next.height - is_unused, 0)

    def needs_proof(self, replica: str) -> bool:
        return self.proof is not None and any(one.replica == replica and one.needs_proof for one in self.proof.guards)

    @property
    def is_on_standby(self) -> bool:
        """Whether its nodes are running the other side of a hard fork."""
        return self.inclusion is not None and self.inclusion.state == "standby"

    @property
    def is_unconfirmed(self) -> bool:
        return self.inclusion is not None and self.inclusion.state == "unconfirmed"

    @property
    def has_stalled(self) -> bool:
        """Whether votes are overdue. Without `rpc`, that is known only once there has been one."""
        if self.inclusion is None or not self.inclusion.is_overdue:
            return False
        return self.is_unconfirmed or (self.inclusion.state == "unchecked" and bool(self.signed_at))

    @property
    def node_advice(self) -> str | None:
        """Which of several nodes the validator can do without. None if it has only one, or none is voting."""
        listed = {link.address for link in self.connections}  # A peer may have another address for the same node.
        voting = [node.address for node in self.nodes if node.is_voting and node.address in listed]
        if len(voting) > 1:
            return f"{len(voting)} nodes are voting, so you can remove one"
        return f"only {voting[0]} is voting, so keep it running" if voting and len(listed) > 1 else None

    @property
    def foreign_nodes(self) -> tuple[str, ...]:
        found = {node.address: node.complaint for node in self.nodes if node.complaint}
        found |= {link.address: link.detail for link in self.connections if link.state == "refused"}
        return tuple(f"{address}: {complaint}" for address, complaint in found.items())

    @property
    def rpc_lines(self) -> tuple[str, ...]:
        """The problems with the `rpc` endpoints. Earlier releases report a problem only if all endpoints fail."""
        problems = self.rpc_problems or (self.on_chain.trouble if self.on_chain else "",)
        found = ((_ENDPOINT.match(problem), problem) for problem in problems if problem)
        return merge_subjects((named[2], f"rpc {named[1]}") if named else (text, "rpc") for named, text in found)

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


class LeaseStatus(Struct, frozen=True):
    """The leader lease. `epoch` is the leader's term, and `remaining_seconds` is this replica's estimate."""

    holder: str
    epoch: int
    remaining_seconds: float


class PeerGuardStatus(Struct, frozen=True):
    """A peer's guard, as the peer reports it. `state` is as in `OwnGuardStatus`; `reason` is why it is not ready."""

    chain_id: str
    """The guard's key ID, which `StatusReporter` replaces with the chain ID."""
    state: str
    generation: int
    sequence: int
    height: int
    round: int
    step: int
    reason: str = ""
    may_have_lost_votes: bool = False
    """Whether it is active but has yet to verify its watermark, as after a reboot."""


class PeerStatus(Struct, frozen=True):
    """The status of a peer.

    Attributes:
        last_seen_seconds: The age of its last message, or None if there has been none.
        detail: Why it is not connected, or how its configuration differs from ours.
        nodes: The number of nodes that it serves.
        page: The URL of its status page, if reachable.
        reported_by: A peer that is connected to it, if this replica is not.
        turns_away: Whether it is running but rejects this replica.
    """

    id: str
    address: str
    connected: bool
    since: str
    last_seen_seconds: float | None = None
    detail: str = ""
    release: str = ""
    guards: tuple[PeerGuardStatus, ...] = ()
    nodes: int = 0
    page: str = ""
    reported_by: str = ""
    turns_away: bool = False
    round_trip_seconds: float | None = None

    @property
    def absence(self) -> str:
        return f"not connected: {self.detail}" if self.detail else "not connected"


_GUARD_STATES: Final = {
    "armed": "active",
    "unborn": "not activated",
    "bound": "activating",
    "moved": "changing membership",
    "fused": "disabled",
    "refused": "unusable",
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
    advice: str = ""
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
        return set.intersection(
            *(
                {guard.chain_id for guard in replica.guards if replica.connected and guard.state == "unborn"}
                for replica in self.replicas
            )
        )

    @property
    def chain_ids(self) -> tuple[ChainId, ...]:
        return tuple(chain.chain_id for chain in self.chains)

    @property
    def replicas(self) -> tuple[PeerStatus, ...]:
        guards = [(chain.chain_id, chain.guard) for chain in self.chains]
        own = PeerStatus(
            self.id,
            address="",
            connected=True,
            since="",
            release=self.version,
            guards=tuple(
                PeerGuardStatus(
                    *(chain_id, guard.state, guard.generation, guard.sequence, guard.height, guard.round, guard.step),
                    reason=guard.fuse.reason if guard.fuse else guard.reason,
                    may_have_lost_votes=guard.verification is not None
                    and guard.verification.trust not in {"verified", "intact"},
                )
                for chain_id, guard in guards
            ),
            nodes=len({link.address for one in self.chains for link in one.connections if link.state == "connected"}),
        )
        return (own, *self.peers)

    @property
    def nodes(self) -> int:
        """The number of node connections in use across all connected replicas."""
        counts = [0 if chain.is_on_standby else chain.served for chain in self.chains if chain.served is not None]
        if counts and len(counts) == len(self.chains):
            return sum(counts)
        return sum(replica.nodes for replica in self.replicas if replica.connected or replica.reported_by)

    def served(self, chain: ChainStatus) -> int:
        """Return the number of connections in use to a chain's nodes. Earlier releases report only the total."""
        return self.nodes if chain.served is None else chain.served

    def describe(self, node: ConnectionStatus, chain: ChainStatus) -> tuple[Tone, str]:
        if node.state == "connected":
            relay = f" through a relay that prefers {node.relay}" if node.relay else ""
            return "good", f"served by this replica{relay}, {node.requests} requests"
        if node.state != "waiting":
            return "bad" if node.detail else "doubt", node.detail or "no requests yet"
        if self.served(chain) and node.address != chain.elsewhere:
            return "good", "served by another replica"
        why = "not served by any replica; it is using another signer or is unresponsive"
        return "bad" if node.address == chain.elsewhere else "doubt", why

    def missing(self) -> list[str]:
        """Describe the replicas that are disconnected or not ready for a chain, and any tasks for the operator."""
        offline = [f"{peer.id}: {peer.absence}" for peer in self.peers if not peer.connected]
        unarmed: list[str] = []
        for replica in filter(lambda replica: replica.connected, self.replicas):
            states: dict[str, str] = {chain.chain_id: "unknown" for chain in self.chains}
            states |= {guard.chain_id: guard.state for guard in replica.guards}
            unarmed += [
                f"{replica.id}: guard for {name_some(chains)}: {describe_guard(state)}"
                for state, chains in group_by_text((state, chain_id) for chain_id, state in states.items()).items()
                if state != "armed"
            ]
        starting = [chain.chain_id for chain in self.chains if chain.awaits_block]
        if starting:
            unarmed.append(
                f"{self.id}: guard for {name_some(starting)} is waiting for the first block since it started"
            )
        return offline + unarmed + [task for tasks in self.left_to_do().values() for task in tasks]

    def has_lost_node(self, chain: ChainStatus) -> bool:
        """Return True if a chain has no node, and has signed before or its node is on another chain."""
        return bool(chain.last_signed or chain.foreign_nodes) and not self.served(chain)

    def left_to_do(self) -> dict[str, list[str]]:
        """Return each chain's tasks for guards that are active, such as dealing with a refused state file."""
        return group_by_text(
            (guard.chain_id, f"{replica.id}: guard for {guard.chain_id} is active, but needs attention: {guard.reason}")
            for replica in self.replicas
            for guard in replica.guards
            if guard.state == "armed" and guard.reason
        )


def status_json(status: NodeStatus) -> str:
    """Return the body of `GET /status`.

    The first four keys match those of the Go CometKMS (`pkg/api/server.go`). The leader keys are omitted while there is
    no leader, and `last_sign_state` is omitted before the first signature. That state belongs to the first chain.
    """
    body = to_builtins(status)
    chains = body["chains"]
    head = {
        "is_leader": body.pop("is_leader"),
        "leader_addr": body.pop("leader_addr") or None,
        "leader_id": body.pop("leader_id") or None,
        "last_sign_state": chains[0]["last_signed"] if chains else None,
    }
    fuses = [chain["guard"]["fuse"] | {"chain_id": chain["chain_id"]} for chain in chains if chain["guard"]["fuse"]]
    body |= {"can_sign": status.can_sign, "fuse": fuses[0] if fuses else None}
    present = {key: value for key, value in head.items() if value is not None}
    return json.encode(present | body).decode()
