"""Collect the doubts of a key's guards for an export (see `keys/export_rule.py`).

Stopping a guard discards its proof, and its status no longer shows whether it is intact. Each replica therefore notes
its doubt just before its guard stops. From then on, it stores that doubt and reports it to its peers separately, so
that an export can be repeated on any of them.
"""

from __future__ import annotations

from bisect import bisect_left
from contextlib import suppress

from msgspec.structs import replace

from cmkms.core.errors import DiskError
from cmkms.core.guard.custody import Holder
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.status import GuardStatus
from cmkms.core.votes.hrs import HRS, MAX_HEIGHT, NEVER, Step
from cmkms.keys.export_rule import Doubt, DoubtKind, merged, of_cluster
from cmkms.replica.filters.ruling import Action
from cmkms.replica.filters.vote_filters import VoteFilters
from cmkms.replica.home.stored_doubt import read_doubt, store_doubt
from cmkms.replica.key.custody import KeyCustody
from cmkms.replica.membership.guard_set import GuardSet
from cmkms.replica.ports import RpcNodes


class KeyDoubts:
    """One replica's view of the doubts about a key."""

    def __init__(self, guards: GuardSet, filters: VoteFilters, custody: KeyCustody, rpc: RpcNodes, disk: Disk) -> None:
        self._guards = guards
        self._filters = filters
        self._custody = custody
        self._rpc = rpc
        self._disk = disk
        self._stored = read_doubt(guards.files)
        self._before_stop = Doubt()
        """The local guard's doubt just before it stopped, if that happened in this process."""
        self._peers_before_stop: dict[str, Doubt] = {}
        """The peers' doubts at that time. An earlier release reports none once it has stopped."""

    def note_before_stop(self) -> None:
        """Note the doubts while the key is still ours. Call this before anything that may stop the local guard."""
        record = self._guards.local.record
        if record is None or not record.custody.is_ours:
            return
        self._before_stop = self._current_doubt(record)
        reports = {member: guard.report for member, guard in self._guards.peers.items()}
        self._peers_before_stop = {member: _doubt_in(report) for member, report in reports.items() if report.is_ours}

    def step(self) -> None:
        """Store the doubt of a stopped guard, and forget it once the key is ours again."""
        reported = self.reported
        if reported is None:
            self._before_stop = Doubt()
            self._peers_before_stop = {}
        to_store = Doubt() if reported is None else replace(reported, proven_from=0)
        if to_store != self._stored:
            with suppress(DiskError):  # The next step tries again.
                store_doubt(self._guards.files, self._disk, to_store)
                self._stored = to_store

    @property
    def reported(self) -> Doubt | None:
        """The local guard's doubt, or None while the key is ours."""
        record = self._guards.local.record
        if record is None or record.custody.is_ours:
            return None
        doubt = merged([self._stored, self._before_stop, self._current_doubt(record)])
        is_taken = record.custody.holder is Holder.TAKEN
        return replace(doubt, proven_from=0 if is_taken else self._before_stop.proven_from)

    @property
    def of_cluster(self) -> Doubt:
        """The doubt of the members' guards together. The local guard must have stopped."""
        roster = self._guards.roster
        if roster is None:
            return Doubt()
        doubts = [
            self._doubt_of(member, guard.report)
            for member, guard in self._guards.all.items()
            if roster.has(guard.member) and guard.report.is_active_under(roster.id)
        ]
        return of_cluster([doubt for doubt in doubts if doubt is not None], len(roster.members))

    @property
    def sentries(self) -> frozenset[str]:
        """The endpoints in `rpc` that are not known to be the validator's own node."""
        own_nodes = {name for name, node in self._guards.local.verifier.trust.nodes if node.is_own}
        return frozenset(self._rpc.names) - own_nodes

    def _doubt_of(self, member: str, report: GuardStatus) -> Doubt | None:
        """Return the doubt of a member's guard, or None if it is unknown."""
        peer = self._guards.others.get(member)
        if peer is None:
            return self.reported
        if report.is_ours:
            return _doubt_in(report)
        return peer.stopped_guards.get(self._guards.key_id, self._peers_before_stop.get(member))

    def _current_doubt(self, record: GuardRecord) -> Doubt:
        kind = self._current_kind(record)
        if kind is DoubtKind.NONE:
            return Doubt()
        filters = self._filters
        heights = (filters.skipped, filters.height_to_confirm, *map(filters.height_of, (Action.WAIT, Action.SKIP)))
        withheld = max(height or 0 for height in heights)
        proven_from = self._first_proven_height(record) if record.custody.is_ours else 0
        return Doubt(kind, proven_from, withheld, filters.shown_vote or NEVER)

    def _current_kind(self, record: GuardRecord) -> DoubtKind:
        trust = self._guards.local.verifier.trust
        if self._custody.has_unshared_import:
            return DoubtKind.UNSHARED
        if trust.had_other_signer or record.custody.holder is Holder.TAKEN:
            return DoubtKind.OTHER_SIGNER
        return DoubtKind.LOST_VOTES if trust.may_have_lost_votes else DoubtKind.NONE

    def _first_proven_height(self, record: GuardRecord) -> int:
        """Return the lowest height that a confirmation or a new block has shown to be unsigned, or 0."""
        trust = self._guards.local.verifier.trust

        def is_proven(height: int) -> bool:
            if not trust.is_confirmed(height) and not trust.watch.covers(height):
                return False
            # As with a vote, the filters can only take proof away.
            case = self._filters.case(record, HRS(height, 0, Step.PREVOTE))
            return case.is_confirmed or case.has_complete_record

        if not is_proven(MAX_HEIGHT):
            return 0
        # Proof for one height holds for all later ones.
        return bisect_left(range(MAX_HEIGHT), True, lo=1, key=is_proven)  # noqa: FBT003 - the value to find


def _doubt_in(report: GuardStatus) -> Doubt:
    """Return the doubt of a peer's guard that has not stopped. Its status shows neither the kind nor any proof."""
    return Doubt() if report.is_intact else Doubt(DoubtKind.LOST_VOTES, withheld=report.skipped)
