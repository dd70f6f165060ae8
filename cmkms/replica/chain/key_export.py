"""Export a key to another signer and reclaim it. While a key is exported, the cluster does not sign.

The operator runs the export on one replica. The other replicas apply it only while no node is connected to any replica,
so a malicious replica cannot use an export to stop a validator that is signing.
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
"""Minimum duration of a reclaim announcement, in case a member is concurrently applying the export."""


class KeyExport:
    """Tracks whether a key has been exported to another signer.

    `seen` returns the connection state of a chain's nodes.
    """

    def __init__(self, guards: GuardSet, seen: Callable[[ChainId], tuple[NodeSeen, ...]], log: Log) -> None:
        self._guards = guards
        self._others = guards.others
        self._said = guards.announcement
        self._seen = seen
        self._log = log
        self._changed_at = 0.0
        """When the key was last exported or reclaimed on this replica."""

    @property
    def is_exported(self) -> bool:
        """Whether the local guard has stopped signing because the key was exported."""
        record = self._guards.local.record
        return record is not None and record.armed and record.is_exported

    @property
    def is_served(self) -> bool:
        """Whether any replica is connected to one of this chain's nodes."""
        return self._is_served_here or self.is_served_elsewhere

    @property
    def is_served_elsewhere(self) -> bool:
        """Whether a peer is connected to one of this chain's nodes."""
        return bool(self._others.serving(self._guards.chain_id))

    @property
    def served(self) -> str:
        """A comma-separated list of the replicas that are connected to a node, which may be empty."""
        here = [self._others.me] if self._is_served_here else []
        return ", ".join([*here, *self._others.serving(self._guards.chain_id)])

    @property
    def _is_served_here(self) -> bool:
        return any(node.state == "served" for node in self._seen(self._guards.chain_id))

    @property
    def gone(self) -> int:
        """The number of members whose guards have stopped signing because of an export."""
        return self.is_exported + sum(claim.is_exported for claim in self._claims)

    @property
    def may_still_sign(self) -> bool:
        """Whether the members that are not known to have stopped could still form a quorum."""
        roster = self._guards.roster
        return roster is not None and len(roster.members) - self.gone >= roster.needed

    @property
    def needs_second_return(self) -> bool:
        """Whether an operator must reclaim the key on a second replica before the peers resume signing."""
        roster, returns = (
            self._guards.roster,
            self._said.has_returned + sum(claim.has_returned for claim in self._claims),
        )
        return roster is not None and self.gone > 0 and returns < roster.believes

    @property
    def is_return_announced(self) -> bool:
        """Whether a peer is still announcing the last reclaim, which would undo an export from this replica."""
        return not self.is_exported and any(claim.has_returned for claim in self._claims)

    @property
    def _is_return_known(self) -> bool:
        """Whether every member is connected and has had time to learn of the reclaim."""
        roster = self._guards.roster
        are_all_connected = roster is not None and len(self._claims) + 1 >= len(roster.members)
        return are_all_connected and self._others.clock() >= self._changed_at + _RETURN_SECONDS

    @property
    def _claims(self) -> list[GuardStatus]:
        roster = self._guards.roster
        claims = [guard.claim for guard in self._guards.peers.values()]
        return [claim for claim in claims if roster is not None and claim.answers_for(roster.id)]

    def mark_exported(self) -> None:
        """Export the key, so that the local guard stops signing. Commands must check `served` first.

        Raises:
            OperatorError: If this replica has no guard or the write fails.
        """
        if not self.is_exported:
            self._hand_over(gone=True)

    def try_give_away(self) -> None:
        """Call `mark_exported` and ignore its errors, since a guard that fails here cannot sign anyway."""
        with suppress(OperatorError):
            self.mark_exported()

    def take_back(self) -> None:
        """Reclaim the key and resume signing, even if so far only other members have stopped.

        The guard becomes unverified, because the other signer may have signed past its watermark.

        Raises:
            OperatorError: If this replica has no guard or the write fails.
        """
        if self.is_exported or (self._guards.is_active and self.gone):
            self._hand_over(gone=False)

    def _hand_over(self, *, gone: bool) -> None:
        guard = self._guards.local
        if guard.refused:
            raise OperatorError("this replica has no guard")
        try:
            guard.mark_exported() if gone else guard.take_back()
        except DiskError as error:
            raise OperatorError(str(error)) from error
        self._said.has_returned, self._changed_at = not gone, self._others.clock()
        event = (
            "the key was reclaimed"
            if self._said.has_returned
            else "the key was exported to another signer; signing has stopped"
        )
        self._log.warning(event, chain=self._guards.key_id)

    def follow(self) -> None:
        """Apply an export or reclaim that an operator ran on another replica."""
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
