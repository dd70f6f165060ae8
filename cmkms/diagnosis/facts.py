"""The facts about one chain to which the rows in `rules.py` refer.

They come from a status alone, because `cmkms status` may be reading it from another host or an earlier release. A fact
depends on codes, numbers and states, and never on the wording of a message.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from typing import Final, NamedTuple

from cmkms.monitoring.chain_health import Code, ReplicaHealth
from cmkms.monitoring.chain_status import ChainStatus, Inclusion
from cmkms.monitoring.miss_causes import CAUSES, MissCause, code_of
from cmkms.monitoring.status import NodeStatus, ProblemStatus
from cmkms.problems import Problem, Verbatim
from cmkms.problems.guards import KeyTaken
from cmkms.problems.host import DiskSlow, ReplicaPaused
from cmkms.problems.inclusion import ChainUnseen
from cmkms.problems.manual import remedy_for
from cmkms.problems.network import OldMembership, RelayRejects, ReplicasTooFar
from cmkms.problems.signing import NodeQuiet

STALLS: Final = frozenset({DiskSlow.code, ReplicaPaused.code})
"""Problems that stop the whole process for a while."""
ISOLATING: Final = frozenset({*STALLS, Code.THIS_MACHINE, ReplicasTooFar.code})
"""Problems on this host that make healthy peers look unresponsive."""

_VAGUE: Final = frozenset({Code.NO_ANSWER, Code.NO_LEADER, Code.LEADER_CUT_OFF})
"""Obstacles that say only that the replicas are not responding."""
_WAITS_FOR_PEERS: Final = frozenset(map(code_of, (MissCause.NO_QUORUM, MissCause.SLOW_REPLICAS, MissCause.DISK)))
"""The same for a vote that is on hold."""
_UNREACHABLE: Final = frozenset({"timeout", "unreachable", "unresolved"})
_NOT_REPORTED: Final = Inclusion("unchecked", "inclusion is not checked by this replica's release")


class Concern(NamedTuple):
    """One problem, and what to do about it. Without an `instruction`, the manual's remedy for its code applies."""

    code: str
    reasons: tuple[str, ...]
    instruction: str = ""
    briefly: tuple[str, ...] = ()
    """If given, replaces the `reasons` while another problem is the main one."""

    @classmethod
    def of(cls, problem: Problem) -> Concern:
        return cls(problem.code, (problem.diagnosis,), problem.instruction)

    @property
    def advice(self) -> str:
        """What to do, as a sentence."""
        text = self.instruction or remedy_for(self.code) or remedy_for(Verbatim.code)
        return f"{text[0].upper()}{text[1:].removesuffix('.')}."


def gather_facts(status: NodeStatus) -> Iterator[Facts]:
    """Yield the facts about each chain. What concerns the whole replica is worked out only once."""
    host_problems = [*_host_problems(status)]
    guard_tasks = status.guard_tasks()
    for chain in status.chains:
        yield Facts(status, chain, host_problems, guard_tasks.get(chain.chain_id, ()))


def _host_problems(status: NodeStatus) -> Iterator[Concern]:
    # `problems` has the details for each text in `troubles`. Earlier releases report only the texts.
    problems = status.problems or [ProblemStatus(Verbatim.code)] * len(status.troubles)
    for text, problem in zip(status.troubles, problems, strict=False):
        yield Concern(problem.code, (problem.diagnosis or text,), problem.instruction)
    if status.advice:  # This field is used only for replicas that are too far apart.
        yield Concern(ReplicasTooFar.code, (status.advice,))


class Facts:
    """What one replica's status says about one chain."""

    def __init__(
        self, status: NodeStatus, chain: ChainStatus, host_problems: Sequence[Concern], guard_tasks: Sequence[str]
    ) -> None:
        self.status: Final = status
        self.chain: Final = chain
        self.host_problems: Final = host_problems
        self.guard_tasks: Final = [Concern(Verbatim.code, (task,)) for task in guard_tasks]
        """What an operator must do for guards that are active, such as dealing with a refused state file."""
        self.has_node: Final = status.served(chain) > 0
        self.inclusion: Final = chain.inclusion or _NOT_REPORTED
        self.is_blocked: Final = not chain.can_sign or bool(chain.alarm)
        """Whether the replica itself reports something that stops or endangers the votes."""
        self.miss_cause: Final = chain.missing.cause if chain.missing and not chain.jail else None
        """Why blocks are being missed, or None if they are not. A jailed validator has none to miss."""
        self.obstacle: Final = self._obstacle_code()
        """The code of what blocks the votes, or None if nothing does or `miss_cause` says more."""

    def _obstacle_code(self) -> str | None:
        """Return the code of what blocks the votes, unless the cause of the missed blocks is more useful."""
        if not self.is_blocked:
            return None
        chain = self.chain
        code = chain.specific_code
        if self.miss_cause is None:
            return code
        if chain.code in _VAGUE or chain.code == Code.NODE_HANGS:
            return None
        has_own_remedy = bool(chain.instruction) or chain.code == Code.TOO_FEW
        is_miss_cause_vague = CAUSES[self.miss_cause].is_general
        return code if has_own_remedy or is_miss_cause_vague else None

    # ----------------------------------------------------------------------------------------------------- this replica

    def on_host(self, codes: Container[str]) -> list[Concern]:
        """Return this host's problems that have one of these codes."""
        return [problem for problem in self.host_problems if problem.code in codes]

    @property
    def is_inactive(self) -> bool:
        return self.chain.guard.state == "unborn"

    @property
    def is_removed(self) -> bool:
        members = self.chain.roster.members if self.chain.roster else self.chain.guard.members
        return bool(members) and self.status.id not in members

    @property
    def is_rejected_by_peers(self) -> bool:
        if self.chain.can_sign or not self.status.peers:
            return False
        return all(peer.rejects_us for peer in self.status.peers)

    @property
    def has_old_membership(self) -> bool:
        """Whether a relay turns this replica away because it has missed a membership change."""
        return OldMembership.code in self.chain.warnings

    @property
    def is_dispensable(self) -> bool:
        """Whether this replica is an active member without which the others could sign."""
        return self.chain.guard.state == "armed" and len(self.chain.participants) > self.chain.needed

    @property
    def has_key_warning(self) -> bool:
        """Whether the local key has a problem that does not already count against a member."""
        notice = self.chain.key_notice
        return bool(notice) and not any(member.key == notice for member in self.chain.participants)

    # -------------------------------------------------------------------------------------------------------- the peers

    @property
    def peer_ids(self) -> tuple[str, ...]:
        return tuple(peer.id for peer in self.status.peers)

    @property
    def offline(self) -> list[str]:
        return [member.replica for member in self.chain.participants if member.is_offline]

    @property
    def is_quorum_offline(self) -> bool:
        """Whether the members that this replica cannot reach would be enough to sign."""
        return 0 < self.chain.needed <= len(self.offline)

    @property
    def lacking(self) -> list[ReplicaHealth]:
        """The members that are not taking part. Stopped ones come first, since starting one is the quickest repair."""
        members = (member for member in self.chain.participants if member.trouble or member.node)
        return sorted(members, key=lambda member: not member.is_offline)

    @property
    def lacking_unexplained(self) -> list[ReplicaHealth]:
        """`lacking`, without this replica if a relay's rejection already explains why it reaches no node."""
        if RelayRejects.code not in self.chain.warnings:
            return self.lacking
        return [member for member in self.lacking if member.trouble or member.replica != self.status.id]

    @property
    def do_peers_seem_down(self) -> bool:
        """Whether the votes are blocked in a way that this host's own isolation would also explain."""
        if not self.is_blocked:
            return False
        if self.is_inactive and self.offline:
            return True
        return self.chain.specific_code in {Code.TOO_FEW, *_VAGUE, *_WAITS_FOR_PEERS}

    @property
    def are_offline_peers_signing(self) -> bool:
        """Whether blocks have precommits that this replica never saw, so its unreachable peers must have signed."""
        if not self.is_quorum_offline or self.inclusion.state != "included":
            return False
        last_seen = max(self.chain.signed_height, self.chain.guard.height)
        return self.inclusion.height > last_seen + 1  # They may have signed one more height, and then stopped.

    @property
    def has_yielded_key(self) -> bool:
        """Whether a guard has stopped signing because of another signer."""
        return any(member.remedy == KeyTaken().remedy for member in self.chain.participants)

    # --------------------------------------------------------------------------------------------------------- the node

    def has_task(self, code: Code) -> bool:
        """Return True if the replicas are ready, but the next vote needs the operator action with this code."""
        return not self.is_blocked and code in self.chain.warnings

    @property
    def is_node_back(self) -> bool:
        """Whether blocks were missed for lack of a node that now accepts connections."""
        if self.miss_cause is not MissCause.NO_NODE:
            return False
        return self.has_node or any(link.state == "waiting" for link in self.chain.connections)

    @property
    def has_relay(self) -> bool:
        return any(node.is_relay for node in self.chain.nodes)

    @property
    def is_node_host_lost(self) -> bool:
        """Whether no node's host responds. One that refuses the connection is up."""
        links = self.chain.connections
        return bool(links) and all(link.reason in _UNREACHABLE for link in links)

    @property
    def is_voting(self) -> bool:
        chain = self.chain
        return chain.is_ready and not (chain.missing or chain.operator_task or chain.has_stalled)

    # -------------------------------------------------------------------------------------------------------- the chain

    @property
    def has_notice(self) -> bool:
        """Whether there is a problem outside cmkms other than jail."""
        if self.chain.code == NodeQuiet.code and self.inclusion.state == "not-due":
            return False  # The node has nothing to ask for.
        return bool(self.chain.notice) and not self.chain.jail

    @property
    def is_outside_set(self) -> bool:
        return self.chain.on_chain is not None and self.chain.on_chain.is_outside

    @property
    def is_confirmed(self) -> bool:
        """Whether a recent block has the vote, or the nodes are known to be running the other side of a hard fork."""
        return self.inclusion.state in {"included", "standby"}

    @property
    def is_unconfirmed(self) -> bool:
        """Whether votes that count are not known to reach the chain."""
        return self.chain.is_unconfirmed and not self.chain.jail

    @property
    def is_overdue(self) -> bool:
        """Whether votes that count have stopped."""
        return self.chain.has_stalled and not self.chain.jail

    @property
    def are_due_votes_absent(self) -> bool:
        """Whether the votes have stopped, and `rpc` has failed to show that none is due."""
        return self.is_overdue and self.is_unconfirmed

    @property
    def is_chain_unseen(self) -> bool:
        return self.is_unconfirmed and self.inclusion.code == ChainUnseen.code

    @property
    def is_voting_unseen(self) -> bool:
        """Whether the node keeps getting votes signed at heights that no endpoint shows."""
        if not self.is_chain_unseen or self.is_overdue:
            return False
        tip = self.chain.on_chain.height if self.chain.on_chain else 0
        return bool(self.chain.signed_at) and self.chain.signed_height > tip + 1

    @property
    def are_sentries_down(self) -> bool:
        return bool(self.chain.rpc) and not any(endpoint.is_up for endpoint in self.chain.rpc)

    @property
    def do_sentries_show_blocks(self) -> bool:
        """Whether all endpoints work, and show the chain advancing with or without our votes."""
        if not self.chain.rpc or self.chain.failing_endpoints:
            return False
        return self.chain.missing is not None or not self.chain.is_unconfirmed

    @property
    def is_sentry_at_fault(self) -> bool:
        """Whether an endpoint has a problem of its own, rather than merely looking stale because the chain is."""
        are_all_up = bool(self.chain.rpc) and all(endpoint.is_up for endpoint in self.chain.rpc)
        is_explained_by_chain = are_all_up and bool(self.inclusion.code)
        return bool(self.chain.failing_endpoints) and not is_explained_by_chain
