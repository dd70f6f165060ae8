"""A chain's findings in the context of the whole replica, and the terms in which the ranking refers to them."""

from collections.abc import Container, Sequence

from cmkms.diagnosis.findings import Findings
from cmkms.monitoring.chain_status import InclusionState
from cmkms.monitoring.health import Participant
from cmkms.monitoring.miss_causes import MissCause
from cmkms.monitoring.status import NodeStatus
from cmkms.problems import Problem
from cmkms.problems.inclusion import ChainUnseen


class Case(Findings, frozen=True, kw_only=True):
    """A chain's findings, together with what concerns the whole replica."""

    replica: NodeStatus
    """The replica's status, without its chains."""
    host_problems: Sequence[Problem]
    """The problems on this host, which the peers cannot see."""
    guard_tasks: Sequence[str]
    """What an operator must do for guards that are active, such as dealing with a refused state file."""
    has_node: bool
    """Whether any replica is serving one of the chain's nodes."""

    def on_host(self, codes: Container[str]) -> Problem | None:
        """Return this host's first problem that has one of these codes."""
        return next((problem for problem in self.host_problems if problem.code in codes), None)

    def warned(self, code: str) -> list[Problem]:
        return [problem for problem in self.warnings if problem.code == code]

    @property
    def offline(self) -> tuple[str, ...]:
        return tuple(member.replica for member in self.members if member.is_offline)

    @property
    def is_quorum_offline(self) -> bool:
        """Whether the members that this replica cannot reach would be enough to sign."""
        return 0 < self.chain.needed <= len(self.offline)

    @property
    def lacking(self) -> list[Participant]:
        """The members that are not taking part. Stopped ones come first, since starting one is the quickest repair."""
        members = (member for member in self.members if member.problem)
        return sorted(members, key=lambda member: not member.is_offline)

    @property
    def miss_cause(self) -> MissCause | None:
        """Why blocks are being missed, or None if they are not. A jailed validator has none to miss."""
        return self.chain.missing.cause if self.chain.missing and not self.chain.jail else None

    @property
    def is_unconfirmed(self) -> bool:
        """Whether votes that count are not known to reach the chain."""
        return self.chain.inclusion.state == InclusionState.UNCONFIRMED and not self.chain.jail

    @property
    def is_overdue(self) -> bool:
        """Whether votes that count have stopped, and nothing shows that none is due."""
        inclusion = self.chain.inclusion
        return (
            inclusion.is_overdue
            and inclusion.state in {InclusionState.UNCONFIRMED, InclusionState.UNCHECKED}
            and not self.chain.jail
        )

    @property
    def is_chain_unseen(self) -> bool:
        return self.is_unconfirmed and self.chain.inclusion.code == ChainUnseen.code
