"""Drive one replica's side of a key's activation: agree, bind, activate, and report what it is waiting for.

`replica/membership/activation_rules.py` decides each step.
"""

from collections.abc import Callable
from copy import copy
from typing import Final

from cmkms.cluster.other_replicas import OtherReplicas
from cmkms.config.invitation import awaited_admission
from cmkms.core.errors import DiskError, OperatorError
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.initial_watermark import NEVER_SIGNED, UNKNOWN, InitialWatermark, merge_watermarks
from cmkms.core.guard.roster_id import majority
from cmkms.core.guard.status import GuardPhase
from cmkms.core.guard.trust_transitions import StartingPointAdopted
from cmkms.core.votes.names import KeyId, chain_of, keys_of
from cmkms.keys.guard_files import last_known_signature, missing_state, read_home_state
from cmkms.monitoring.logs import Log
from cmkms.problems import Problem, problem_of
from cmkms.problems.membership import (
    ActivatedWithoutGuard,
    CutoverPending,
    NotActivated,
    NotActivatedOrJoining,
    PredecessorInactive,
    Starting,
)
from cmkms.problems.problem import Several, all_of
from cmkms.replica.membership.activation_rules import Activated, Announce, Arm, Bind, Blocked, Wait, next_step
from cmkms.replica.membership.guard_set import GuardSet

_MAX_STEPS: Final = 8
"""Protects against an infinite loop. An activation takes three steps on each replica."""


def absent(others: OtherReplicas, key_id: KeyId) -> dict[str, str]:
    """Return the members whose guard status is unknown, each with the reason."""
    reasons = others.absent()
    for other in others:
        if key_id not in other.guards:
            chain_id = chain_of(key_id)
            qualifier = " with this key" if keys_of(chain_id, other.guards) else ""
            reasons[other.member] = f"connected, but does not serve chain {chain_id}{qualifier}"
    return reasons


class Activation:
    """One replica's state during the activation of one key.

    Args:
        guards: The key's guards.
        log: The log.
        on_waiting: Called whenever the reason for waiting changes.
        on_activated: Called once, when the local guard becomes active.
        never_signed: Whether the operator declared at startup that the key has never signed.
        is_rotated: Whether the key was created by a key rotation.
        in_shares: Whether the key is split into shares.
    """

    def __init__(
        self,
        guards: GuardSet,
        log: Log,
        on_waiting: Callable[[Problem], None],
        on_activated: Callable[[], None],
        *,
        never_signed: bool,
        is_rotated: bool,
        in_shares: bool,
    ) -> None:
        guard = guards.local
        self._guards = guards
        self._others = guards.others
        self._announcement = guards.announcement
        self._log = log
        self._on_waiting = on_waiting
        self._on_activated = on_activated
        self._is_rotated = is_rotated
        self._in_shares = in_shares
        self._takes_part = not guard.joins and guard.phase not in {GuardPhase.REFUSED, GuardPhase.ARMED}
        if never_signed and self._takes_part:
            self._announcement.initial = NEVER_SIGNED
        self._predecessor: Guard | None = None
        """For a rotated key, the current key's guard. A chain's first key relies on the peer list instead."""
        self._has_heard_operator = False
        """Whether this process has seen the starting point come from an operator, rather than from a bound guard."""
        self._may_be_restored = False
        self.members = guards.others.members
        """The replicas being activated together: the predecessor's members, or all peers that were not excluded."""
        self.is_blocked = False
        """Whether the activation cannot finish without an operator."""
        self.waiting_for: Problem = guards.refusal or Starting()
        """The condition that the activation is waiting for."""

    def begin(self, initial: InitialWatermark, members: tuple[str, ...], *, may_be_restored: bool = False) -> None:
        """Set the key's initial watermark and the members to activate. See `Activate` for `may_be_restored`.

        Raises:
            OperatorError: If the local guard cannot take part, or `members` is not a majority that includes it.
        """
        guard = self._guards.local
        if self._announcement.refused:
            raise OperatorError(self._announcement.refused)
        if guard.phase is not GuardPhase.UNBOUND or not self._takes_part:
            raise OperatorError(f"this replica's guard cannot take part in the activation: {self.waiting_for}")
        if not self._is_majority_with_me(members):
            raise OperatorError(
                f"the members ({', '.join(members)}) must be a majority of the replicas and include this one"
            )
        self._announcement.initial = initial
        self._may_be_restored = may_be_restored
        self.members = members

    def narrow_members(self, members: tuple[str, ...]) -> None:
        """Adopt the smaller set of members that a peer is activating, because its operator excluded the rest.

        With key shares, every operator must confirm this separately, because the excluded replicas also hold shares.
        """
        if self._in_shares or self._is_rotated:
            return
        remaining = tuple(member for member in self.members if member in members)
        if self._is_majority_with_me(remaining):
            self.members = remaining

    def follow_peer_list(self) -> None:
        """Adopt a new peer list as the members to activate, unless the members have already been determined.

        We announce these members to the peers, which would otherwise mistake the old list for an operator's choice.
        """
        if not self._is_rotated and not self._guards.local.members:
            self.members = self._others.members

    def _is_majority_with_me(self, members: tuple[str, ...]) -> bool:
        """Return True if `members` is a majority that includes this replica.

        Any two majorities share a guard, and a guard binds only once, so two activations can never both finish.
        """
        # A chain's first key draws its members from the peer list, and a rotated key from its predecessor.
        eligible = self._others.members if self._predecessor is None else self.members
        if self._others.me not in members:
            return False
        return set(members) <= set(eligible) and len(members) >= majority(len(eligible))

    def step(self, predecessor: Guard | None) -> bool:
        """Advance as far as the peers' reports allow. Return True if the local status changed."""
        guard = self._guards.local
        if not self._takes_part:
            return False
        self._predecessor = predecessor
        if predecessor is not None and guard.phase is GuardPhase.UNBOUND:
            self.members = tuple(sorted(member for member, _ in predecessor.founders))
            if not self.members:
                return self._wait_and_announce(PredecessorInactive())
        has_changed = self.refresh_announcement(guard)
        for _ in range(_MAX_STEPS):
            if self._announcement.refused or self._guards.is_active:
                break
            has_advanced = self._take_step(guard)
            if not has_advanced:
                break
            has_changed = True
        return has_changed

    def cancel(self) -> None:
        """Abandon the activation because the peers are already active. The local guard will join them later."""
        announcement = self._announcement
        announcement.initial = UNKNOWN
        announcement.later_signature = UNKNOWN
        announcement.refused = None
        announcement.proposed_digest = b""
        self._takes_part = False
        self.is_blocked = False

    def report_waiting(self, reason: Problem, *, is_routine: bool) -> None:
        """Log a new reason for waiting, at debug level if it will resolve without an operator."""
        reason = self._with_next_step(reason)
        if reason != self.waiting_for:
            self.waiting_for = reason
            self._on_waiting(reason)
            # During a rotation the current key keeps signing, and `cmkms key rotate` shows what its successor is
            # waiting for.
            log = self._log.debug if is_routine or self._is_rotated else self._log.warning
            log("waiting for activation", chain=self._guards.key_id, waiting_for=str(reason))

    def _with_next_step(self, reason: Problem) -> Problem:
        """Replace the general advice to activate or admit this replica with that for the way in which it was set up."""
        parts = reason.problems if isinstance(reason, Several) else (reason,)
        general = next((part for part in parts if isinstance(part, NotActivated | ActivatedWithoutGuard)), None)
        if general is None:
            return reason
        files = self._guards.files
        if admission := awaited_admission(files.home):
            return admission
        if not isinstance(general, NotActivated):
            return reason
        if files.home.old_signer_file(self._guards.key_id).exists():
            return CutoverPending(general.chain)
        # `cluster init` gives every home the others' fingerprints.
        was_set_up_by_hand = len(files.members) > 1 and not files.typed
        specific = NotActivatedOrJoining(general.chain) if was_set_up_by_hand else general
        return all_of(specific if part is general else part for part in parts) or reason

    def refresh_announcement(self, guard: Guard) -> bool:
        """Reread the previous signer's state file, and update what we announce. Return True if that has changed.

        The announced signature never moves backward, because a file may be missing briefly while it is being replaced.
        """
        record = guard.record
        if record is None or not self._takes_part:
            return False
        files = self._guards.files
        announcement = self._announcement
        before = copy(announcement)
        try:
            found_signature = last_known_signature(files, record)
            announcement.later_signature = merge_watermarks((announcement.later_signature, found_signature))
            announcement.refused = None
            if guard.phase is GuardPhase.UNBOUND and announcement.later_signature == UNKNOWN:
                # The home shows no signature, so its state file is either missing or unused.
                announcement.refused = missing_state(files)
                state = read_home_state(files)
                announcement.has_unused_state = state is not None and state.hrs.height == 0
        except OperatorError as error:
            announcement.refused = problem_of(error)
        has_changed = announcement != before
        if announcement.refused:
            self._wait_and_announce(announcement.refused, is_routine=False)
        if announcement.later_signature != before.later_signature:
            self._log.info(
                "found a state file in this home", chain=files.key_id, signed_at=str(announcement.later_signature.hrs)
            )
        return has_changed

    def _take_step(self, guard: Guard) -> bool:  # noqa: C901 - one case for each step
        """Take the step that the rules call for. Return True if our status changed, so that another may follow."""
        key_id = self._guards.key_id
        peers = self._guards.peers
        absence_reasons = absent(self._others, key_id)
        if self._predecessor is not None and not guard.members:
            # A rotated key admits only the hosts that are members for the current key.
            founders = self._predecessor.founders
            peers = {member: peer for member, peer in peers.items() if (member, peer.identity) in founders}
        if guard.members:  # The guard is bound, so its members can no longer change.
            self.members = tuple(member.id for member in guard.members)
        # A guard that is not bound yet can have an initial watermark only because its operator has supplied one.
        reports = [observed.report for observed in (self._guards.own, *peers.values())]
        if any(report.phase is GuardPhase.UNBOUND and report.initial != UNKNOWN for report in reports):
            self._has_heard_operator = True

        step = next_step(key_id, self.members, self._guards.own, peers, known=guard.members, absent=absence_reasons)
        self.is_blocked = isinstance(step, Blocked)
        try:
            match step:
                case Wait(why=reason):
                    return self._wait_and_announce(reason)
                case Blocked(what_to_do=reason):
                    return self._wait_and_announce(reason, is_routine=False)
                case Announce(digest=digest, why=reason):
                    return self._wait_and_announce(reason, digest)
                case Bind(members=members, initial=initial, why=reason):
                    guard.bind(members, initial, self._predecessor)
                    if self._may_repeat_activation:
                        guard.verifier.apply(StartingPointAdopted())
                    self.report_waiting(reason, is_routine=True)
                    return True
                case Arm(members=members, above=above):
                    guard.activate(members, [other.report for other in self._guards.all.values()])
                    # Keep announcing the signature above which we activated. A guard that activates later may not be
                    # connected to the replica that found it.
                    self._announcement.later_signature = merge_watermarks((self._announcement.later_signature, above))
                    hrs = self._guards.own.report.hrs
                    replicas = ", ".join(self.members)
                    self._log.info("activating this key", chain=key_id, after=hrs.words, replicas=replicas)
                    self._on_activated()
                    return True
                case Activated():
                    self._on_activated()
                    return False
        except DiskError as error:
            return self._wait_and_announce(problem_of(error))

    @property
    def _may_repeat_activation(self) -> bool:
        """Whether the hosts may have been restored to the middle of an activation, and have signed since.

        We can rule that out only if this process has seen an operator supply the starting point and, for a rotated key,
        the current key's guard has no doubt about its own record.
        """
        is_predecessor_intact = self._predecessor is None or not self._predecessor.verifier.trust.has_doubt
        return self._may_be_restored or not (self._has_heard_operator and is_predecessor_intact)

    def _wait_and_announce(self, reason: Problem, digest: bytes = b"", *, is_routine: bool = True) -> bool:
        """Report `reason` for waiting, and announce `digest` to the peers. Return True if the announcement changed.

        An empty digest means that this replica proposes no activation.
        """
        is_bound = self._guards.own.report.phase is GuardPhase.BOUND
        # Waiting is routine only once an activation is under way. Until then, it is worth a warning.
        is_under_way = bool(digest) or is_bound
        self.report_waiting(reason, is_routine=is_routine and is_under_way)
        has_changed = digest != self._announcement.proposed_digest
        self._announcement.proposed_digest = digest
        return has_changed
