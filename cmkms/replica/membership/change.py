"""One replica's side of a membership change (cluster reconfiguration).

Operators approve a change, and the replicas exchange those approvals along with any new guard files. Once enough
operators have approved and all new members are connected, the members take turns leading ballots (`ballot_leader.py`)
until a roster is chosen. A replica that missed any rosters is sent their proofs. An interrupted change therefore
completes on its own, with either the new or the old membership, as soon as enough members are connected.

Safety does not depend on this module. Every response comes from a guard, which persists it before it is sent, and every
proof is verified. The rules are in `core/membership/rules.py`.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from cmkms.cluster.peers.messages import RosterMessage
from cmkms.common.allowance import Allowance
from cmkms.core.errors import DiskError, OperatorError, PeerError
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.status import GuardPhase
from cmkms.core.json_text import unpack
from cmkms.core.membership.files import read_rosters, store_rosters
from cmkms.core.membership.rules import RosterError, binding_roster, plan_of
from cmkms.core.membership.signed_statements import (
    Approval,
    ApprovedPlan,
    Machine,
    MembershipProof,
    Sign,
    SignedStatement,
    follow,
    statements,
)
from cmkms.core.votes.errors import SignBytesError
from cmkms.core.votes.hrs import HRS, NEVER, chain_and_hrs_of
from cmkms.monitoring.repeat_filter import RepeatFilter
from cmkms.problems import Problem
from cmkms.replica.membership.ballot_leader import BallotLeader
from cmkms.replica.membership.ballot_limit import BallotLimit
from cmkms.replica.membership.guard_set import GuardSet
from cmkms.replica.membership.messages import (
    MAX_REASON_LENGTH,
    MESSAGE,
    AskToAgree,
    AskToClose,
    AskToVote,
    BallotRejected,
    BallotResponse,
    Install,
    Message,
    News,
    Prepare,
    Ready,
)
from cmkms.replica.membership.operator_approvals import Approvals
from cmkms.replica.ports import Environment, ReplicaInfo, Send
from cmkms.signing.last_signature import Signatures
from cmkms.signing.shares.sharing import Sharing


class RosterChange:
    """Runs one replica's side of the membership changes for one key.

    `on_closed` is called when the local guard stops accepting votes for a change, and `on_roster` is called with the
    resulting roster.
    """

    def __init__(  # noqa: PLR0913 - one argument per collaborator
        self,
        guards: GuardSet,
        *,
        signatures: Signatures,
        sharing: Sharing | None,
        disk: Disk,
        info: ReplicaInfo,
        environment: Environment,
        send: Send,
        sign: Sign,
        on_closed: Callable[[], None],
        on_roster: Callable[[Roster], None],
        ballots: BallotLimit,
    ) -> None:
        self._guards = guards
        self._signatures = signatures
        self._sharing = sharing
        self._disk = disk
        self._info = info
        self._environment = environment
        self._send_to = send
        self._sign = sign
        self._on_closed = on_closed
        self._on_roster = on_roster
        self._ballot_limit = ballots
        self._log = environment.log
        self.proofs = self._read_rosters()
        """The proofs of all past and current rosters, oldest first."""
        self.approvals: Final = Approvals(guards, signatures, sharing, info, environment, sign)
        self._rejected_rosters: Final = RepeatFilter()
        self._request_allowance: Final = Allowance(burst=32, per_second=4)
        """Limits each leader's requests, which cost up to two synced writes. A ballot takes four requests."""
        self._peer_rosters: dict[str, Roster | None] = {}
        """The roster, if any, of each connected peer that has sent a membership message."""
        self._state: BallotLeader | Problem | None = None
        """The ballot leader or, before the ballots start, the condition that an approved change is waiting for."""

    def _read_rosters(self) -> tuple[MembershipProof, ...]:
        try:
            return read_rosters(self._guards.files)
        except OperatorError as error:
            fields = {"chain": self._guards.key_id, "why": str(error)}
            self._log.warning("the membership history in this home is corrupt", **fields)
            return ()

    @property
    def under_way(self) -> bool:
        return isinstance(self._state, BallotLeader)

    @property
    def waiting_for(self) -> Problem | None:
        """The condition, if any, that the current change is waiting for."""
        return self._state.waiting_for if isinstance(self._state, BallotLeader) else self._state

    def _is_member_of(self, roster: Roster) -> bool:
        """Return True if the roster lists this replica's identity, even with a different guard file."""
        return any(member.identity == self._info.identity for member in roster.members)

    # ------------------------------------------------------------------------------------------------- operator actions

    def approve(self, machines: tuple[Machine, ...], needed: int, lowers_to: HRS | None = None) -> None:
        """Record the local operator's approval of `machines` as the next members.

        Raises:
            OperatorError: If this replica is not a member.
        """
        roster = self._guards.roster
        if roster is None or not self._is_member_of(roster):
            raise OperatorError(
                "this replica is not a member, so it cannot approve a change; run this command on a member"
            )
        self.approvals.approve(roster, machines, needed, lowers_to)
        self._send_news()
        self.step()

    def withdraw_approval(self) -> None:
        self.approvals.withdraw()
        self._send_news()
        self.step()

    # ------------------------------------------------------------------------------------------------------ peer events

    def peer_up(self, member: str, *, has_missed_news: bool) -> None:
        """Send our `News` to a peer, and ask for its own if it connected before this replica opened the key."""
        self._peer_rosters.pop(member, None)
        self._send(member, replace(self.approvals.news, wants_reply=has_missed_news))

    def peer_down(self, member: str) -> None:
        self._peer_rosters.pop(member, None)

    @property
    def peer_rosters(self) -> list[Roster]:
        """The rosters that the connected peers report as current, which are not verified."""
        return [roster for roster in self._peer_rosters.values() if roster is not None]

    def is_followed_by(self, member: str, roster: Roster) -> bool:
        """Return True if a connected peer reports `roster` as current, even if its guard has another roster."""
        followed = self._peer_rosters.get(member)
        return followed is not None and followed.id == roster.id

    def received(self, member: str, data: bytes) -> None:
        """Handle a message from a peer. Raises `PeerError` if it is invalid."""
        try:
            message = unpack(MESSAGE, data)
        except ValueError as error:
            raise PeerError(f"{member} sent an invalid membership message: {error}") from error
        self._peer_rosters.setdefault(member, None)
        self._handle_message(member, message)

    def _handle_message(self, member: str, message: Message) -> None:
        match message:
            case News():
                self._handle_news(member, message)
            case Prepare() | AskToClose() | AskToAgree() | AskToVote():
                self._send(member, self._answer(member, message))
            case Ready() | BallotResponse() | BallotRejected():
                proof = self._state.handle_reply(member, message) if isinstance(self._state, BallotLeader) else None
                if proof is not None:
                    self._install((proof,))
            case Install(rosters=rosters) if rosters:
                self._install(rosters)
        self.step()

    def step(self) -> None:
        """Advance the ballots if they are needed, and otherwise record what the change is waiting for."""
        roster = self._guards.roster
        state = self._state
        if roster is None:
            return
        approval = self.approvals.most_supported_approval
        if approval is not None:
            self._join_if_new(roster, approval)
        plan_or_obstacle = None if approval is None else self.approvals.plan(roster, approval)
        has_leaders_plan = isinstance(state, BallotLeader) and state.offered_plan is not None
        available = {*self._peer_rosters, self._info.me}  # The replicas that are known to speak this protocol.
        if isinstance(plan_or_obstacle, ApprovedPlan):
            self._ensure_ballot_leader(roster).step(plan_or_obstacle, available)
        elif has_leaders_plan or self._guards.is_closed:
            # The ballots have begun, and must finish even though this replica has no plan of its own.
            self._ensure_ballot_leader(roster).step(approved=None, available=available)
        else:
            self._state = plan_or_obstacle

    def _join_if_new(self, roster: Roster, approval: Approval) -> None:
        """Sign and broadcast a join statement if the approved change gives this replica a new guard or key share."""
        has_new_statement = self.approvals.sign_join(roster, approval)
        if has_new_statement:
            self._send_news()

    def _ensure_ballot_leader(self, roster: Roster) -> BallotLeader:
        if not isinstance(self._state, BallotLeader):
            self._state = BallotLeader(
                roster,
                self._guards,
                self._signatures,
                self._info,
                self._environment,
                self.approvals,
                self._ballot_limit,
                self._send,
                _schedule_step=self.step,
                _started_at=self._environment.clock(),
            )
        return self._state

    def _send(self, member: str, message: Message) -> None:
        if member == self._info.me:
            self._environment.call_soon(lambda: self._handle_message(member, message))
        else:
            self._send_to(member, RosterMessage(self._guards.key_id, msgspec.msgpack.encode(message)))

    def _send_news(self) -> None:
        news = self.approvals.news
        for member in self._guards.others.names:
            self._send(member, news)

    # ----------------------------------------------------------------------------------------------------- peer updates

    def _handle_news(self, member: str, news: News) -> None:
        """Record a peer's roster and statements, and send it whatever it has missed."""
        our_roster = self._guards.roster
        self._peer_rosters[member] = news.roster

        # A peer without a roster may have opened this key after we connected, and so missed our news.
        lacks_our_roster = news.roster is None and our_roster is not None
        if news.wants_reply or lacks_our_roster:
            self._send(member, self.approvals.news)
        if missed_proofs := self._proofs_missed_since(news.roster):
            self._send(member, Install(missed_proofs))

        # Find the roster that the peer's statements refer to. A new replica has none, and its statements refer to ours.
        roster = news.roster or our_roster
        if roster is None:
            return
        if our_roster is None or our_roster.id != roster.id:
            if not self._may_learn(member, roster):
                return
            if self._is_confirmed(roster):
                self._on_roster(roster)
            elif our_roster is not None:
                return  # Only a new replica needs the approvals earlier, to sign its join statement.

        other = self._guards.others.get(member)
        if other is None:
            return
        approval = self.approvals.store_news(other.identity, roster, news)
        if approval is not None:
            self._join_if_new(roster, approval)

    def _proofs_missed_since(self, peer_roster: Roster | None) -> tuple[MembershipProof, ...]:
        """Return the proofs that a peer needs to get from its roster to ours."""
        our_roster = self._guards.roster
        if our_roster is None:
            return ()
        latest_proof = self.proofs[-1:]
        if peer_roster is None:
            return latest_proof  # A new replica gets only the latest roster, which may include it.
        if peer_roster.number >= our_roster.number:
            return ()
        missed_proofs = tuple(proof for proof in self.proofs if proof.roster.number > peer_roster.number)
        return missed_proofs or latest_proof

    def _may_learn(self, member: str, peer_roster: Roster) -> bool:
        """Return True if we may consider the roster that a peer reports, as only a replica with a new guard does."""
        our_roster = self._guards.roster
        # A guard that replaces a lost one may already know a roster. That roster could come from an old backup, with no
        # proofs that lead to the current one, so a peer's roster may supersede it.
        is_replacement = self._guards.local.joins and self._guards.local.phase is GuardPhase.UNBOUND
        is_open_to_it = our_roster is None or (is_replacement and peer_roster.number >= our_roster.number)
        return is_open_to_it and self._may_introduce(member, peer_roster)

    def _is_confirmed(self, peer_roster: Roster) -> bool:
        """Return True if the peers' word is enough to adopt a roster."""
        if peer_roster.has(self._guards.own.member):
            return False  # A roster that includes the local guard is installed only from its proof.
        return self._is_reported_by_most(peer_roster)

    def _may_introduce(self, member: str, roster: Roster) -> bool:
        """Return True if a new replica may trust `member` to introduce `roster`.

        That peer must itself be a member, and at least one member must be in the local peer list. The rest of the peer
        list may be out of date.
        """
        other = self._guards.others.get(member)
        roster_entry = roster.member(member)
        if other is None or roster_entry is None or roster_entry.identity != other.identity:
            return False
        listed_identities = {peer.id: peer.identity for peer in self._info.members if peer.id != self._info.me}
        # A peer entry without a fingerprint has an empty identity, and matches by ID alone.
        return any(listed_identities.get(peer.id) in {b"", peer.identity} for peer in roster.members)

    def _is_reported_by_most(self, roster: Roster) -> bool:
        """Return True if most of the peers that we know report this roster as current."""
        if self._majority_follows(roster, among=self._info.ids):
            return True
        # The peer list may be out of date, so try the members of this replica's other keys instead. A key in shares
        # cannot rely on those, because a single compromised replica can change the membership of an unsplit key.
        return self._sharing is None and self._majority_follows(roster, among=self._guards.others.leadership.members)

    def _majority_follows(self, roster: Roster, among: Iterable[str]) -> bool:
        peers = set(among) - {self._info.me}
        followers = [peer for peer in peers if self.is_followed_by(peer, roster)]
        return len(followers) > len(peers) / 2

    def is_foreign(self, member: str) -> bool:
        """Return True if a connected peer reports a roster other than ours."""
        our_roster = self._guards.roster
        peer_roster = self._peer_rosters.get(member)
        return our_roster is not None and peer_roster is not None and peer_roster.id != our_roster.id

    # ------------------------------------------------------------------------------------------------------- responding

    def _answer(
        self, member: str, message: Prepare | AskToClose | AskToAgree | AskToVote
    ) -> Ready | BallotResponse | BallotRejected:
        """Have the local guard take the step that a leader requests. The step is durable before we respond."""
        guard = self._guards.local
        roster = self._guards.roster
        promised = 0 if guard.closed is None else guard.closed.promised  # A rejection reports it; 0 means no promise.
        if guard.record is None or guard.disabled or roster is None:
            return BallotRejected(promised, "its guard is unusable")
        # Requests are rate-limited, except from leaders that our operator is keeping. Such a leader must be able to
        # overtake the ballots of one that is being removed.
        is_trusted = member == self._info.me or self.approvals.operator_keeps(member, roster)
        if not is_trusted and not self._request_allowance.take(member, self._environment.clock()):
            return BallotRejected(promised, "it has received too many requests from this leader")
        try:
            match message:
                case Prepare(ballot=ballot):
                    approved = self._admit_close(member, message, roster)
                    # This is a dry run, which raises if the guard could not close.
                    guard.next_promise(roster, ballot, approved)
                    guard.check_room()
                    return Ready(ballot, is_approval_recent=self.approvals.is_recent(message.approved, roster))
                case AskToClose(ballot=ballot):
                    was_open = guard.closed is None
                    approved = self._admit_close(member, message, roster)
                    promise = guard.promise(roster, ballot, approved, self._sign)
                    if was_open:
                        self._ballot_limit.count_closed(self._guards.key_id)
                    self._on_closed()
                    return BallotResponse(promise)
                case AskToAgree():
                    return BallotResponse(self._agree(message, roster))
                case AskToVote(choice=choice, agreements=agreements):
                    return BallotResponse(guard.vote(choice, agreements, self._sign))
        except (RosterError, DiskError) as error:
            return BallotRejected(promised, str(error)[:MAX_REASON_LENGTH])

    def _admit_close(self, member: str, message: Prepare | AskToClose, roster: Roster) -> ApprovedPlan | None:
        """Validate a leader's request to close, follow its ballot, and return its approved plan, if any.

        Raises:
            RosterError: If the request is invalid or out of turn.
        """
        if message.roster != roster.id.hash:
            raise RosterError(f"this replica is on membership version {roster.id}")
        if not self._is_member_of(roster):
            raise RosterError("this replica is not a member")
        approved = message.approved
        if approved is not None:
            # Do not check the approval's age. A guard that closed long ago can reopen only through a ballot, which may
            # still carry the expired approval but will then keep the same members.
            self.approvals.check(approved, roster, now=None)
            approved = approved.counted(roster)
        ballot_leader = self._ensure_ballot_leader(roster)
        if approved is not None:
            ballot_leader.offered_plan = approved
        ballot_leader.follow(member, message.ballot, approved)
        return approved

    def _agree(self, message: AskToAgree, roster: Roster) -> SignedStatement:
        """Have the local guard agree to a roster. Refuse to keep the old members if the new members are available."""
        guard = self._guards.local
        highest_signed = self._proven_hrs(message)
        if self._abandons_viable_plan(message, roster):
            raise RosterError("the new members are available")
        in_shares = self._sharing is not None
        return guard.agree(
            message.choice, message.statements, message.approved, self._sign, signed=highest_signed, in_shares=in_shares
        )

    def _proven_hrs(self, message: AskToAgree) -> HRS:
        """Return the HRS of the signed vote that the leader presents, or `NEVER` if it presents no valid one."""
        if message.signed is None:
            return NEVER
        sign_bytes, signature = message.signed
        if not self._guards.files.verify(sign_bytes, signature):
            return NEVER
        with suppress(SignBytesError):
            _, hrs = chain_and_hrs_of(sign_bytes)
            return hrs
        return NEVER

    def _abandons_viable_plan(self, message: AskToAgree, roster: Roster) -> bool:
        """Return True if a leader needlessly keeps the old members instead of the plan that our guard closed for."""
        keeps_old_members = plan_of(message.choice.roster) == roster.unchanged_plan
        if not keeps_old_members:
            return False
        closed = self._guards.local.closed
        if closed is None or closed.approved is None:
            return False
        if not self.approvals.can_start(closed.approved, roster):
            return False
        # If a member has voted for a roster in an earlier ballot, the leader has no choice but to propose that one.
        reports = statements(message.statements, roster, message.choice.ballot)
        return binding_roster(reports) is None

    # ---------------------------------------------------------------------------------------------- installing a roster

    def _install(self, rosters: tuple[MembershipProof, ...]) -> None:
        """Install the rosters that have a valid proof and are newer than the current roster."""
        current = self._guards.roster
        try:
            newest = self._newest_proven_roster(current, rosters)
        except RosterError as error:
            self._log_rejection(rosters, error)
            return

        # Persist the proofs. The local guard switches to the new roster only if it is usable and belongs to it.
        guard = self._guards.local
        proofs = tuple(proof.counted() for proof in rosters if proof.roster.number <= newest.number)
        by_number = {proof.roster.number: proof for proof in (*self.proofs, *proofs)}
        self.proofs = tuple(by_number.values())
        try:
            if not (guard.refused or guard.disabled) and newest.has(self._guards.own.member):
                self._inherit_doubt(current)
                guard.install(current, self.proofs, self.approvals.own)
            else:
                store_rosters(self._guards.files, self._disk, self.proofs)
        except (DiskError, RosterError) as error:
            fields = {"chain": self._guards.key_id, "why": str(error)}
            self._log.error("cannot write the membership to disk", **fields)

        # The change is over, so discard its state and spread the result.
        self.approvals.clear()
        self._ballot_limit.release(self._guards.key_id)
        self._state = None
        members = ", ".join(member.id for member in newest.members)
        self._log.warning(
            "the membership has changed", chain=self._guards.key_id, roster=newest.number, members=members
        )
        self._on_roster(newest)
        for member in self._guards.others.names:
            self._send(member, Install(proofs))
        self._send_news()

    def _inherit_doubt(self, current: Roster | None) -> None:
        """Make a joining guard unproven if a peer is, because it takes its watermark from the peers.

        This precedes the installation, which the next process would complete after a crash without asking any peer.
        """
        is_member = current is not None and current.has(self._guards.own.member)
        if not is_member and self._guards.has_unproven_peer:
            self._guards.local.mark_unproven()

    def _log_rejection(self, proofs: tuple[MembershipProof, ...], error: RosterError) -> None:
        """Warn only about rosters that would have mattered. Peers routinely send those that we already have."""
        current = self._guards.roster
        if current is None:
            is_relevant = any(proof.roster.has(self._guards.own.member) for proof in proofs)
        else:
            is_relevant = any(proof.roster.number > current.number for proof in proofs)
        if is_relevant and self._rejected_rosters.should_log(str(error), self._environment.clock()):
            self._log.warning("rejected a membership from another replica", chain=self._guards.key_id, why=str(error))

    def _newest_proven_roster(self, current: Roster | None, rosters: tuple[MembershipProof, ...]) -> Roster:
        """Return the newest roster that validly follows `current`, or raise `RosterError`."""
        if current is not None:
            return follow(current, rosters)[-1].roster
        return self._check_first_proof(rosters[-1])

    def _check_first_proof(self, proof: MembershipProof) -> Roster:
        """Return the roster that admits this new replica, which has no earlier one to check the proof against.

        A peer that we trust must report either that roster or its predecessor. Otherwise, this raises `RosterError`.
        """
        roster_ids = {proof.before.id, proof.roster.id}
        reporters = (
            member for member, roster in self._peer_rosters.items() if roster is not None and roster.id in roster_ids
        )
        if not any(self._may_introduce(member, proof.before) for member in reporters):
            raise RosterError("no replica in this host's peer list vouches for it")
        if not proof.roster.has(self._guards.own.member):
            raise RosterError("it does not include this replica's guard")
        if (sharing := self._sharing) is not None:
            # With key shares, count only the votes from identities that an operator has entered on this host.
            approved_identities = {sharing.peer_list.identity_of(member.id) for member in proof.before.members}
            proof = replace(proof, votes=tuple(vote for vote in proof.votes if vote.identity in approved_identities))
        proof.check_for_new_guard(self._guards.files.typed)
        return proof.roster
