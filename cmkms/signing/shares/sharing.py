"""The lifecycle of one key's shares on one replica: DKG, scheduled or manual resharing, and deleting old shares.

`dealing_policy.py` decides who receives shares, and `holdings.py` decides which epochs are used and deleted. The caller
provides the transport: the peer connections for consensus keys, or HTTP between the key servers for application secrets
(`cmkms/secrets/server/master_key.py`).
"""

import dataclasses
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace
from nacl.public import PublicKey, SealedBox

from cmkms.common.allowance import Allowance
from cmkms.common.binary import quoted
from cmkms.core.errors import OperatorError, TryAgainError
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.roster_id import majority
from cmkms.core.votes.names import KeyId
from cmkms.monitoring.repeat_filter import REPEAT_SECONDS, RepeatFilter
from cmkms.problems import Problem, Verbatim
from cmkms.problems.shares import (
    DealingUnderWay,
    FormerMembersListed,
    HoldersOffline,
    ListChanged,
    ListOutdated,
    MembersNotListed,
    PartiesTimedOut,
    PartyRefused,
    PartyReplaced,
    PartyReportsFailure,
)
from cmkms.signing.shares.dealing_policy import DealingPolicy, SharingPorts
from cmkms.signing.shares.dkg import DealingPlan, DealingSession, Failed, Made
from cmkms.signing.shares.epoch import Epoch, encode_epoch
from cmkms.signing.shares.messages import (
    BUSY,
    FINISHED,
    MESSAGES,
    EncryptedShare,
    EpochsAnnouncement,
    Message,
    OpenSession,
    PeerListAnnouncement,
    PeerListEntry,
    SessionMessage,
    SessionOrigin,
    SessionRefused,
    ThresholdAnnouncement,
)
from cmkms.signing.shares.saved_peers import SavedPeers
from cmkms.signing.shares.shamir import usual_threshold
from cmkms.signing.shares.status import SharesStatus
from cmkms.signing.shares.store import ShareStore

RETRY_SECONDS: Final = 2.0
"""The initial backoff after a failed session. It doubles with each further failure, up to `MAX_BACKOFF_SECONDS`."""
MAX_BACKOFF_SECONDS: Final = 300.0
CHANGE_SECONDS: Final = 300.0
"""How long the shares dealt for a planned membership change are exempt from scheduled resharing."""
LOOK_SECONDS: Final = 0.5
"""How often the schedule is checked."""
SETTLE_SECONDS: Final = 30.0
"""How long to wait for all holders to confirm a new epoch before starting another session."""
WIPE_SECONDS: Final = 5.0
"""How long an old epoch is kept after its successor is complete, for requests that are still using it."""
_TRANSIENT_REFUSALS: Final = {quoted(BUSY), quoted(FINISHED)}
"""The transient refusal reasons in their decoded form, since decoding adds quotes around the text."""


class _Origin(NamedTuple):
    """Which replica started a session, and why."""

    replica: str
    session: bytes
    reason: str


class Sharing(DealingPolicy):
    """Manages one key's shares. Signatures use `for_signing`, or the epoch whose number the leader specifies."""

    session_seconds = 10.0
    """The timeout for a session, which needs three round trips."""
    change_seconds = CHANGE_SECONDS

    def __init__(
        self, key_id: KeyId, peer_list: SavedPeers, store: ShareStore, ports: SharingPorts, renew_seconds: float
    ) -> None:
        """Load the shares. A `renew_seconds` of 0 disables scheduled resharing."""
        for epoch in store.epochs:
            # A whole key needs no check, because it comes from the key file rather than from a share file.
            if not epoch.is_whole and not epoch.is_of(store.group, peer_list.me):
                store.disown(epoch)
        for damage in store.damage:
            ports.log.error("a key share is lost; the next renewal will replace it", chain=key_id, reason=damage)
        super().__init__(key_id, peer_list, store, ports)
        self.renew_seconds = renew_seconds
        self.recovery_key = b""
        """The public key to which each share is encrypted for backup on the peers, or empty for no backup."""
        self._session: DealingSession | None = None
        self._connected: dict[str, None] = {}
        """The connected replicas, in the order in which they connected."""
        self._sent_counts: dict[str, int] = {}
        """How many messages each other party has been sent, counting the plan as the first."""
        self._times_out_at = 0.0
        """The session's deadline, or 0 once its result has been handled."""
        self._next_try_at = 0.0
        self._settled_at = ports.clock()
        """The last time at which no guard had a staged epoch."""
        self._succeeded_at = ports.clock() - RETRY_SECONDS
        """When the last session succeeded. Sessions from before this process started are not known."""
        self._last_staged_id = b""
        """The ID of the last epoch that this process stored at the end of a session."""
        self._refused_at = -RETRY_SECONDS
        self._refusal: Problem | None = None
        """The reason a replica refused the last session, if the refusal is permanent."""
        self._backoff = RETRY_SECONDS
        self._finished_sessions = deque[bytes](maxlen=64)
        self._wipes_at: float | None = None
        self._logged_problem: Problem | None = None
        self._origin = _Origin(replica="", session=b"", reason="")
        """The origin of the latest session."""
        self._backup_allowance = Allowance(burst=8, per_second=1)
        self._dealing_log_limit = RepeatFilter()
        self._dealt_at = 0.0
        """When this replica last dealt shares. It serves only to rate-limit the log."""
        self.current: Epoch | None = self._holdings.current
        """The current epoch, on which all status reports and decisions are based."""
        self.for_signing: Epoch | None = self.current
        """See `Holdings.for_signing`."""
        self.roster = b""
        """See `Epochs.roster`."""
        self.waiting_for: Problem | None = None
        """The problem that is delaying the next epoch."""

    # ----------------------------------------------------------------------------------------------------------- status

    @property
    def is_new(self) -> bool:
        """Whether the key was generated by DKG, so that it has never existed as a whole."""
        if self.current is None or self.current.number != 1:
            return False
        was_imported = self.current.since <= 0  # Shares that were produced on a single host have no date.
        was_split = any(epoch.is_whole for epoch in self._store.epochs)
        return not was_imported and not was_split

    @property
    def is_whole(self) -> bool:
        """Whether the key has not been split yet."""
        return self.current is not None and self.current.is_whole

    def get(self, number: int) -> Epoch | None:
        """Return the epoch with this number, or None if it is not stored or may not sign for the current roster."""
        for epoch in self._store.epochs:
            if epoch.number == number and self._holdings.may_sign_with(epoch):
                return epoch
        return None

    def serve(self, roster: Roster) -> None:
        """Sign for this roster from now on. The roster does not determine who receives shares."""
        # Signature shares are bound to the roster's hash, but only if it was elected and so has a starting watermark.
        self.roster = b"" if roster.begins is None else roster.id.hash
        members = tuple(sorted(member.id for member in roster.members))
        threshold = roster.needed if roster.epoch else self.initial_threshold(members)
        self._holdings.serve(roster, members, threshold)
        self._choose_epoch()

    def initial_threshold(self, members: tuple[str, ...]) -> int:
        """Return the threshold under a roster that names no epoch: that of these members' oldest shares, if any."""
        thresholds = self._holdings.thresholds(members)
        return thresholds[0] if thresholds else self.peer_list.threshold_for(len(members))

    def doubt(self, number: int) -> None:
        """Sign with another epoch if possible, because the peers have not provided shares for this one."""
        self._holdings.doubt(number)
        self._choose_epoch()

    @property
    def under_way(self) -> bool:
        return self._session is not None and self._session.result is None

    @property
    def _has_just_succeeded(self) -> bool:
        return self._ports.clock() < self._succeeded_at + RETRY_SECONDS

    def _is_party(self, peer: str) -> bool:
        """Return True if a session is under way, and this peer takes part in it."""
        return self.under_way and peer in self._sent_counts

    def lacks_share(self, member: str) -> bool:
        """Return True if a replica is known to have no share of the current epoch."""
        if self.current is None:
            return member == self._me  # We have no share, and cannot tell which epoch the others should have.
        if member not in self._holdings.connected:
            return False
        return not self._holdings.has_share(member, self.current)

    def holders_outside(self, guards: Iterable[str]) -> list[str]:
        """Return the replicas outside `guards` that still hold a share. They should run until it has been deleted."""
        members = set(guards)
        outsiders = [member for member in self._holdings.connected if member not in members]
        return [member for member in outsiders if self._holdings.epochs_of(member)]

    def status(self) -> SharesStatus:
        current = self.current
        marker = self._store.marker
        guards = self._holdings.guards
        holders = {} if current is None else current.holders
        dealt_at = 0 if current is None else current.since
        overdue_since = self._due_since(dealt_at) if holders and not self.is_whole else 0
        obstacle = self.waiting_for
        if not obstacle and overdue_since:
            # Only the replica that starts the session knows what is delaying it. We can at least tell who is offline.
            obstacle = self._absent_recipients(guards)
        known_replicas = sorted({*guards, *holders, *self.peer_list.members})
        return SharesStatus(
            key_id=self.key_id,
            pub_key=self.key.hex() if current is None else current.group_key.hex(),
            is_whole=self.is_whole,
            epoch=0 if current is None else current.number,
            dealt_at=dealt_at,
            overdue_since=overdue_since,
            threshold=0 if current is None else current.threshold,
            share_count=len(holders),
            next_threshold=self.peer_list.threshold_for(len(guards)),
            threshold_reason=marker.why if marker.threshold else "",
            renew_seconds=self.renew_seconds,
            keeps_old=self._holdings.retained_epoch is not None,
            is_splitting=self.is_split_requested and self.is_whole,
            is_under_way=self.under_way or bool(self._store.staged),
            waiting_for=str(obstacle or ""),
            holders={member: self._describe_holder(member) for member in known_replicas},
        )

    def _describe_holder(self, member: str) -> str:
        if member not in self._holdings.connected:
            return "away"
        descriptions = []
        for epoch in sorted(self._holdings.epochs_of(member), key=lambda epoch: epoch.number):
            remark = " (not all holders have it yet)" if epoch.staged else ""
            descriptions.append(f"{epoch.number}{remark}")
        return f"set {', '.join(descriptions)}" if descriptions else "no share"

    # -------------------------------------------------------------------------------------------- called on peer events

    def peer_up(self, member: str, identity: bytes = b"") -> None:
        """Send our state and the current session's messages to a newly connected replica with this identity hash."""
        # A session must not continue with another host than the one that we knew, or had listed, under this ID.
        known_identity = self.peer_list.authenticated.get(member) or self.peer_list.identities.get(member)
        is_other_host = bool(known_identity) and known_identity != identity
        if self._is_party(member) and is_other_host:
            self._abandon(PartyReplaced(member))
        self.peer_list.authenticated[member] = identity
        self._connected[member] = None

        self._send(member, self._epochs_announcement())
        self._send_list([member])
        self._send_share_backup([member])
        if self._session is not None and member in self._sent_counts:
            self._sent_counts[member] = 0  # It may have missed any of the session's messages, so resend them all.
            self._flush_session()

    def peer_down(self, member: str) -> None:
        self._connected.pop(member, None)
        for reports in (
            self._holdings.peer_epochs,
            self._peer_pub_keys,
            self.peer_list.reported_lists,
            self.peer_list.peer_thresholds,
        ):
            reports.pop(member, None)
        self._choose_epoch()

    def received(self, member: str, data: bytes) -> None:
        """Handle a peer's announcement, session message or share backup. Raises `PeerProtocolError` if invalid."""
        match MESSAGES.unpack(data):
            case EpochsAnnouncement(key=pub_key, stored=epochs):
                self._peer_pub_keys[member] = pub_key
                self._holdings.peer_epochs[member] = epochs
                self._use_complete_epochs()
                self._choose_epoch()
            case PeerListAnnouncement(members=lines):
                self.peer_list.reported_lists[member] = {line.id: line.identity for line in lines}
            case ThresholdAnnouncement(number=threshold):
                self.peer_list.peer_thresholds[member] = threshold
            case SessionOrigin(session=session_id, why=reason):
                is_busy_with_another = self.under_way and session_id != self._origin.session
                if not is_busy_with_another:
                    self._origin = _Origin(member, session_id, reason)
            case OpenSession(plan=plan):
                self._join_session(member, plan)
            case SessionMessage(session=session_id, data=payload) if self._session and self._session.id == session_id:
                self._session.receive(member, payload)
                self._flush_session()
            case SessionRefused(session=session_id, why=reason) if self._session and self._session.id == session_id:
                self._handle_refusal(member, reason)
            case EncryptedShare(number=number, data=sealed) if self._admit_backup(member, number):
                self._try_write(lambda: self._store.keep_sealed(member, number, sealed))
            case _:
                pass  # It is for another session, is a backup that we declined, or is of an unknown type.

    def _admit_backup(self, member: str, number: int) -> bool:
        """Return True if we should store a peer's encrypted backup of its share of epoch `number`.

        Only the holders of a known epoch may send one, which bounds the disk space, and only at a limited rate.
        """
        is_holder = any(epoch.number == number and member in epoch.holders for epoch in self._store.epochs)
        return is_holder and self._backup_allowance.take((member, number), self._ports.clock())

    def _handle_refusal(self, member: str, reason: str) -> None:
        """End the current session because one of its parties has refused to take part."""
        if not self._is_party(member):
            return
        problem = PartyRefused(member, quoted(reason))
        if reason in _TRANSIENT_REFUSALS:
            self._abandon(problem)
        else:
            # Every party gets a permanent refusal directly, so there is no need to notify the others.
            self._fail(problem)
            self._refused_at = self._ports.clock()
            self._refusal = problem

    # ---------------------------------------------------------------------------------------------- called periodically

    def run_periodic(self, guards: Iterable[str], *, changing: bool = False) -> None:
        """Handle timeouts and scheduled resharing. Call this a few times per second.

        `guards` lists the roster's members, if there is a roster. `changing` is True during a membership change.
        """
        guards = tuple(sorted(guards)) or self.peer_list.members
        if guards != self._holdings.guards:
            self._holdings.guards = guards
            self._choose_epoch()
        now = self._ports.clock()
        if self.under_way and now > self._times_out_at:
            self._time_out()
        self._wipe_outdated(now)
        has_staged_epoch = any(stored.staged for guard in guards for stored in self._holdings.epochs_of(guard))
        if not has_staged_epoch:
            self._settled_at = now
        is_idle = not self.under_way and not changing
        if is_idle and now >= self._next_try_at:
            self._begin_if_due(now)

    def _begin_if_due(self, now: float) -> None:
        """Start a session if one is due. Otherwise, record and log whatever is delaying it."""
        plan_or_problem = self._plan_due()
        if isinstance(plan_or_problem, DealingPlan):
            self._start_session(plan_or_problem, "on schedule")
            return
        problem = plan_or_problem
        self._next_try_at = now + LOOK_SECONDS
        self.waiting_for = problem
        if isinstance(problem, Problem) and problem != self._logged_problem:
            self._log.warning("resharing is waiting", chain=self.key_id, reason=str(problem))
            self._logged_problem = problem

    # ------------------------------------------------------------------------------------------------ operator commands

    def renew(self) -> None:
        """Start a resharing.

        Raises:
            TryAgainError: If another session is running. It does not count, because it began before the request.
            OperatorError: If anything else prevents the resharing.
        """
        self._reset_epoch_limit()
        # The other parties finish a session at slightly different times, and refuse a new one until they have.
        is_being_confirmed = bool(self._store.staged) and self._has_just_succeeded
        if self.under_way or is_being_confirmed:
            raise TryAgainError(DealingUnderWay())
        plan = self._plan_next(self.peer_list.members)
        if isinstance(plan, Problem):
            raise OperatorError(plan)
        self._start_session(plan, "with `cmkms shares renew`")

    def split_whole_key(self) -> None:
        """Split the whole key that every replica holds into shares. The command must be run on each host.

        Raises the same errors as `renew`, but the request remains in effect and is retried periodically.
        """
        self.is_split_requested = True
        self._backoff = RETRY_SECONDS
        self.renew()

    def set_holders(self, machines: Mapping[str, bytes], needed: int) -> None:
        """Change the intended holders as `DealingPolicy.set_holders` does, and send the new list to the peers."""
        before = self.peer_list.identities, self.peer_list.own_threshold
        super().set_holders(machines, needed)
        if (self.peer_list.identities, self.peer_list.own_threshold) != before:
            self._list_changed()

    def set_list(self, identities: Mapping[str, bytes]) -> None:
        """Follow a peer list that a command on this host has already saved."""
        self.peer_list.change(identities)
        self._list_changed()

    def _list_changed(self) -> None:
        """Announce the new peer list, and abandon a running session that no longer fits it."""
        self._send_list(self._connected)
        if self._session is not None and self.under_way and self.review(self._session.plan):
            self._abandon(ListChanged())  # Otherwise, a replica that is being removed could delay the change.

    def set_threshold(self, threshold: int, why: str) -> None:
        """Set the threshold for future epochs, or 0 for the default. Raises `OperatorError` on failure."""
        count = len(self.peer_list.members)
        if threshold and not majority(count) <= threshold <= count:
            raise OperatorError(
                f"expected {majority(count)} to {count}: the threshold must be at least a majority of the {count} "
                "replicas"
            )
        marker = replace(self._store.marker, threshold=threshold, why=why)
        failure = self._try_write(lambda: self._store.mark(marker))
        self._send_list(self._connected)
        if failure:
            raise OperatorError(failure)

    def delete_old(self) -> None:
        """Delete the shares that were kept from before the last change. Raises `OperatorError` on failure."""
        retained = self._holdings.retained_epoch
        if retained is None and len(self._store.epochs) > 1:
            raise OperatorError(
                "this replica keeps its old share until every holder is connected and has the new one; see "
                "`cmkms shares show`, and then try again"
            )
        if retained is None:
            raise OperatorError("this replica has no old shares to delete")
        # A share that is still awaiting deletion must go too, or it would become the fallback.
        failures = [self._try_write(partial(self._store.wipe, epoch.id)) for epoch in self._holdings.replaced_epochs]
        self._choose_epoch()
        self._announce_epochs()
        if failure := next(filter(None, failures), None):
            raise OperatorError(failure)

    def _send_list(self, members: Iterable[str]) -> None:
        peer_list = PeerListAnnouncement(
            tuple(PeerListEntry(member, self.peer_list.identities[member]) for member in self.peer_list.members)
        )
        for member in members:
            self._send(member, peer_list)
            self._send(member, ThresholdAnnouncement(self.peer_list.own_threshold))

    def dealt_to(self, members: tuple[str, ...], needed: int) -> bytes:
        """Return the ID of the newest stored epoch that was dealt to these replicas, or empty bytes."""
        recipients = self._recipients() if members == self.peer_list.members else members
        return self._holdings.dealt_to(members, needed, recipients)

    def deal_to_list(self) -> Problem | None:
        """Reshare to exactly the local peer list. Call this repeatedly until it returns None.

        Until then, it returns the problem that is blocking the resharing.
        """
        recipients = self._recipients()
        if self.dealt_to(self.peer_list.members, self.peer_list.own_threshold):
            return None
        # A session that has just succeeded still needs its holders' confirmations, so it counts as under way.
        if self.under_way or self._has_just_succeeded:
            return self._refusal or DealingUnderWay()
        plan = self._plan_next(recipients)
        if isinstance(plan, Problem):
            return plan
        may_retry = self._ports.clock() >= self._refused_at + RETRY_SECONDS
        # All recipients call this at about the same time, and their sessions would collide. Each call therefore starts
        # one only with a probability of one in the number of recipients.
        if may_retry and self._wins_draw(among=len(recipients)):
            self._start_session(plan, "with `cmkms cluster change`")
        return self._refusal or DealingUnderWay()

    def _wins_draw(self, among: int) -> bool:
        """Return True with a probability of about one in `among`."""
        random_byte = self._ports.random(1)[0]
        return random_byte % among == 0

    # --------------------------------------------------------------------------------------------------------- schedule

    def _plan_due(self) -> DealingPlan | Problem | None:
        """Return the plan for a session that is due, the problem delaying it, or None if there is nothing to do."""
        if self.is_whole:
            # Normally the last replica to get the command starts the split. If two got it at once, the first replica in
            # the list retries.
            should_start = self.is_split_requested and self._me == self.peer_list.members[0]
            return self._plan_next(self.peer_list.members) if should_start else None
        if not self.key and not self._store.epochs:  # The key has yet to be generated or entered.
            return self._plan_first()
        if not self.key and not any(self._peer_pub_keys.values()):
            return self._forget_unused_key()  # We have stored shares from a DKG, but no replica has put them to use.
        return self._plan_resharing()

    def _plan_resharing(self) -> DealingPlan | Problem | None:
        """Return the plan for a resharing that is due and is ours to start, or the problem that is delaying it."""
        source = self._holdings.resharing_source
        guards = self._holdings.guards
        holders = [] if source is None else self._holdings.connected_holders(source)
        if source is None or len(holders) < source.threshold:
            all_holders = {*epoch.holders for epoch in self._store.epochs}
            offline = self._offline(tuple(sorted(all_holders)))
            return HoldersOffline(offline) if offline else None
        if self._has_shares_for_change(source):
            return None
        if guards != self.peer_list.members:
            return self._list_mismatch(guards)
        if self._me != self._choose_starter(holders) or not self._needs_resharing(source, holders):
            return None
        return self._plan_next(guards)

    def _choose_starter(self, holders: list[str]) -> str:
        """Return the holder that starts a scheduled resharing. Replicas with the same view choose the same one."""
        candidates = [holder for holder in holders if self.peer_list.agrees(holder)] or holders
        # Prefer a holder that is still a member. Among equals, the lowest ID wins.
        members = [holder for holder in candidates if holder in self._holdings.guards]
        return min(members or candidates)

    def _needs_resharing(self, source: Epoch, connected_holders: list[str]) -> bool:
        """Return True if the shares of `source` are held by the wrong replicas, are unconfirmed or are too old."""
        is_held_by_exactly_the_guards = set(source.holders) == set(self._holdings.guards) == set(connected_holders)
        # If a newer epoch has been staged for this long, one of its holders has failed to confirm it.
        has_stuck_epoch = self._ports.clock() >= self._settled_at + SETTLE_SECONDS
        # Shares that were produced on a single host have no date, and must be replaced at once.
        is_too_old = source.since == 0 or bool(self._due_since(source.since))
        return not is_held_by_exactly_the_guards or has_stuck_epoch or is_too_old

    def _has_shares_for_change(self, source: Epoch) -> bool:
        """Return True if shares newer than `source` were just dealt for a membership change that is about to start."""
        now = self._ports.wall()
        for epoch in self._store.epochs:
            if epoch.number <= source.number or not self._holdings.was_complete(epoch):
                continue
            is_recent = 0 <= now - epoch.since <= self.change_seconds
            has_other_holders = set(epoch.holders) != set(self._holdings.guards)
            if is_recent and has_other_holders:
                return True
        return False

    def _list_mismatch(self, guards: tuple[str, ...]) -> Problem:
        """Describe how the local peer list differs from the roster's members."""
        differences: list[Problem] = []
        if added := sorted(set(guards) - set(self.peer_list.members)):
            differences.append(MembersNotListed(tuple(added), self._me))
        if removed := sorted(set(self.peer_list.members) - set(guards)):
            differences.append(FormerMembersListed(tuple(removed), self._me))
        return ListOutdated(tuple(differences))

    def _due_since(self, dealt_at: int) -> int:
        """Return the Unix time at which shares that were dealt at `dealt_at` became due for resharing, or 0 if not yet.

        Resharings are due at multiples of the interval, such as every midnight, so that all replicas agree on the time.
        """
        now = self._ports.wall()
        interval = self.renew_seconds
        if not interval:
            return 0
        period_start = now // interval * interval
        # A date that is more than an interval in the future must be wrong, so such shares are due as well.
        is_fresh = period_start <= dealt_at <= now + interval
        if is_fresh:
            return 0
        # Find the start of the period after the one in which they were dealt or, for a future date, of the current one.
        within_due_period = min(now, dealt_at + interval)
        return int(within_due_period // interval * interval)

    def _plan_first(self) -> DealingPlan | Problem | None:
        """Adopt a public key that an operator has entered since startup, or else plan a DKG."""
        has_entered_key = self._store.look_for_key()
        if not has_entered_key:
            return self.plan_first_shares()
        self._announce_epochs()
        is_newly_generated = False
        self._ports.on_key(is_newly_generated)
        return None

    def _forget_unused_key(self) -> Problem | None:
        """Delete a newly generated key that not all holders have stored, so that the DKG can run again."""
        if problem := self._absent_founders():
            return problem
        if self._ports.clock() >= self._succeeded_at + SETTLE_SECONDS:  # The others have had time to confirm it.
            for epoch in self._store.epochs:
                self._try_write(partial(self._store.wipe, epoch.id))
            self._announce_epochs()
        return None

    # ------------------------------------------------------------------------------------------------------ the session

    def _join_session(self, member: str, plan: DealingPlan) -> None:
        """Join the session that a peer has opened, or tell that peer why we refuse. A repeated plan is ignored."""
        session_id = plan.session
        if member not in plan.parties:
            return
        is_stored = any(epoch.id == session_id for epoch in self._store.epochs)
        is_current = self._session is not None and self._session.id == session_id
        if is_stored or is_current:
            return
        if session_id in self._finished_sessions:
            self._send(member, SessionRefused(session_id, FINISHED))
            return
        objection = Verbatim(BUSY) if self.under_way else self.review(plan)
        if objection:
            self._send(member, SessionRefused(session_id, str(objection)))
            return
        if self._origin.session != session_id:
            # The replica that started it has not told us so.
            self._origin = _Origin("somebody", session_id, f"according to {member}")
        self._open_session(plan)

    def _start_session(self, plan: DealingPlan, reason: str) -> None:
        self._origin = _Origin(self._me, plan.session, reason)
        for member in plan.parties:
            if member != self._me:
                self._send(member, SessionOrigin(plan.session, reason))
        self._open_session(plan)

    def _open_session(self, plan: DealingPlan) -> None:
        self._session = DealingSession(self._store.group, plan, self._me, self._source_epoch_of(plan))
        self._times_out_at = self._ports.clock() + self.session_seconds
        self._sent_counts = {party: 0 for party in plan.parties if party != self._me}
        self._flush_session()

    def _flush_session(self) -> None:
        """Send the session's unsent messages, and handle its result once it has one."""
        session = self._session
        if session is None:
            return
        if session.has_dealt:
            session.has_dealt = False  # Report it only once.
            self._report_dealing(session.plan)
        for member, sent_count in self._sent_counts.items():
            # The plan is each party's first message, and is followed by that party's outbox.
            outbox = session.outbox.get(member, [])
            if not sent_count:
                self._send(member, OpenSession(session.plan))
            sent_from_outbox = max(0, sent_count - 1)
            for data in outbox[sent_from_outbox:]:
                self._send(member, SessionMessage(session.id, data))
            self._sent_counts[member] = 1 + len(outbox)
        is_result_handled = not self._times_out_at
        if session.result is not None and not is_result_handled:
            self._times_out_at = 0.0
            self._finish(session.result)

    def _report_dealing(self, plan: DealingPlan) -> None:
        """Record in the log and the history that this replica has dealt shares, to whom, and at whose request."""
        holders = ", ".join(member.id for member in plan.members)
        if not self._count_dealing(holders, plan.threshold):
            return
        requester = f"{self._origin.replica}, {self._origin.reason}"
        threshold = f"{plan.threshold} of {len(plan.members)}"
        self._log.info("renewing the key shares", chain=self.key_id, holders=holders, needed=threshold, asked=requester)
        self._ports.on_dealt(
            f"{holders} are receiving new shares of the key for {self.key_id} (threshold {threshold}), requested by "
            f"{requester}"
        )

    def _count_dealing(self, holders: str, threshold: int) -> bool:
        """Return True if this dealing is to be reported. A replica that keeps asking must not fill the disk."""
        now = self._ports.clock()
        if now > self._dealt_at + REPEAT_SECONDS:
            self._dealing_log_limit.resolve()  # After a quiet period, the same session no longer counts as a repeat.
        self._dealt_at = now
        return bool(self._dealing_log_limit.should_log((self._origin.replica, holders, threshold), now))

    def _finish(self, result: Made | Failed) -> None:
        """Handle the end of a session. If it produced a share for this replica, store that share and announce it."""
        if isinstance(result, Failed):
            reason = f"{result.who}: {result.why}" if result.who else result.why
            is_own_finding = result.by == self._me
            self._fail(Verbatim(reason) if is_own_finding else PartyReportsFailure(result.by, quoted(reason)))
            return

        self._backoff = RETRY_SECONDS
        self.waiting_for = None
        self._logged_problem = None
        self._refusal = None
        self._succeeded_at = self._ports.clock()
        self._next_try_at = self._succeeded_at + RETRY_SECONDS  # Allow time for the holders' confirmations.
        if result.epoch is None:
            return  # This replica only dealt.

        # Date the epoch by the local clock, which determines when the next resharing is due.
        new_epoch = dataclasses.replace(result.epoch, since=int(self._ports.wall()))
        if failure := self._try_write(lambda: self._store.stage(new_epoch)):
            self._fail(failure)
            return
        self._last_staged_id = new_epoch.id
        self._announce_epochs()
        self._use_complete_epochs()

    def _time_out(self) -> None:
        if self._session is not None:
            problem = PartiesTimedOut(tuple(self._session.awaited_parties))
            self._abandon(problem, notice=str(problem))

    def _abandon(self, problem: Problem, notice: str = FINISHED) -> None:
        """Leave the session and notify the other parties, which would otherwise stay busy until it times out."""
        if self._session is not None:
            for member in self._sent_counts:
                self._send(member, SessionRefused(self._session.id, notice))
        self._fail(problem)

    def _fail(self, problem: Problem) -> None:
        """End the current session because of `problem`, and back off before the next one."""
        if self._session is not None:
            # Other parties may still be running the session, and must not be able to reopen it here.
            self._finished_sessions.append(self._session.id)
        self._session = None
        self.waiting_for = problem
        self._next_try_at = self._ports.clock() + self._backoff
        self._backoff = min(2 * self._backoff, MAX_BACKOFF_SECONDS)
        self._log.warning("resharing failed", chain=self.key_id, reason=str(problem))

    # ----------------------------------------------------------------------------------------------------------- epochs

    def _choose_epoch(self) -> None:
        self.current = self._holdings.current
        self.for_signing = self._holdings.for_signing

    def _use_complete_epochs(self) -> None:
        for epoch in self._store.epochs:
            if not self._holdings.was_complete(epoch) and self._holdings.is_complete(epoch):
                self._use_epoch(epoch)

    def _use_epoch(self, epoch: Epoch) -> None:
        """Put an epoch into use, now that all of its holders have stored it."""
        is_first = not self.key
        failure = self._try_write(lambda: self._store.use(epoch.id))
        if failure:
            return
        self._log.info(
            "switched to the new shares",
            chain=self.key_id,
            epoch=epoch.number,
            needed=f"{epoch.threshold} of {len(epoch.holders)}",
            holders=", ".join(epoch.holders),
        )
        if not self.under_way:
            self._session = None
        self._choose_epoch()
        self._announce_epochs()
        self._send_share_backup(self._connected)
        if is_first:
            # Report the key as new only if this very process stored the share. One that was found on disk may come from
            # a snapshot, and the key may have signed since.
            self._ports.on_key(self.is_new and epoch.id == self._last_staged_id)

    def _send_share_backup(self, members: Iterable[str]) -> None:
        """Send this replica's shares, encrypted to the recovery key, for the peers to store.

        The current share is not enough. The one for a new membership becomes current only when that takes effect.
        """
        if not self.recovery_key:
            return
        box = SealedBox(PublicKey(self.recovery_key))
        shares = (epoch for epoch in self._store.epochs if not epoch.is_whole)
        backups = [EncryptedShare(epoch.number, box.encrypt(encode_epoch(epoch))) for epoch in shares]
        for member in members:
            for backup in backups:
                self._send(member, backup)

    def _wipe_outdated(self, now: float) -> None:
        """Delete outdated epochs after a grace period."""
        outdated = self._holdings.epochs_to_delete
        if not outdated:
            self._wipes_at = None
            return
        if self._wipes_at is None:
            self._wipes_at = now + WIPE_SECONDS
        # A replica that has left the roster gets no more requests and may be shut down at any time, so do not wait.
        if now >= self._wipes_at or self._me not in self._holdings.guards:
            self._wipes_at = None
            self._wipe(outdated)

    def _wipe(self, epochs: tuple[Epoch, ...]) -> None:
        """Delete these epochs, which must be sorted by number, along with the peers' backups up to the last of them."""
        for epoch in epochs:
            self._try_write(partial(self._store.wipe, epoch.id))
        if not self._store.epochs:
            self._log.info("no longer a share holder; the local share was wiped", chain=self.key_id)
        self._try_write(lambda: self._store.drop_sealed(before=epochs[-1].number + 1))
        self._choose_epoch()
        self._announce_epochs()

    # ---------------------------------------------------------------------------------------------------------- sending

    def _epochs_announcement(self) -> EpochsAnnouncement:
        return EpochsAnnouncement(self.key, self._holdings.to_announce(self.for_signing))

    def _announce_epochs(self) -> None:
        for member in self._connected:
            self._send(member, self._epochs_announcement())

    def _send(self, member: str, message: Message) -> None:
        self._ports.send(member, MESSAGES.write(message))


def whole_key_status(key_id: KeyId, pub_key: bytes, members: Sequence[str]) -> SharesStatus:
    """Return the status of a whole key that has no `Sharing` yet."""
    return SharesStatus(
        key_id=key_id,
        pub_key=pub_key.hex(),
        is_whole=True,
        epoch=0,
        dealt_at=0,
        overdue_since=0,
        threshold=1,
        share_count=len(members),
        next_threshold=usual_threshold(len(members)),
        threshold_reason="",
        renew_seconds=0.0,
        keeps_old=False,
        is_splitting=False,
        is_under_way=False,
        waiting_for="",
        holders=dict.fromkeys(members, "no share"),
    )
