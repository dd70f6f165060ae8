"""One chain at one replica: connects its guards, its signer and its members.

The signer only asks the guards of one member list: the one of the own armed guard, or one with a proof in the home.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from cmkms.cluster.other_replicas import OtherReplicas
from cmkms.cluster.peers.messages import ActivationProgress
from cmkms.common.reports import NodeSeen
from cmkms.config.model import OnOutage
from cmkms.core.errors import BrokenInvariantError, OperatorError
from cmkms.core.guard.decide import AcceptRequest
from cmkms.core.guard.expected_guard import ExpectedGuard
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.initial_watermark import UNKNOWN, InitialWatermark
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import IN_SHARES, Roster
from cmkms.core.guard.roster_id import NO_ROSTER, majority
from cmkms.core.guard.service import GuardService
from cmkms.core.guard.status import GuardPhase, GuardStatus, short_reason
from cmkms.core.membership.files import read_rosters, roster_of
from cmkms.core.membership.signed_statements import MembershipProof, Sign
from cmkms.core.votes.hrs import HRS, NEVER
from cmkms.keys.consensus import AsyncKey, trouble_of
from cmkms.keys.guard_files import home_state, roster_to_join
from cmkms.keys.state_file import SignState, initial_watermark
from cmkms.monitoring.can_sign import ChainView, Verdict, judge
from cmkms.replica.chain.catch_up import CatchUp
from cmkms.replica.chain.guards import Guards
from cmkms.replica.chain.handover_to_other_signer import KeyHandover
from cmkms.replica.chain.on_chain_signatures import OnChainSignatures
from cmkms.replica.chain.participation import Availability
from cmkms.replica.chain.rival_cluster import RivalSigners
from cmkms.replica.chain.witnesses import Witnesses
from cmkms.replica.chain_state import ChainState, OpenedChain
from cmkms.replica.membership.activation import Activation, HighestRequest
from cmkms.replica.membership.change import RosterChange
from cmkms.replica.ports import Environment, ReplicaInfo
from cmkms.signing.quorum import MajorityQuorum
from cmkms.signing.routing import LocalLeader, NoLeader, Routing, ViaPeer
from cmkms.signing.shares.sharing import Sharing
from cmkms.signing.signer import REFUSE_AFTER_SECONDS, Signer

_RPC_RANGE: Final = 1 << 40
"""More questions than a quorum can ask, so that answers for two member lists are never confused."""


_CONFIRMING: Final = "another signer may use this key: the next blocks will show it"


class ReplicaChain(ChainState):
    """Everything that one replica does for one chain."""

    def __init__(
        self,
        opened: OpenedChain,
        info: ReplicaInfo,
        environment: Environment,
        sign: Sign,
        others: OtherReplicas,
        first_rpc: int,
        sharing: Sharing | None = None,
    ) -> None:
        """`first_rpc` is random for each process. `sharing`: the shares of the key, where it is in shares."""
        super().__init__(info, opened, others, sharing)
        self._opened = opened
        self._environment = environment
        self._first_rpc = first_rpc
        self._rosters = 0
        self.has_changed = True
        """Whether another replica or its nodes reported something new about this chain."""
        self.next_check = 0
        """The heartbeat at which it is checked at the latest."""
        self._checked: tuple[GuardRecord | None, SignState | None] = None, None
        self.key_handover: Final = KeyHandover(self, environment.seen, environment.log)
        self.on_chain: Final = OnChainSignatures(self, self.key_handover, environment)
        self.witnesses: Final = Witnesses(self, environment)
        self.guard.doubts.others = self
        self.service: Final = GuardService(
            self.key_id, self.guard, lambda: others.leadership.term, objection=self._objection
        )
        self.guards: Final = Guards(self, info, environment, self.service)
        self.asked: Final = HighestRequest(environment.clock)
        routing = Routing(others, environment.send, self.verify, self._others_would_reject)
        self.signer = Signer(
            self.key_id,
            self.guards.key,
            self.signatures,
            environment.timer,
            routing,
            refuse_after=REFUSE_AFTER_SECONDS if opened.config.on_outage is OnOutage.REFUSE else None,
            first_rpc=first_rpc,
            is_rotated=opened.config.is_rotated,
        )
        self.signer.pause(self.guard.refused or "not activated yet")
        self.signer.on_repeat = self.witnesses.asked_again
        name = self.chain_id
        self.signer.forwarder.on_result = lambda result: environment.observer.forwarded(name, result)
        waiting = self.guard.refused or "it starts"
        self._activation = Activation(self, environment.log, never_signed=opened.never_signed, waiting=waiting)
        self.availability: Final = Availability(self, environment.log)
        self.roster_change: Final = RosterChange(self, info, environment, sign, self._read_rosters())
        self.rivals: Final = RivalSigners(self, self.roster_change, self.key_handover)
        self._catching_up = CatchUp(self.files, self.disk, self.signatures, environment.log, self._majority_knows)
        self._restore_roster()
        self.report()

    # -------------------------------------------------------------------------------------------------------- status

    @property
    def claim(self) -> GuardStatus:
        """The guard's status, as the others receive it."""
        files, activation = self.files, self._activation
        if self.guard.refused or activation.refused:
            why = short_reason(self.guard.refused or activation.refused)
            return GuardStatus(self.key_id, files.key_hash, GuardPhase.REFUSED, reason=why)
        reported = self.guard.claim(
            self.key_id,
            files.key_hash,
            initial=activation.initial,
            agrees=activation.agrees,
            returned=self.key_handover.has_returned,
        )
        return reported if activation.beyond == UNKNOWN else replace(reported, beyond=activation.beyond)

    @property
    def highest_vote(self) -> HRS:
        """The highest vote that a guard of this key reports."""
        return max(guard.claim.hrs for guard in self.all_guards.values())

    @property
    def voted_height(self) -> int:
        """The height of this key's last vote, by the local guard or by most of the others; 0 if it has never voted."""
        record, claims = self.guard.record, (guard.claim for guard in self.peer_guards.values())
        others = sorted((claim.hrs.height for claim in claims if claim.key_hash == self.files.key_hash), reverse=True)
        return max(0 if record is None else record.hrs.height, others[len(others) // 2] if others else 0)

    @property
    def released(self) -> bytes | None:
        """The sign-bytes of the last known signature of this key."""
        return None if self.signatures.last is None else self.signatures.last.sign_bytes

    @property
    def key_notice(self) -> str:
        """The trouble with the consensus key, or a note about it; empty if there is none."""
        rejection = self.key.rejection if isinstance(self.key, AsyncKey) else ""
        return trouble_of(self.key) or rejection or self._opened.notice

    @property
    def key_silent_since(self) -> float | None:
        """Since when the consensus key cannot sign here (Unix time); None if it can."""
        return self.key.trouble_since if isinstance(self.key, AsyncKey) and self.key.trouble else None

    @property
    def activation_progress(self) -> ActivationProgress | None:
        """Until the chain is active: whose guards start, and the height that a node requests."""
        if self.is_active:
            return None
        return ActivationProgress(self.key_id, self._activation.members, self.asked_now)

    def handle_activation_progress(self, reported: ActivationProgress) -> None:
        """Another replica reports its progress."""
        self._activation.begin_with(reported.members)
        self.asked.note(reported.asked.height)

    @property
    def asked_now(self) -> HRS:
        """The highest vote that nodes requested here, while one of them waits for an answer; else `NEVER`."""
        return self.signer.asked if self.signer.waiting else NEVER

    def begin(self, initial: InitialWatermark, members: tuple[str, ...]) -> str:
        """Start this key at the height that the operator gave, with these guards. Returns why not."""
        return self._activation.begin(initial, members)

    @property
    def situation(self) -> ChainView:
        """Whether the replicas can sign for this chain, as far as this one knows. Ignores what nodes request."""
        availability, first = self.availability, ""
        if self.is_closed:
            first = f"who signs is being changed: {self.roster_change.why or 'in a moment'}"
        elif self.majority is None:
            first = self._activation.waiting
        elif self.files.alone and self.guard.disabled:
            first = f"this guard is disabled: {self.guard.disabled}"
        elif self.key_handover.is_exported:
            first = (
                "this key has gone to another signer, or other replicas sign with it. If they never will again, run "
                "`cmkms cluster begin`"
            )
        elif self.witnesses.waiting:
            first = self.witnesses.waiting
        now = ChainView(
            availability.shown,
            availability.needed,
            shared=self.sharing is not None,
            first=first,
            hears=self.others.hears,
            passed=self._passed,
        )
        match self.others.route():
            case LocalLeader():
                able = self.is_able and self.signer.majority is not None
                return replace(now, is_able=able, key=trouble_of(self.key))
            case ViaPeer(member=member, leader=leader):
                # What counts is which replicas the leader reaches. If it does not report that, use the view of this
                # replica, or of the one that forwards our requests.
                reported = self.others.is_able(leader, self.key_id)
                able = (
                    (self.is_able or bool(self.others.is_able(member, self.key_id))) if reported is None else reported
                )
                key = next((part.key for part in now.parts if part.replica == leader and not now.shared), "")
                return replace(now, holder=leader, is_able=able, key=key)
            case NoLeader(why=why):
                return replace(now, why_no_leader=why)

    @property
    def nodes(self) -> dict[str, tuple[NodeSeen, ...]]:
        """How each replica sees the nodes of this chain; empty if an older release does not report them."""
        return self.others.nodes(self.chain_id, self._environment.seen(self.chain_id))

    @property
    def _passed(self) -> HRS:
        """The highest vote that so many guards have passed that nothing can be signed there any more."""
        if self.roster is None:
            return NEVER
        stand = sorted(guard.claim.hrs for guard in self.all_guards.values() if guard.claim.answers_for(self.roster.id))
        needed = self.roster.needed
        return stand[needed - 1] if len(stand) >= needed else max(stand, default=NEVER)

    @property
    def verdict(self) -> Verdict:
        """Whether the replicas would sign for this chain now, and why not, as far as this replica knows."""
        return judge(self.situation)

    @property
    def waiting_for(self) -> str:
        """Why the replicas do not sign for this chain, as far as this replica knows; empty if they do."""
        return self.verdict.waiting_for

    @property
    def is_able(self) -> bool:
        """Whether this replica has a working key or share, and reaches enough guards."""
        if trouble_of(self.key) or (self.sharing is not None and self.sharing.current is None):
            return False
        return self.majority is not None and self.availability.suffices and not self.key_handover.is_exported

    @property
    def can_sign(self) -> bool:
        """Whether the replicas would sign for this chain now, as far as this replica knows."""
        return self.verdict.can_sign

    @property
    def healthy(self) -> bool:
        """Whether the own guard works, so that this replica may lead."""
        return self.phase is not GuardPhase.REFUSED and self.phase is not GuardPhase.FUSED

    @property
    def is_left_out(self) -> bool:
        """Whether this replica was a member and was removed."""
        return self.roster is not None and self.roster.member(self._info.me) is None

    @property
    def has_lost_its_guard(self) -> bool:
        """Whether the own guard can never answer again: it is missing, disabled, or from before a change of members."""
        if self.guard.refused:
            return not self.files.path.exists()
        if self.guard.phase is GuardPhase.FUSED:
            return True
        # It was replaced by a change that gave this replica a new guard.
        roster = self.roster
        former = None if roster is None else roster.member(self._info.me)
        return former is not None and former.nonce != self.own_guard.claim.nonce

    # ---------------------------------------------------------------------------------------------------- activation

    def continue_activation(self, predecessor: Guard | None) -> bool:
        """Continue the activation as far as the others' reports allow. Returns whether the local status changed."""
        return not self.is_active and self._activation.step(predecessor)

    @property
    def is_blocked(self) -> bool:
        """Whether the activation cannot finish without an operator."""
        return self._activation.is_blocked

    def activated(self) -> None:
        """The own guard is armed. Ask it and the other members from now on."""
        guard = self.guard
        if self.is_active or guard.record is None:
            raise BrokenInvariantError(f"the guards of {self.key_id} are activated twice, or without this one")
        roster_id = guard.record.roster_id
        self._apply_roster(roster_of(self.files, ExpectedGuard(roster_id, NO_ROSTER.hash, guard.members), ()))
        # It may be armed above a new state file that the others do not have. They need to know.
        self._catching_up.raise_guard(guard)

    def _restore_roster(self) -> None:
        """Decide which guards to ask, by the files of this home.

        The first that applies counts:

        1. The home names the members. They are asked even if the own guard does not answer or is no member any more. So
           requests that arrive here are still answered.
        2. A new guard has replaced one that may have signed. It must not take part in an activation, because it would
           start below those signatures. It waits for a member list that names it.
        3. The guard is not activated yet, and starts together with the others.
        """
        guard, marker = self.guard, self._opened.marker
        record = guard.record
        proofs = self.roster_change.proofs
        newest = proofs[-1].roster if proofs else None
        if marker is None and record is not None and record.armed and guard.members:
            marker = ExpectedGuard(record.roster_id, NO_ROSTER.hash, guard.members)
        if marker is not None:
            known = roster_of(self.files, marker, proofs)
            # The marker has the last member list of the own guard. The others may have a later one without it.
            self._apply_roster(known if newest is None or newest.number < known.number else newest)
            if record is not None and record.armed:
                # Others may not be armed in this activation yet, and would start below the height of this guard.
                with suppress(OperatorError):
                    state = home_state(self.files)
                    self._activation.beyond = UNKNOWN if state is None else initial_watermark(state)
            if guard.closed is not None:
                self.signer.pause("who signs is being changed")
        elif guard.joins:
            if (newest := newest or roster_to_join(self.files)) is not None:
                self._apply_roster(newest)
            why = (
                f"this guard is new, and no member yet: run `cmkms cluster renew-guard {self._info.me}` here, or "
                "`cmkms cluster add LINE` on a replica that signs. If none does any more, make a new cluster, and "
                "activate it above all that was signed"
            )
            self._activation.report(why, progress=False)
        else:
            # Before anything is reported, because the next guard that is armed depends on it.
            self._activation.read_home(guard)

    def _read_rosters(self) -> tuple[MembershipProof, ...]:
        try:
            return read_rosters(self.files)
        except OperatorError as error:
            log, about = self._environment.log, {"chain": self.key_id, "why": str(error)}
            log.warning("the member lists of this home are lost", formerly="the rosters of this home are lost", **about)
            return ()

    @property
    def has_news(self) -> bool:
        """Whether this chain has changed since the last `check`, or has something in progress."""
        return (
            self.has_changed
            or not self.is_active
            or (self.guard.record, self.signatures.last) != self._checked
            or self.guard.doubts.waits_at > 0
            or self.files.state_file.exists()
            or self.guard.closed is not None
            or bool(self.roster_change.why)
        )

    def check(self) -> None:
        """Continue what is in progress, and update `reported` and `was_able`."""
        self.has_changed = False
        self.catch_up()
        self.roster_change.step()
        self.report()
        self._checked = self.guard.record, self.signatures.last

    def report(self) -> None:
        """Store the status of the guard, and whether this replica could sign, as the others receive them."""
        self.reported, self.was_able = self.claim, self.is_able

    def catch_up(self) -> None:
        """Raise the own guard to signatures that were made without it, and handle what depends on time."""
        if not self.is_active:
            self.asked.note(self.asked_now.height)
        if self.is_active and not self.guard.refused and not self.is_closed:
            self._catching_up.raise_guard(self.guard)
            self.on_chain.recheck()
            self.guard.check_for_doubt(is_served=self.key_handover.is_served)
            self.key_handover.follow()
            self.rivals.check_for_rivals()

    def _majority_knows(self, state: SignState) -> bool:
        if self.roster is None:
            return False
        roster_id, members = self.roster.id, self.roster.members
        there = [
            guard
            for guard in self.all_guards.values()
            if guard.member in members and guard.claim.answers_for(roster_id)
        ]
        return sum(guard.claim.knows(state.hrs, state.sign_bytes) for guard in there) >= majority(len(members))

    def _others_would_reject(self, hrs: HRS, sign_bytes: bytes, leader: str) -> bool:
        """Whether others than the refusing leader also object to this vote.

        That is a later signature, the own guard, most guards including the leader's, or so many guards that skip this
        height that the rest is no majority.
        """
        record = self.guard.record
        if self.roster is None or self.signatures.is_past(hrs):
            return True
        is_refused_here = hrs.height == self.guard.doubts.refused_at or self.claim.would_reject(hrs, sign_bytes)
        if self.healthy and record is not None and is_refused_here:
            return True
        others = {member: guard.claim for member, guard in self.peer_guards.items()}
        barred = {member: claim for member, claim in others.items() if claim.would_reject(hrs, sign_bytes)}
        too_few = 1 + len(others) - len(barred) < self.roster.needed
        is_skipped = too_few and any(hrs.height <= claim.skipped for claim in barred.values())
        return is_skipped or len({*barred, leader}) >= majority(len(self.roster.members))

    def _completed(self, roster: Roster) -> Roster:
        """Add what the hash of a first member list lacks: with key shares, how many replicas sign together."""
        if self.sharing is None or roster.begins is not None or roster.epoch:
            return roster
        needed = self.sharing.needed_at_first(tuple(member.id for member in roster.members))
        return replace(roster, needed=needed, epoch=IN_SHARES)

    def _apply_roster(self, roster: Roster) -> None:
        environment = self._environment
        self.roster = roster = self._completed(roster)
        if self.sharing is not None:
            self.sharing.serve(roster)
        if self.majority is not None:
            self.majority.step_down()
        self._rosters += 1
        self.majority = MajorityQuorum(
            self._info.me,
            roster,
            self.guards.ask,
            environment.timer,
            first_rpc=self._first_rpc + self._rosters * _RPC_RANGE,
            clock=environment.clock,
        )
        name = self.chain_id
        self.majority.on_granted = lambda seconds: environment.observer.quorum(name, seconds)
        self.majority.on_blocked = self.signer.prefer_conflicting
        self.signer.majority = self.majority
        self.signatures.follow(roster.number)
        for other in self.others:
            self.majority.peer_up(other.member)
        if (term := self.others.leadership.led_term) is not None:
            self.majority.lead(term)
        self.signer.restart_pending()

    def lead(self, term: int | None) -> None:
        """Ask the guards in this term from now on. None: another replica leads."""
        quorum = self.majority
        if quorum is not None and term is not None and quorum.term != term:
            quorum.lead(term)
        self.signer.route_changed()
        if quorum is not None and term is None:
            quorum.step_down()

    # ------------------------------------------------------------------------------------------------ another roster

    def follow(self, roster: Roster) -> None:
        """Ask the members of this list from now on."""
        self._activation.cancel()
        self._apply_roster(roster)

    def _objection(self, _asked: AcceptRequest) -> str:
        return self.rivals.why_stopped or (_CONFIRMING if self.on_chain.is_confirming else "")

    # ------------------------------------------------------------------------------------------------ other replicas

    def claim_changed(self, member: str) -> None:
        """A replica reports a change of its guard. If it answers for this member list now, it is asked immediately."""
        self.has_changed = True
        if self.majority is not None and member in self.majority.troubles:
            self.majority.peer_up(member)

    def peer_up(self, member: str) -> None:
        self.has_changed = True
        self.guards.peer_up(member)
        self.roster_change.peer_up(member)

    def peer_down(self, member: str) -> None:
        self.has_changed = True
        self.guards.peer_down(member)
        self.signer.peer_down(member)
        self.roster_change.peer_down(member)
