"""Moves the key of one chain to another signer and back. After an export of the state, the replicas sign nothing until
the key returns.

An operator exports the state at one replica. The others follow only while no node is connected to any replica. So a
hostile replica cannot stop a validator that signs.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from cmkms.common.reports import NodeSeen
from cmkms.core.errors import DiskError, OperatorError
from cmkms.core.guard.status import GuardStatus
from cmkms.core.votes.names import ChainId
from cmkms.monitoring.logs import Log
from cmkms.replica.membership.guard_set import GuardSet

_RETURN_SECONDS: Final = 1.0
"""How long a return is announced at least, because a member may be following the export at that very moment."""


class KeyHandover:
    """Whether another signer has the key of one chain. `seen` returns the state of a chain's nodes."""

    def __init__(self, guards: GuardSet, seen: Callable[[ChainId], tuple[NodeSeen, ...]], log: Log) -> None:
        self._guards = guards
        self._others = guards.others
        self._said = guards.announcement
        self._seen = seen
        self._log = log
        self._changed_at = 0.0
        """When the key last left or returned here."""

    @property
    def is_exported(self) -> bool:
        """Whether the own guard signs nothing any more."""
        record = self._guards.local.record
        return record is not None and record.armed and record.is_exported

    @property
    def is_served(self) -> bool:
        """Whether a node of this chain is connected to any replica."""
        return self._is_served_here or self.is_served_elsewhere

    @property
    def is_served_elsewhere(self) -> bool:
        """Whether a node of this chain is connected to another replica."""
        return bool(self._others.serving(self._guards.chain_id))

    @property
    def served(self) -> str:
        """The replicas that a node is connected to, as text; empty if there is none."""
        here = [self._others.me] if self._is_served_here else []
        return ", ".join([*here, *self._others.serving(self._guards.chain_id)])

    @property
    def _is_served_here(self) -> bool:
        return any(node.state == "served" for node in self._seen(self._guards.chain_id))

    @property
    def gone(self) -> int:
        """Number of member guards that sign nothing any more."""
        return self.is_exported + sum(claim.is_exported for claim in self._claims)

    @property
    def may_still_sign(self) -> bool:
        """Whether the members that are not known to have stopped are enough for a signature."""
        roster = self._guards.roster
        return roster is not None and len(roster.members) - self.gone >= roster.needed

    @property
    def needs_second_return(self) -> bool:
        """Whether the others will resume only after an operator has taken the key back on a second replica."""
        roster, returns = (
            self._guards.roster,
            self._said.has_returned + sum(claim.has_returned for claim in self._claims),
        )
        return roster is not None and self.gone > 0 and returns < roster.believes

    @property
    def is_return_announced(self) -> bool:
        """Whether another member still announces the last return, which would undo an export from here."""
        return not self.is_exported and any(claim.has_returned for claim in self._claims)

    @property
    def _is_return_known(self) -> bool:
        """Whether every member is connected and has had time to learn of the return."""
        roster = self._guards.roster
        are_all_connected = roster is not None and len(self._claims) + 1 >= len(roster.members)
        return are_all_connected and self._others.clock() >= self._changed_at + _RETURN_SECONDS

    @property
    def _claims(self) -> list[GuardStatus]:
        roster = self._guards.roster
        claims = [guard.claim for guard in self._guards.peers.values()]
        return [claim for claim in claims if roster is not None and claim.answers_for(roster.id)]

    def give_away(self) -> None:
        """Sign nothing from now on. A command must check `served` before. Raises OperatorError."""
        if not self.is_exported:
            self._hand_over(gone=True)

    def try_give_away(self) -> None:
        """Like `give_away`, for callers with no operator to tell. A guard that fails here cannot sign anyway."""
        with suppress(OperatorError):
            self.give_away()

    def take_back(self) -> None:
        """Sign again, even if only other members have stopped so far. Raises OperatorError.

        The guard is in doubt then, because the other signer may have signed more than it knows.
        """
        if self.is_exported or (self._guards.is_active and self.gone):
            self._hand_over(gone=False)

    def _hand_over(self, *, gone: bool) -> None:
        guard = self._guards.local
        if guard.refused:
            raise OperatorError("this replica has no guard")
        try:
            guard.give_away() if gone else guard.take_back()
        except DiskError as error:
            raise OperatorError(str(error)) from error
        self._said.has_returned, self._changed_at = not gone, self._others.clock()
        event = (
            "the key is back"
            if self._said.has_returned
            else "the key goes to another signer: nothing is signed any more"
        )
        self._log.warning(event, chain=self._guards.key_id)

    def follow(self) -> None:
        """Follow the order of an operator at another replica."""
        claims, roster = self._claims, self._guards.roster
        if self.is_exported:
            if roster is not None and sum(claim.has_returned for claim in claims) >= roster.believes:
                with suppress(OperatorError):  # The guard reports its own failure.
                    self.take_back()
        elif any(claim.is_exported for claim in claims):
            if not self._said.has_returned and not self.served:
                self.try_give_away()
        elif self._said.has_returned and (self.served or self._is_return_known):
            self._said.has_returned = False
