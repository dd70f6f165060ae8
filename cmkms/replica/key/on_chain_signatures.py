"""Detect a conflicting signer by comparing this key's on-chain signatures with those the cluster issued.

Every signature is verified, no matter which replica reports it. If the cluster did not issue it, the guard's watermark
must be raised. We conclude that another signer is using the key if the cluster signed something different at that HRS,
or if a majority of guards are verified and confirm that they are still below it. After two such heights, the key counts
as taken. The warning ends early if the key is reclaimed and a later block has a precommit that the cluster issued.

This module only reports its findings. `OpenKey` applies them to the guard.
"""

import math
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from cmkms.cluster.peers.messages import IncludedPrecommit, ObservedPrecommit
from cmkms.core.guard.custody import NEVER_TRANSFERRED, Custody, Holder
from cmkms.core.guard.messages import Peek, Peeked
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.roster_id import majority
from cmkms.core.guard.status import GuardStatus
from cmkms.core.votes.errors import SignBytesError
from cmkms.core.votes.hrs import HRS, chain_and_hrs_of
from cmkms.core.votes.names import signs_for
from cmkms.core.votes.signbytes import parse_sign_bytes
from cmkms.monitoring.on_chain import OnChain, Tip, is_reset
from cmkms.monitoring.times import duration, unix
from cmkms.nodes.rpc.validator import MAX_LAG_BLOCKS
from cmkms.problems import Problem
from cmkms.problems.network import ClockAheadOfChain, NodeContradicted, NodeStuck
from cmkms.replica.home.key_lifecycle import voted_height
from cmkms.replica.membership.guard_set import GuardSet
from cmkms.replica.ports import LATEST_BLOCKS, Environment, Send
from cmkms.signing.last_signature import Signatures

WARNING_SECONDS: Final = 600.0
"""How long the conflicting-signer warning lasts after the last sighting. RPC is polled at least once a minute."""
SETTLED_SECONDS: Final = 1.0
"""Time for every replica to ask the others for their watermarks, before any of them raises its own."""
NO_TERM: Final = 0
"""The term of a `Peek` that does not come from a leader, and therefore outranks nobody."""
CONFIRMING_SECONDS: Final = 10
"""How long votes are held after the first conflicting height, while we check the next blocks."""
_POLL_SECONDS: Final = 2
"""How often the nodes are polled during that time."""
_MAX_UNCHECKED: Final = 64
_JAIL_DELAY: Final = 2
"""A jailed validator stays in the set for one more block, so only a later vote proves it was unjailed."""
_STUCK_BLOCKS: Final = 10
"""How many blocks we may vote on while a node's height stays the same, before it counts as stuck."""
CONFLICTING_HEIGHTS_TO_STOP: Final = 2
"""Conflicting heights before we stop signing. Two tolerates a false alarm; a real signer soon conflicts again."""


class _Sighting(NamedTuple):
    """A precommit found in a block, with the time we saw it and the roster in effect at that time."""

    hrs: HRS
    seen_at: float
    roster: Roster | None


class _Position(NamedTuple):
    """Orders votes even across a watermark reset, after which heights repeat."""

    roster_number: int
    height: int


class Findings(NamedTuple):
    """What the chain has shown since the last `OnChainSignatures.recheck`."""

    unknown_vote: HRS | None = None
    """A precommit by this key that the cluster is not known to have issued."""
    is_taken: bool = False
    """Whether another signer has conflicted with the cluster often enough for signing to stop."""


_NOTHING: Final = Findings()


def _as_behind(node: str, report: OnChain) -> OnChain:
    """Replace the report of a node whose blocks look old by our clock with one that marks the node as behind."""
    return OnChain(report.height, trouble=str(ClockAheadOfChain(node, duration(report.clock_ahead))), is_behind=True)


def _request_id(time: float) -> int:
    """Return the ID for a `Peek` that is sent at `time`. The response echoes it, and so tells when it was requested."""
    return int(time * 1e6)


class OnChainSignatures:
    """One replica's view of this key's on-chain signatures."""

    def __init__(
        self,
        guards: GuardSet,
        signatures: Signatures,
        ask_nodes: Callable[[int], None],
        environment: Environment,
        send: Send,
        *,
        in_shares: bool,
    ) -> None:
        """Initialize the tracker. See `RpcNodes.ask` for the meaning of `ask_nodes`."""
        self._guards = guards
        self._signatures = signatures
        self._ask_nodes = ask_nodes
        self._others = guards.others
        self._environment = environment
        self._send_to = send
        self._in_shares = in_shares
        self._reports: dict[str, OnChain] = {}
        self._tips: dict[str, Tip] = {}
        """Each node's tip in its last good report."""
        self._voted_at_tip: dict[str, int] = {}
        """The height of our last vote when each node first reported its current height."""
        self._stuck_nodes: dict[str, Problem] = {}
        """The nodes whose height stayed the same while we voted on many more blocks. This is only for display."""
        self.height_read_by_peer = 0
        """The last block in which a peer has found our precommit. It affects only when monitoring polls."""
        self._contradicted: Mapping[str, str] = {}
        """The nodes that monitoring does not follow, each with one that contradicts it. Decisions ignore this."""
        self._jail_report = OnChain()
        """The report with the highest block among those that included the validator's jail status."""
        self._unchecked_sightings: deque[_Sighting] = deque(maxlen=_MAX_UNCHECKED)
        """This key's on-chain precommits that have yet to be compared with the guards, lowest first."""
        self._peer_watermarks: dict[str, Peeked] = {}
        """Each peer's latest response when asked for its watermark."""
        self._foreign_heights: set[int] = set()
        """Heights signed by another signer."""
        self._last_foreign_vote = _Position(0, 0)
        """The other signer's last vote."""
        self._last_resolved_vote = _Position(0, 0)
        """The other signer's last vote before the key was reclaimed. Votes up to this one raise no further warning."""
        self._custody_at_warning = NEVER_TRANSFERRED
        """The custody when the current warning began. If it has since returned to us, the key was reclaimed."""
        self._foreign_vote_seen_at = 0.0
        self._stopped_at_height = 0
        """The conflicting height at which signing was last stopped. Only later ones count toward another stop."""
        self._hold_votes_until = 0.0
        """Votes are held until this time, while the next blocks show whether the other signer is still voting."""

    @property
    def newest_report(self) -> OnChain | None:
        """The report from the node with the highest block, for use in decisions. None if no node has been polled.

        A node whose blocks look old by our clock counts as behind, even if its height is rising.
        """
        reports = self._reports.items()
        return self._newest(_as_behind(node, report) if report.clock_ahead else report for node, report in reports)

    @property
    def monitored_report(self) -> OnChain | None:
        """The report from the node with the highest uncontradicted block, or None if no node has been polled."""
        return self._newest(report for node, report in self._reports.items() if node not in self._contradicted)

    @property
    def unreliable(self) -> dict[str, Problem]:
        """The nodes that respond, but are stuck or contradicted."""
        return self._stuck_nodes | {node: NodeContradicted(node, other) for node, other in self._contradicted.items()}

    @property
    def _voted_height(self) -> int:
        return voted_height(self._guards.local.record, self._signatures.last)

    @property
    def _custody(self) -> Custody:
        return self._guards.report.custody or NEVER_TRANSFERRED

    def _newest(self, reports: Iterable[OnChain]) -> OnChain | None:
        """Return the best report, corrected by our own votes and by the last known jail status."""
        # A current report beats any other. Among equals, the highest block wins.
        newest = max(reports, key=lambda report: (report.is_current, report.height), default=None)
        if newest is None:
            return None
        if newest.is_outside and self._voted_height > newest.height:
            newest = replace(newest, is_outside=False)  # We have voted since, so the key is in the set.
        return self._with_jail_status(newest)

    def _with_jail_status(self, report: OnChain) -> OnChain:
        """Return the report with the most recent jail status that any node has shown."""
        jail_report = self._jail_report
        has_latest_jail_status = report.has_record and report.height >= jail_report.height
        if has_latest_jail_status:
            return report
        if not jail_report.is_jailed and not report.is_jailed:
            return report
        # This report is older or has no jail status, so the last known status applies. Only a return to the validator
        # set shows that the validator has been unjailed since.
        if self._has_returned_to_set(report):
            jail_report = OnChain()  # An empty report means "not jailed".
        return replace(
            report,
            is_jailed=jail_report.is_jailed,
            jailed_until=jail_report.jailed_until,
            is_tombstoned=jail_report.is_tombstoned,
        )

    def _has_returned_to_set(self, report: OnChain) -> bool:
        """Return True if the validator was outside the set in the last jail report, and has been in it since."""
        jail_report = self._jail_report
        if not jail_report.is_outside:
            return False
        if report.is_in_set and report.height > jail_report.height:
            return True
        return self._voted_height >= jail_report.height + _JAIL_DELAY

    @property
    def penalties(self) -> tuple[bool, bool]:
        """The last known `(is_jailed, is_tombstoned)` status. Cheaper to compute than `newest_report`."""
        return self._jail_report.is_jailed, self._jail_report.is_tombstoned

    def observe_node(self, node: str, reported: OnChain, precommits: Iterable[tuple[bytes, bytes]]) -> None:
        """Record a node's report and this key's recent precommits, given as `(sign_bytes, signature)` pairs."""
        if reported.clock_ahead and self._voted_height > reported.height + MAX_LAG_BLOCKS:
            # We have voted far above the node's height, so its blocks look old because it lags, not because of our
            # clock.
            reported = _as_behind(node, reported)
        self._reports[node] = reported
        self._stuck_nodes.pop(node, None)
        if reported.is_current:
            self._track_tip(node, Tip(reported.height, unix(reported.block_time)))
        has_latest_jail_status = reported.has_record and reported.height >= self._jail_report.height
        if has_latest_jail_status and node not in self._contradicted:
            self._jail_report = reported
        for sign_bytes, signature in precommits:
            if self._guards.files.verify(sign_bytes, signature):
                self._observe_verified(sign_bytes)
                for other in self._others:
                    self._send_to(other.member, ObservedPrecommit(self._guards.key_id, sign_bytes, signature))

    def _track_tip(self, node: str, tip: Tip) -> None:
        """Notice a node that is stuck, or whose chain has been reset."""
        previous_tip = self._tips.get(node)
        has_moved = previous_tip is None or tip.height != previous_tip.height
        # Count our votes from the time when the tip last moved. If we had not voted by then, count from our first vote,
        # which may be at any height, since a chain reports a tip of 0 until its first block.
        if has_moved or self._voted_at_tip[node] == 0:
            self._voted_at_tip[node] = self._voted_height
        elif self._voted_height > max(self._voted_at_tip[node], tip.height) + _STUCK_BLOCKS:
            self._stuck_nodes[node] = NodeStuck(node, tip.height)
        if previous_tip is not None and is_reset(previous_tip, tip):
            self._jail_report = OnChain()
        self._tips[node] = tip

    def forget(self, node: str) -> None:
        """Discard the reports of a node that is no longer in `rpc`, including any jail status that came from it."""
        for by_node in (self._reports, self._tips, self._voted_at_tip, self._stuck_nodes):
            by_node.pop(node, None)
        self._contradicted = {name: other for name, other in self._contradicted.items() if node not in {name, other}}
        self._jail_report = OnChain()

    def disregard(self, contradicted: Mapping[str, str]) -> None:
        """Keep the status from following these nodes, each of which is mapped to a node that contradicts it."""
        newly_contradicted = contradicted.keys() - self._contradicted.keys()
        if newly_contradicted:
            self._jail_report = OnChain()  # The last known jail status may have come from one of them.
        self._contradicted = contradicted

    def share_included(self, node: str, included: Mapping[int, bytes]) -> None:
        """Tell the peers which final commits have this key's precommit, so that they need not read them too."""
        if node in self._contradicted:
            return
        for height, sign_bytes in sorted(included.items()):
            if self._signatures.has_first_round_precommit(height, sign_bytes):
                for other in self._others:
                    self._send_to(other.member, IncludedPrecommit(self._guards.key_id, height, sign_bytes))

    def observe(self, sign_bytes: bytes, signature: bytes) -> None:
        """Handle an on-chain precommit reported by a peer."""
        if self._guards.files.verify(sign_bytes, signature):
            self._observe_verified(sign_bytes)

    def observe_watermark(self, member: str, peeked: Peeked) -> None:
        """Handle a peer's response to `_ask_lagging_guards`."""
        self._peer_watermarks[member] = peeked

    def _observe_verified(self, sign_bytes: bytes) -> None:
        """Compare an on-chain precommit with ours at that HRS. If we know of none, queue it for `recheck`."""
        try:
            chain_id, hrs = chain_and_hrs_of(sign_bytes)
        except SignBytesError:
            return
        if not signs_for(self._guards.key_id, chain_id):
            return
        issued_bytes = self._signatures.precommits.get(hrs)
        if self._predates_roster(hrs) or self._predates_reset(sign_bytes):
            return
        if issued_bytes == sign_bytes:
            self._resolve_warning(hrs)
        elif issued_bytes is not None:
            self._record_foreign_vote(hrs)
        elif not self._unchecked_sightings or hrs > self._unchecked_sightings[-1].hrs:
            sighting = _Sighting(hrs, seen_at=self._others.clock(), roster=self._guards.roster)
            self._unchecked_sightings.append(sighting)
            self._ask_lagging_guards(sighting)

    def _resolve_warning(self, hrs: HRS) -> None:
        """End the warning if our own precommit at `hrs` follows both the other signer's last vote and a reclaim."""
        if not self.signed_elsewhere:
            return
        if _Position(self._signatures.roster_number, hrs.height) <= self._last_foreign_vote:
            return
        # Without a reclaim, our vote may merely have been quicker than the other signer's.
        was_reclaimed = self._custody.is_ours and self._custody > self._custody_at_warning
        if was_reclaimed:
            self._last_resolved_vote = self._last_foreign_vote

    def _predates_roster(self, hrs: HRS) -> bool:
        """Return True if an on-chain precommit at `hrs` should be attributed to an earlier roster, and so ignored.

        That is the case if our last signature is from an earlier roster, and is at or above `hrs`. The current roster
        may have started with a watermark reset that this home has no record of.
        """
        last_signature = self._signatures.last
        # After a known reset, the new chain reuses the old heights, so `_predates_reset` decides by time instead.
        has_known_reset = self._guards.membership.reset is not None
        if has_known_reset or last_signature is None:
            return False
        return last_signature.hrs >= hrs and last_signature.roster_number < self._signatures.roster_number

    def _predates_reset(self, sign_bytes: bytes) -> bool:
        """Return True if a precommit is dated before the last watermark reset, and so belongs to the old chain."""
        reset = self._guards.membership.reset
        if reset is None:
            return False
        # If the reset's time was not recorded, `reset` has a somewhat later one, and a few precommits on the new chain
        # may be ignored too. A conflicting signer that keeps running soon signs after that time, and is still detected.
        signed_at = parse_sign_bytes(sign_bytes).timestamp.seconds
        return reset.is_after(signed_at)

    def recheck(self) -> Findings:
        """Evaluate the precommits that have been observed. Each finding is returned only once."""
        if not self._unchecked_sightings and not self._foreign_heights:
            return _NOTHING
        unknown_vote = self._compare_with_guards()
        is_taken = self._is_conclusive
        if is_taken:
            self._stopped_at_height = max(self._foreign_heights)
            self._hold_votes_until = 0.0
        return Findings(unknown_vote, is_taken)

    def _compare_with_guards(self) -> HRS | None:
        """Check the newest queued precommit against the guards' watermarks, and return it if it is unknown to them.

        A precommit is checked only after `SETTLED_SECONDS`, and the result also disposes of all older ones. If the
        guards prove that the cluster cannot have signed it, it is recorded as another signer's vote.
        """
        roster = self._guards.roster
        now = self._others.clock()
        if not self._unchecked_sightings or roster is None:
            return None
        self._ask_lagging_guards(self._unchecked_sightings[-1])
        settled = [sighting for sighting in self._unchecked_sightings if now >= sighting.seen_at + SETTLED_SECONDS]
        if not settled:
            return None
        sighting = settled[-1]
        reports = self._conclusive_reports(sighting, roster)
        needed = majority(len(roster.members))
        if len(reports) < needed:
            return None  # Try again once more guards have responded.
        for _ in settled:
            self._unchecked_sightings.popleft()

        was_reset_since = roster.lowered and roster != sighting.roster
        if was_reset_since or self._predates_roster(sighting.hrs):
            return None
        guards_at_vote = [report for report in reports if report.is_intact and report.hrs >= sighting.hrs]
        if len(guards_at_vote) >= needed:
            return None  # A majority has reached this vote, so it may well be our own.
        if self._is_denied(sighting.hrs, reports, roster):
            self._record_foreign_vote(sighting.hrs)
        return sighting.hrs

    def _conclusive_reports(self, sighting: _Sighting, roster: Roster) -> list[GuardStatus]:
        """Return the reports of the active guards for which we can tell whether they had reached the sighted vote."""
        guards = self._guards
        peer_reports = [self._conclusive_report(sighting, peer, guard.report) for peer, guard in guards.peers.items()]
        reports = [guards.report, *peer_reports]
        return [report for report in reports if report is not None and report.is_active_under(roster.id)]

    def _is_denied(self, hrs: HRS, reports: list[GuardStatus], roster: Roster) -> bool:
        """Return True if so many guards have not accepted a vote that the rest cannot have formed a quorum."""
        guards_below = [report for report in reports if report.is_intact and report.hrs < hrs]
        # A peer that detected the other signer before we did has raised its watermark since, so it is no longer below
        # the vote. Its report that the key was taken counts as a denial instead.
        custodies = [report.custody for report in reports if report.custody]
        takeovers = [custody for custody in custodies if custody > self._custody and custody.holder is Holder.TAKEN]
        denials_needed = len(roster.members) - roster.needed + 1
        if self._in_shares:
            denials_needed += 1  # With key shares, allow for one member that lies.
        return len(guards_below) + len(takeovers) >= denials_needed

    def _conclusive_report(self, sighting: _Sighting, member: str, report: GuardStatus) -> GuardStatus | None:
        """Return a peer's report if it tells whether the guard has accepted the sighted vote, and otherwise None.

        A report of a lower watermark may predate the vote, however recently it arrived, because a slow link or disk can
        delay it by seconds. Only the response to a later request proves that the guard was still below the vote.
        """
        if report.hrs >= sighting.hrs:
            return report
        peeked = self._peer_watermarks.get(member)
        # The request ID (`rpc`) encodes the time of the request, so this discards a response to an earlier one.
        if peeked is None or peeked.rpc < _request_id(sighting.seen_at):
            return None
        is_same_guard = peeked.usable and (peeked.roster_id, peeked.file_id) == (report.roster_id, report.file_id)
        return replace(report, hrs=peeked.hrs) if is_same_guard else None

    def _ask_lagging_guards(self, sighting: _Sighting) -> None:
        """Request a fresh watermark from each peer whose last report does not tell whether it has reached the vote."""
        for member, guard in self._guards.peers.items():
            if self._conclusive_report(sighting, member, guard.report) is None:
                self._send_to(member, Peek(_request_id(self._others.clock()), NO_TERM, self._guards.key_id))

    def _record_foreign_vote(self, hrs: HRS) -> None:
        """Record another signer's vote. The first one holds our votes while the next blocks are checked."""
        now = self._others.clock()
        position = _Position(self._signatures.roster_number, hrs.height)
        if hrs.height not in self._foreign_heights:
            self._environment.log.critical(
                "another signer uses this key", chain=self._guards.key_id, signed_at=str(hrs)
            )
        is_new_incident = not self.signed_elsewhere and position > self._last_resolved_vote
        if is_new_incident:
            self._custody_at_warning = self._custody
            self._hold_votes_until = now + CONFIRMING_SECONDS
            # Poll the nodes repeatedly while the votes are held, to find a second conflict quickly.
            for delay in range(_POLL_SECONDS, CONFIRMING_SECONDS, _POLL_SECONDS):
                self._environment.timer(delay, lambda: self._ask_nodes(LATEST_BLOCKS))
        self._foreign_heights.add(hrs.height)
        self._foreign_vote_seen_at = now
        self._last_foreign_vote = max(self._last_foreign_vote, position)
        if self._is_conclusive:
            self._hold_votes_until = math.inf  # Hold every vote until the finding has been applied.

    @property
    def _is_conclusive(self) -> bool:
        """Whether another signer has signed at enough new heights for signing to stop."""
        return sum(height > self._stopped_at_height for height in self._foreign_heights) >= CONFLICTING_HEIGHTS_TO_STOP

    @property
    def is_confirming(self) -> bool:
        """Whether votes are being held while we check the next blocks for a second conflicting signature."""
        return self._hold_votes_until > 0 and self._others.clock() < self._hold_votes_until

    @property
    def signed_elsewhere(self) -> int:
        """The last height signed by another signer, or 0 if none was seen recently or a reclaim has succeeded."""
        is_recent = self._others.clock() < self._foreign_vote_seen_at + WARNING_SECONDS
        if is_recent and self._last_foreign_vote > self._last_resolved_vote:
            return self._last_foreign_vote.height
        return 0
