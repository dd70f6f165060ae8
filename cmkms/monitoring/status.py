"""The status of a replica: one snapshot for `GET /status`, metrics and the command line.

The values have the form of the JSON: times as RFC 3339 in UTC, signatures in base64.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, Literal

from msgspec import Struct, field, json, to_builtins
from msgspec.structs import replace

from cmkms.common.reports import KeyState
from cmkms.config.ids import chain_named
from cmkms.core.errors import OperatorError
from cmkms.core.guard.roster_id import majority
from cmkms.core.votes.names import ChainId
from cmkms.monitoring.can_sign import Verdict
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.times import to_second
from cmkms.problems import Problem, Remedy, text_of
from cmkms.problems.keys import RelayListsFormerMembers

_MAX_NAMED: Final = 4

_VARIABLE_PARTS: Final = re.compile(r"\w+://\S+|\S+:\d+|\b[0-9A-F]{40}\b|(?<![\w-])\d[\d.]*")


def group_by_text(pairs: Iterable[tuple[str, str]]) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for text, name in pairs:
        found.setdefault(text, []).append(name)
    return found


def name_some(names: Sequence[str]) -> str:
    """Name the first few, and count the others."""
    few = names if len(names) <= _MAX_NAMED else names[: _MAX_NAMED - 1]
    more = len(names) - len(few)
    return ", ".join(few) + (f" and {more} more" if more else "")


def group_by_message(troubles: Iterable[tuple[str, str]]) -> dict[str, list[str]]:
    """Collect the chains of each trouble. Its text has CHAIN instead of their ids."""
    return group_by_text((mask_chain_id(chain, why), chain) for chain, why in troubles)


def mask_chain_id(chain: str, text: str) -> str:
    return re.sub(rf"(?<![\w.-]){re.escape(chain)}(?![\w-])", "CHAIN", text) if chain in text else text


def mask_variable_parts(text: str) -> str:
    """Remove addresses, heights and times, which differ in the same trouble of many chains."""
    return _VARIABLE_PARTS.sub("\u2026", text)


def summarise_troubles(troubles: Iterable[tuple[str, str]], total: int = 0) -> Iterator[str]:
    """Return each trouble once, with its chains. A trouble that all `total` chains have names no chain."""
    kinds: dict[str, list[tuple[str, list[str]]]] = {}
    for text, chains in group_by_message(troubles).items():
        kinds.setdefault(mask_variable_parts(text), []).append((text, chains))
    for similar in kinds.values():
        if len(similar) < _MAX_NAMED:
            for text, chains in similar:
                about = "" if len(chains) == total else f"{name_some(chains)}: "
                yield about + (text if len(chains) > 1 else text.replace("CHAIN", chains[0]))
        else:
            first, *others = (chain for _, chains in similar for chain in chains)
            yield f"{first}: {similar[0][0].replace('CHAIN', first)}. Similar: {name_some(others)}"


Tone = Literal["good", "doubt", "bad"]
"""`doubt`: a reserve is missing, or a setting is probably a mistake. `bad`: something does not work."""


class LastSigned(Struct, frozen=True):
    """The last released signature, as in CometBFT's state file: `signbytes` include the length prefix."""

    height: int
    round: int
    step: int
    signature: str
    signbytes: str

    @property
    def kind(self) -> str:
        return {1: "proposal", 2: "prevote", 3: "precommit"}.get(self.step, "")


class FuseStatus(Struct, frozen=True):
    """Why a guard is disabled, and since when."""

    reason: str
    since: str


class OwnGuardStatus(Struct, frozen=True):
    """A guard of this replica, with its watermark. `state` is one of: armed, bound, unborn, fused, refused.

    `members`: the ids of its member list, in order; empty before the activation. `reason`: what the operator must do,
    so that it follows a change of members or accepts a state file.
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
    fuse: FuseStatus | None = None
    members: tuple[str, ...] = ()
    reason: str = ""


class ConnectionStatus(Struct, frozen=True):
    """The connection to one node.

    `state` is one of: dialling, waiting (in the node's backlog), handshaking, connected, refused (it asks for another
    chain). `relay`: the replica that the node's relay asks first; empty without a relay. `relay_quorum`: how many
    replicas that relay needs to accept a new key; 0 if unknown.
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
    """The public half of a consensus key, in base64."""

    type: str
    value: str


class RosterStatus(Struct, frozen=True):
    """The member list in force: which replicas sign, and how many of them together.

    `since`: when the last operator approved it; empty for the first list. `approved_by`: on which replicas.
    """

    number: int
    members: tuple[str, ...]
    together: int
    since: str = ""
    approved_by: tuple[str, ...] = ()

    @property
    def summary(self) -> str:
        together = f"{self.together} sign together, " if len(self.members) > 1 else ""
        since = f"since {to_second(self.since)} UTC" if self.since else ""
        approved = f"approved on {', '.join(self.approved_by)}" if self.approved_by else ""
        return ", ".join(
            filter(None, (f"{', '.join(self.members)}; {together}member list {self.number}", since, approved))
        )


class KeyStatus(Struct, frozen=True):
    """One of the validator's keys. `address` is empty while the key is being generated or cannot be loaded."""

    address: str
    state: KeyState


class ChainStatus(Verdict, frozen=True):
    """One chain: its verdict, key, guard and connections, the last signature, and refused requests.

    `heights_missed`: how many of the last `heights_counted` heights have no precommit of this validator. `nil_heights`:
    for how many of the last heights in a row the node voted nil. `refusals`: counts by reason. `key_notice`: what is
    wrong with the key here. `key_silent_since`: since when the key here cannot sign; empty if it can.
    """

    chain_id: ChainId
    address: str
    pub_key: PubKey
    guard: OwnGuardStatus
    connections: tuple[ConnectionStatus, ...] = ()
    last_signed: LastSigned | None = None
    signed_at: str = ""
    """The time of the last signature; empty if it was before this start."""
    refusals: Mapping[str, int] = field(default_factory=dict)
    heights_missed: int = 0
    heights_counted: int = 0
    nil_heights: int = 0
    on_chain: OnChain | None = None
    key_notice: str = ""
    key_silent_since: str = ""
    roster: RosterStatus | None = None
    rotation: str = ""
    """The next key of the validator, or the one before; empty without either."""
    keys: tuple[KeyStatus, ...] = ()
    """All keys that the validator has had on this chain, the oldest first."""
    awaits_block: bool = False
    """Whether the guard has just started. A vote that needs it waits for a sentry, until a new block is made."""
    rpc_problems: tuple[str, ...] = ()
    """The cause and remedy for each node in `rpc` that fails."""

    @property
    def foreign_nodes(self) -> tuple[str, ...]:
        return tuple(f"{link.address}: {link.detail}" for link in self.connections if link.state == "refused")

    @property
    def rpc_lines(self) -> tuple[str, ...]:
        """What is wrong with the nodes in `rpc`. Earlier releases report that only if all of them fail."""
        problems = self.rpc_problems or (self.on_chain.trouble if self.on_chain else "",)
        return tuple(f"rpc: {problem}" for problem in problems if problem)

    @property
    def jail(self) -> Literal["", "Jailed", "Tombstoned"]:
        """Whether the chain has removed this validator from its set as a penalty."""
        if self.on_chain is None or not self.on_chain.is_jailed:
            return ""
        return "Tombstoned" if self.on_chain.is_tombstoned else "Jailed"

    @property
    def relay_notice(self) -> Problem | None:
        """What to do about a relay that counts former members, and so needs more than a majority for a new key."""
        link = max(self.connections, key=lambda link: link.relay_quorum, default=None)
        if link is None or self.roster is None or link.relay_quorum <= majority(len(self.roster.members)):
            return None
        return RelayListsFormerMembers(link.address, link.relay_quorum, self.roster.members)

    @property
    def to_do(self) -> tuple[str, ...]:
        """What the operator must do for the key, the guard and the relay."""
        return tuple(filter(None, (self.key_notice, self.guard.reason, text_of(self.relay_notice))))


class LeaseStatus(Struct, frozen=True):
    """The leader. `epoch`: its term. `remaining_seconds`: the rest of its lease, as far as this replica knows."""

    holder: str
    epoch: int
    remaining_seconds: float


class PeerGuardStatus(Struct, frozen=True):
    """The guard of another replica, by its own report. `state`: see `OwnGuardStatus`; `reason`: why it is not ready."""

    chain_id: str
    """The id of the guard's key, which `StatusReporter` replaces with that of its chain."""
    state: str
    generation: int
    sequence: int
    height: int
    round: int
    step: int
    reason: str = ""


class PeerStatus(Struct, frozen=True):
    """Another replica. `last_seen_seconds`: the age of its last message, or None.

    `detail`: why it is not connected, or how its configuration differs. `nodes`: how many nodes it serves. `page`: the
    URL of its status page, if it can be reached. `reported_by`: a replica that is connected to it, if this replica is
    not. `turns_away`: it runs, and refuses this replica.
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

    @property
    def absence(self) -> str:
        return f"not connected: {self.detail}" if self.detail else "not connected"


_GUARD_STATES: Final = {
    "armed": "ready",
    "unborn": "not activated",
    "bound": "activating",
    "moved": "changing members",
    "fused": "disabled",
    "refused": "cannot be used",
}


def describe_guard(state: str) -> str:
    """Return the state of a guard for people."""
    return _GUARD_STATES.get(state, state)


class ProblemStatus(Struct, frozen=True):
    """A `Problem` in the form for programs."""

    code: str
    remedy: Remedy | None = None


class NodeStatus(Struct, frozen=True):
    """The whole replica. `leader_id` and `leader_addr` are empty while no leader is known."""

    id: str
    version: str
    uptime_seconds: float
    is_leader: bool
    leader_id: str = ""
    leader_addr: str = ""
    chains: tuple[ChainStatus, ...] = ()
    maintenance: str = ""
    """The end of the present maintenance; empty if there is none."""
    troubles: tuple[str, ...] = ()
    """What is wrong on this machine. The other replicas may seem to be offline because of it."""
    advice: str = ""
    term: int = 0
    lease: LeaseStatus | None = None
    peers: tuple[PeerStatus, ...] = ()
    problems: tuple[ProblemStatus, ...] = ()
    """The code and remedy of each text in `troubles`."""

    @property
    def can_sign(self) -> bool:
        """Whether the cluster can sign for every chain, as far as this replica sees."""
        return bool(self.chains) and all(chain.can_sign for chain in self.chains)

    def only(self, chain_id: str | None) -> NodeStatus:
        """Return the status with only this chain; with all for None. Raises OperatorError for an unknown chain."""
        if chain_id is None:
            return self
        if chain_id not in self.chain_ids and chain_named(chain_id) in self.chain_ids:
            chain_id = chain_named(chain_id)
        if chain_id not in self.chain_ids:
            raise OperatorError(f"no chain {chain_id!r} here; there are {', '.join(self.chain_ids) or 'none'}")
        peers = (
            replace(peer, guards=tuple(guard for guard in peer.guards if guard.chain_id == chain_id))
            for peer in self.peers
        )
        chains = tuple(chain for chain in self.chains if chain.chain_id == chain_id)
        return replace(self, chains=chains, peers=tuple(peers))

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
                )
                for chain_id, guard in guards
            ),
            nodes=sum(link.state == "connected" for chain in self.chains for link in chain.connections),
        )
        return (own, *self.peers)

    @property
    def nodes(self) -> int:
        """How many connections to nodes are in use, at all connected replicas."""
        counts = [chain.served for chain in self.chains if chain.served is not None]
        if counts and len(counts) == len(self.chains):
            return sum(counts)
        return sum(replica.nodes for replica in self.replicas if replica.connected or replica.reported_by)

    def served(self, chain: ChainStatus) -> int:
        """Return how many connections to a chain's nodes are in use. Older releases report only the sum."""
        return self.nodes if chain.served is None else chain.served

    def describe(self, node: ConnectionStatus, chain: ChainStatus) -> tuple[Tone, str]:
        if node.state == "connected":
            relay = f" through a relay, which asks {node.relay} first" if node.relay else ""
            return "good", f"uses this replica{relay}, {node.requests} requests"
        if node.state != "waiting":
            return "bad" if node.detail else "doubt", node.detail or "no request yet"
        if self.served(chain) and node.address != chain.elsewhere:
            return "good", "uses another replica"
        why = "uses none of the replicas: it uses another signer, or does not respond"
        return "bad" if node.address == chain.elsewhere else "doubt", why

    def obstacles(self) -> list[str]:
        """Return why the cluster cannot sign, or is in danger; empty if neither is true."""
        if not self.chains:
            return ["no chain is configured"]
        unable = ((chain.chain_id, chain.waiting_for) for chain in self.chains if not chain.can_sign)
        return [*dict.fromkeys((*self.dangers, *summarise_troubles(unable)))]

    def missing(self) -> list[str]:
        """Return which replicas are not connected or not ready for a chain, and what operators must do."""
        offline = [f"{peer.id}: {peer.absence}" for peer in self.peers if not peer.connected]
        unarmed: list[str] = []
        for replica in filter(lambda replica: replica.connected, self.replicas):
            states: dict[str, str] = {chain.chain_id: "not known" for chain in self.chains}
            states |= {guard.chain_id: guard.state for guard in replica.guards}
            unarmed += [
                f"{replica.id}: its guard of {name_some(chains)}: {describe_guard(state)}"
                for state, chains in group_by_text((state, chain_id) for chain_id, state in states.items()).items()
                if state != "armed"
            ]
        starting = [chain.chain_id for chain in self.chains if chain.awaits_block]
        if starting:
            unarmed.append(f"{self.id}: its guard of {name_some(starting)} waits for the first block since its start")
        return offline + unarmed + self.left_to_do()

    def unserved(self) -> list[str]:
        """Return which chains have no node, if they signed before, or if the node is of another chain."""
        silent = (
            chain
            for chain in self.chains
            if (chain.last_signed or chain.foreign_nodes) and chain.can_sign and not self.served(chain)
        )
        why = "no node is connected, so nothing is signed"
        return [*summarise_troubles((chain.chain_id, "; ".join((why, *chain.foreign_nodes))) for chain in silent)]

    def left_to_do(self) -> list[str]:
        """Return what operators must do for guards that are ready, such as for a state file that a guard refuses."""
        return [
            f"{replica.id}: its guard of {guard.chain_id} is ready, but: {guard.reason}"
            for replica in self.replicas
            for guard in replica.guards
            if guard.state == "armed" and guard.reason
        ]

    @property
    def dangers(self) -> tuple[str, ...]:
        """For which chains another signer uses the key, or may use it, and what to do."""
        return tuple(summarise_troubles((chain.chain_id, chain.alarm) for chain in self.chains if chain.is_danger))


def status_json(status: NodeStatus) -> str:
    """Return the body of `GET /status`.

    The first four keys are those of the Go CometKMS (pkg/api/server.go). They are missing without a leader, and before
    the first signature. The state is that of the first chain.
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
