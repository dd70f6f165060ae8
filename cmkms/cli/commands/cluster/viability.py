"""Decide from the replicas' reports whether a planned membership could sign. Performs no I/O.

Three things must hold, each on positive evidence:

1. A quorum of the new members is online.
2. Each replica that joins reaches a node, and at least one of the new members could serve it.
3. A quorum of their guards could vote. One that needs proof must have a source of blocks.

The last two are checked only for a chain whose node is being served. Otherwise the validator is not signing anyway, and
a change may be just what it needs. A replica of an older release cannot report its access, and is assumed to have it.
"""

from cmkms.common.access import NodeAccess, Reception
from cmkms.common.binary import quoted
from cmkms.core.guard.roster_id import majority
from cmkms.core.votes.names import chain_of
from cmkms.problems import Problem
from cmkms.problems.commands import (
    ChangeLacksAnswer,
    ChangeLacksBlocks,
    ChangeLacksQuorum,
    ChangeLosesNode,
    JoinerCannotReachNode,
)
from cmkms.replica.control.replies import AccessReply, PlanReply


class Viability:
    """A planned membership, and what the replicas report about their access to the chain."""

    def __init__(self, plan: PlanReply, survey: AccessReply) -> None:
        self._plan = plan
        self._survey = survey
        self._chain = chain_of(plan.key_id)
        self._online = [name for name in plan.members if name not in plan.unavailable]
        # A replica that is being removed may be malicious, so its report must not stand in the way.
        believed = {survey.me, *self._online} - {*plan.new}
        member_nodes = (*self._nodes_of(name) for name in believed)
        self._served = [node for node in member_nodes if node.reception is Reception.SERVED]
        """The connections on which the present members are serving a node."""

    def objection(self, *, was_served: bool) -> Problem | None:
        """Return why the new membership could not sign. `was_served` tells whether a node was served a moment ago."""
        plan = self._plan
        if len(self._online) < plan.quorum_size:
            return ChangeLacksQuorum(self._chain, plan.quorum_size, tuple(plan.unavailable))
        if not was_served and not self._survey.is_served:
            return None
        objection = self._node_objection() or self._proof_objection()
        checking = tuple(filter(self._is_still_checking, self._online))
        return ChangeLacksAnswer(checking) if objection and checking else objection

    def _is_still_checking(self, name: str) -> bool:
        if name not in self._survey.access:
            return name not in self._survey.older_peers
        return any(node.reception is Reception.CONNECTING for node in self._nodes_of(name))

    # ------------------------------------------------------------------------------------------------------------ nodes

    def _node_objection(self) -> Problem | None:
        reporting = [name for name in self._online if name not in self._survey.older_peers]
        for name in reporting:
            if name in self._plan.new and not any(map(self._is_reached, self._nodes_of(name))):
                return JoinerCannotReachNode(name, self._chain, self._describe_nodes(name))
        if len(reporting) < len(self._online):
            return None  # An older peer may be the one that reaches a node.
        if any(self._is_usable(node) for name in reporting for node in self._nodes_of(name)):
            return None
        causes = "; ".join(f"{name}: {self._describe_nodes(name)}" for name in reporting)
        return ChangeLosesNode(self._chain, causes)

    def _is_reached(self, node: NodeAccess) -> bool:
        """Return True if the network lets a replica through. An older relay still takes an edit after the change."""
        return node.reception is Reception.NOT_LISTED or self._is_usable(node)

    def _is_usable(self, node: NodeAccess) -> bool:
        """Return True if a replica could serve this node after the change, with no help from the operator."""
        match node.reception:
            case Reception.SERVED:
                return True
            case Reception.NOT_LISTED:
                return self._will_follow(node.relay_id)
            case Reception.WAITING:
                # A relay that has a node responds at once, so behind relays this is the node's own port, or a stranger.
                is_served_only_by_relays = bool(self._served) and all(other.relay_id for other in self._served)
                return self._survey.is_served and not is_served_only_by_relays
            case Reception.CONNECTING | Reception.UNREACHABLE:
                return False

    def _will_follow(self, relay_id: str) -> bool:
        """Return True if enough members are connected to a relay to tell it about the change."""
        reporters = [node for node in self._served if node.relay_id == relay_id and node.relay_list]
        return any(len(reporters) >= node.relay_quorum for node in reporters)

    def _nodes_of(self, name: str) -> tuple[NodeAccess, ...]:
        access = self._survey.access.get(name)
        return () if access is None else access.nodes

    def _describe_nodes(self, name: str) -> str:
        nodes = self._nodes_of(name)
        return ", ".join(f"{quoted(node.address)} ({_describe(node)})" for node in nodes) or "it dials no node"

    # ------------------------------------------------------------------------------------------------------------ proof

    def _proof_objection(self) -> Problem | None:
        plan = self._plan
        # Every guard needs proof if the majority gets smaller, and otherwise only the new ones do.
        is_shrinking = majority(len(plan.members)) < majority(len(plan.former_members))
        intact = [] if is_shrinking else [name for name in self._online if name not in plan.new]
        if len(intact) >= majority(len(plan.members)):
            return None  # A majority of intact peers is proof.
        blind = [name for name in self._online if name not in intact and not self._sees_blocks(name)]
        if len(self._online) - len(blind) >= plan.quorum_size:
            return None
        causes = "; ".join(f"{name}: {self._describe_sources(name)}" for name in blind)
        return ChangeLacksBlocks(self._chain, causes)

    def _sees_blocks(self, name: str) -> bool:
        access = self._survey.access.get(name)
        if access is None:
            return name in self._survey.older_peers
        if access.has_own_proof:
            return True
        showing = {node.relay_id for node in (*self._served, *access.nodes) if node.shows_blocks}
        return any(node.relay_id in showing and self._is_usable(node) for node in access.nodes)

    def _describe_sources(self, name: str) -> str:
        access = self._survey.access.get(name)
        if access is None:
            return "it has not answered"
        rpc = f"its `rpc` fails ({quoted(access.rpc_problem)})" if access.rpc_problem else "it has no `rpc`"
        relays = [node for node in access.nodes if node.relay_id]
        if any(map(self._is_usable, relays)):
            return f"{rpc}, and the relay shows no blocks"
        return f"{rpc}, and the relay does not list it" if relays else rpc


def _describe(node: NodeAccess) -> str:
    match node.reception:
        case Reception.SERVED:
            return "connected"
        case Reception.NOT_LISTED:
            return "the relay does not list it"
        case Reception.WAITING:
            return "the connection is accepted, but nothing responds"
        case Reception.CONNECTING:
            return "still connecting"
        case Reception.UNREACHABLE:
            return quoted(node.detail)
