"""Production guards as immutable values. Each step loads a host into a real `VotingGuard`, runs it and saves it.

Only the disk, the clocks and the liveness marker are replaced. Whatever happens to a guard is also entered in its
ledger, and the step fails if the two disagree. Steps are memoized, because a search repeats them in many states.
"""

from functools import lru_cache
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.guard.custody import NEVER_TRANSFERRED, Holder, next_custody
from cmkms.core.guard.decide import Accepted, AcceptRequest, Refused, RefusedBecause
from cmkms.core.guard.disabled import DisabledState
from cmkms.core.guard.liveness_marker import Mark, state_digest
from cmkms.core.guard.messages import digest_of
from cmkms.core.guard.observation import VoteObservation
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Roster, Watermark
from cmkms.core.guard.roster_id import NO_ROSTER
from cmkms.core.guard.status import GuardPhase, ObservedGuard
from cmkms.core.guard.trust_transitions import Confirmed
from cmkms.core.guard.verifier import GuardClocks, GuardVerifier
from cmkms.core.membership.rules import FIRST_BALLOT
from cmkms.core.membership.signed_statements import ApprovedPlan
from cmkms.core.membership.voting import VotingGuard
from cmkms.core.votes.hrs import MAX_HEIGHT, MAX_ROUND, NEVER
from cmkms.replica.home.offline_host import NoFilters, OfflineHost
from cmkms.replica.key.imported_vote import ImportedVote
from cmkms.replica.key.opening import filters_for
from cmkms.replica.membership.history import last_reset
from tests.sim.verification import ledger as spec
from tests.sim.verification.ledger import ACCEPTS, HANDED_OVER, HOLDS, INTACT, REFUSES, RESTORED, SIGNING, Ledger
from tests.support.guard_records import CHAIN
from tests.support.voters import member, sign

DOUBLE_SIGN = "double-sign"
UNFOUNDED_TRUST = "unfounded trust"
STALL = "stall"
INTERRUPTED = "interrupted"
_NOWHERE = Path(__file__).with_name("no-such-home") / "no-such-file"
_COLLABORATORS = {"_key_id", "_clocks", "_host", "_liveness", "_record"}
_CACHES = []


class ViolationError(Exception):
    """The arguments are the kind of violation and a description."""


def memoized(function):
    _CACHES.append(lru_cache(100_000)(function))
    return _CACHES[-1]


def forget():
    """Clear all memoized steps. This is required whenever the production code is patched."""
    for function in _CACHES:
        function.cache_clear()


class Membership(Struct, frozen=True, cache_hash=True):
    roster: Roster | None = None
    proofs: tuple = ()
    closed: object = None


class Host(Struct, frozen=True, cache_hash=True):
    """A replica's disk, memory and clocks. `report` is what it tells its peers."""

    record: GuardRecord
    ledger: Ledger
    wall: float
    monotonic: float = 0
    membership: Membership = Membership()
    memory: tuple = ()
    marked_at: float | None = None
    report: ObservedGuard | None = None

    @property
    def roster(self):
        return self.membership.roster

    @property
    def reset(self):
        return _last_reset(self.membership, self.record)

    def after_downtime(self, seconds):
        return replace(self, wall=self.wall + seconds, monotonic=self.monotonic + seconds)


class Outcome(NamedTuple):
    """`happened` may hold `INTERRUPTED` and `HANDED_OVER`."""

    host: Host
    result: object
    happened: frozenset


@memoized
def run(host, action, *arguments, peers=()):
    """Call a method of `Process` on a host that has the reports in `peers`."""
    process = _process(host.record.key_id, host.record.key_hash, host.record.member_id)
    process.load(host, peers)
    result = action(process, *arguments)
    return Outcome(process.save(), result, frozenset(process.happened))


def created(me, key, ledger, wall):
    """Return a host with a new guard file for `key`, which is a key ID and a key hash. `ledger` has its set-up."""
    return run(Host(_new_record(me, *key), ledger.cleared(RESTORED), wall), Process.start).host


def _memory_of(part):
    return tuple([item for item in vars(part).items() if item[0] not in _COLLABORATORS])


def _new_record(me, key_id, key_hash):
    return GuardRecord(
        key_id, me.id, key_hash, me.file_id, NO_ROSTER, 0, armed=False, hrs=NEVER, sign_bytes=None, accepted_at=0
    )


@memoized
def _last_reset(membership, record):
    return last_reset(membership.proofs, record)


def _remembered(record):
    """Return the watermark, unless it is an estimate or another signer has had the key since it was recorded."""
    is_from_state_file = record.is_imported or (record.custody == NEVER_TRANSFERRED and record.hrs.height)
    is_estimate = record.hrs.round == MAX_ROUND
    return None if is_estimate or (record.is_unproven and not is_from_state_file) else record.hrs


class _NullDisk:
    def _discard(self, *_):
        pass

    create = make_dir = write = sync = close = _discard


class _Home:
    """Serves as both the guard's location and its open file."""

    path = marker_file = joins_file = founders_file = rosters_file = change_file = _NOWHERE
    typed = frozenset()
    members = ()

    def __init__(self, key_id, key_hash, me):
        self.key_id = key_id
        self.key_hash = key_hash
        self.member_id = me.id
        self.identity = me.identity
        self.record = _new_record(me, key_id, key_hash)

    def write(self, record):
        self.record = record


class _Marker:
    found = None

    def reopened(self):
        """Like the real marker, it is cleared as soon as it has been read."""
        left = self.found
        self.found = None
        return SimpleNamespace(found=left, write=self.write, clear=self.clear, close=self.close)

    def write(self, record, now):
        self.found = Mark(state_digest(record), now)

    def clear(self):
        self.found = None

    def close(self):
        pass


class Process(OfflineHost):
    """The replica around a guard. It calls the guard as production does."""

    identifying = ()

    def __init__(self, key_id, key_hash, name):
        self.home = _Home(key_id, key_hash, member(name))
        self.marker = _Marker()
        self.wall = 0
        self.now = 0
        self.clocks = GuardClocks(lambda: self.wall, lambda: self.now)
        self.guard = VotingGuard(self.home, self.home, DisabledState(_NullDisk(), _NOWHERE), self.clocks, self)
        self.guard.load_liveness(lambda *_: self.marker)
        self._real_filters = filters_for(self, self.clocks.monotonic)
        self.imported = ImportedVote(None)

    @property
    def _parts(self):
        """The production objects that keep state in memory."""
        return self.guard.verifier, self.filters, self.imported

    def load(self, host, peers):
        self.ledger = host.ledger
        self.wall = host.wall
        self.now = host.monotonic
        self.membership = host.membership
        self.home.record = host.record
        self.marker.found = None if host.marked_at is None else Mark(state_digest(host.record), host.marked_at)
        self.node_names = host.ledger.rpc
        self.peer_guards = {peer.member_id: peer for peer in peers}
        self.guard._members = self.roster.members if self.roster else ()
        self.guard._closed = host.membership.closed
        self.filters = self._real_filters if host.ledger.has_filters else NoFilters()
        for part, memory in zip(self._parts, host.memory, strict=False):  # A new host has no memory yet.
            vars(part).update(memory)
        self.guard.verifier._record = host.record
        self.happened = set()
        self.queried = None

    def save(self):
        home = self.home
        has_marker = self._has_marker
        record = home.record = replace(home.record, sequence=0)
        claim = self._claim
        self._audit(claim, has_marker)
        memory = tuple(map(_memory_of, self._parts))
        report = ObservedGuard(home.member_id, home.identity, claim)
        marked_at = self.marker.found.at if has_marker else None
        return Host(record, self.ledger, self.wall, self.now, self.membership, memory, marked_at, report)

    @property
    def _has_marker(self):
        """Whether the marker would vouch for the guard if the process were restarted now."""
        mark = self.marker.found
        return mark is not None and mark.matches(self.home.record) and self.now - mark.at <= spec.MARKER_SECONDS

    @property
    def _claim(self):
        return self.guard.report(self.home.key_id, self.home.key_hash)

    def _audit(self, claim, has_marker):
        ledger = self.ledger
        record = self.home.record
        if (claim.is_intact or has_marker) and not ledger.has_lost_nothing:
            self._fail(UNFOUNDED_TRUST, "tells its peers or its next process that it has lost nothing")
        if not record.armed or not record.custody.is_ours:
            return
        if ledger.has_lost_nothing and not (has_marker and (claim.is_intact or ledger.skipped)):
            self._fail(STALL, "does not tell its peers or its next process that it has lost nothing")
        needs_block = ledger.standing is not SIGNING and ledger.has_node and not ledger.tips.unsigned_from
        if ledger.has_filters and self.filters.awaits_block != needs_block:
            kind, verb = (UNFOUNDED_TRUST, "does not wait") if needs_block else (STALL, "waits")
            self._fail(kind, f"{verb} for a new block")

    def _fail(self, kind, text):
        raise ViolationError(kind, f"{self.home.member_id} ({self.ledger.standing}) {text}")

    @property
    def roster(self):
        return self.membership.roster

    @property
    def reset(self):
        return _last_reset(self.membership, self.home.record) if self.membership.proofs else None

    def ask_nodes(self, height):
        self.queried = height

    def decided(self, ruling):
        pass

    # ---------------------------------------------------------------------------------------------------- interruptions

    def _interrupt(self, standing=None):
        interrupted = self.ledger.interrupted(self.now, standing)
        has_state_file = interrupted.has_state_file and standing is None
        self.ledger = replace(interrupted, watermark_height=self.home.record.hrs.height, has_state_file=has_state_file)
        self.happened |= {INTERRUPTED, HANDED_OVER} if standing is HANDED_OVER else {INTERRUPTED}

    def _note_node(self, *, has_node):
        if self.ledger.has_filters and self.ledger.has_node != has_node:
            self.ledger = self.ledger.with_node(self.now, has_node=has_node)
            self.happened.add(INTERRUPTED)

    def start(self):
        is_handed_over = self.ledger.standing is HANDED_OVER and self.home.record.custody.is_ours
        standing = HANDED_OVER if is_handed_over else INTACT if self._has_marker else RESTORED
        self.ledger = replace(self.ledger.cleared(standing), is_also_restored=is_handed_over and not self._has_marker)
        self._interrupt()
        if self.ledger.has_filters:
            self.filters = filters_for(self, self.clocks.monotonic)
        self.imported = ImportedVote(self.home.record)
        self.guard.verifier = GuardVerifier(self.home.key_id, self.clocks, self)
        self.guard.load_liveness(lambda *_: self.marker.reopened())

    def stop(self):
        self.guard.verifier.close()

    def idle(self, seconds):
        """Let time pass, with a heartbeat every second."""
        while seconds:
            beat = min(seconds, 1)
            self.now = self.now + beat
            self.wall = self.wall + beat
            seconds = seconds - beat
            self.guard.verifier.check_clocks()

    def jump(self, pause, step):
        self.now = self.now + pause
        self.wall = self.wall + pause + step
        self.guard.verifier.check_clocks()
        if pause > spec.PAUSE_SECONDS or abs(step) > spec.STEP_SECONDS:
            self._interrupt()

    def disconnect(self):
        if self.ledger.has_filters:
            self.filters.node_lost()
        self._note_node(has_node=False)

    def tick(self, is_served):
        """Follow the peers' custody, share an import, and catch up with them if possible."""
        record = self.home.record
        if not record.armed:
            return
        if self.peer_guards:
            # Every reclaim counts as witnessed, because the proof rule must hold whichever one a guard follows.
            reported = self._custodies
            quorum = self.roster.needed
            custody = next_custody(record.custody, reported, resumed=reported, quorum=quorum, is_served=is_served)
            self.guard.adopt_custody(custody)
            if custody != record.custody:
                self._interrupt(HANDED_OVER if custody.is_ours else None)
            self.imported.compare(self.home.record, self._claims)
            if self.imported.needs_reclaim and self.imported.reclaim(self.guard, self.roster, self._claims):
                self._interrupt(HANDED_OVER)
        self._note_node(has_node=is_served)
        if is_served:
            self.ledger = self.ledger.with_reported_node(self.now)
        highest = self._vouched_watermark()
        for _ in range(3 if highest else 1):  # Raise the watermark, catch up, and write the marker.
            self._tick_guard(is_served=is_served)
        if highest and highest <= self.home.record.hrs:
            self.ledger = replace(self.ledger, standing=INTACT)
            held = self._held_at(highest)
            if highest > record.hrs and len(held) == 1 and self._claim.vote_digest not in held:
                self._fail(STALL, f"blocks the vote that its peers hold at {highest}")

    def _tick_guard(self, *, is_served):
        if self.ledger.has_filters:
            self.filters.note_serving(is_served=is_served)
        self.guard.tick()

    def visit(self, vote, seconds):
        """Handle a request from a node that leaves before any replica has reported it."""
        self._accept(vote)
        for second in range(seconds):
            self.idle(1)
            self._tick_guard(is_served=False)
            if not second:
                self._audit(self._claim, self._has_marker)  # The report may still be on its way.
        self._note_node(has_node=False)

    # ------------------------------------------------------------------------------------------------------------ peers

    @property
    def _claims(self):
        claims = [peer.report for peer in self.peer_guards.values()]
        return [one for one in claims if one.phase is GuardPhase.ARMED and one.roster_id == self.roster.id]

    @property
    def _custodies(self):
        return [claim.custody or NEVER_TRANSFERRED for claim in self._claims]

    @property
    def _sure_watermarks(self):
        """`_audit` has checked each of these reports against its sender's ledger."""
        return [claim.hrs for claim in self._claims if claim.is_intact] if self.peer_guards else []

    def _held_at(self, hrs):
        return {claim.vote_digest for claim in self._claims if claim.hrs == hrs}

    def _vouched_watermark(self):
        """Return the watermark from which a majority vouches for a restored guard, or None."""
        marks = self._sure_watermarks if self.ledger.standing is RESTORED else ()
        return max(marks) if 2 * len(marks) > len(self.roster.members) else None

    # -------------------------------------------------------------------------------------------------------- operators

    def bind(self, members, initial):
        home = self.home
        home.members = tuple(one.id for one in members)
        self.guard.bind(members, initial)
        roster = Roster(home.key_id, home.key_hash, 1, NO_ROSTER.hash, members, len(members) // 2 + 1)
        self.membership = Membership(roster)
        self._interrupt(INTACT)

    def activate(self):
        is_same_process = self.ledger.has_lost_nothing
        self.guard.activate(reported=[peer.report for peer in self.peer_guards.values()])
        self._interrupt(None if self.home.record.hrs == NEVER else HANDED_OVER)
        self.ledger = replace(self.ledger, has_state_file=is_same_process and self.home.record.hrs.height > 0)

    def transfer(self, holder):
        self.guard.transfer_custody(holder, self._custodies)
        self._interrupt(HANDED_OVER if holder is Holder.OURS else None)

    def import_state(self, hrs):
        self.guard.raise_to(hrs, None, elsewhere=True)
        self.imported.note(Watermark(hrs))
        self._interrupt(HANDED_OVER)

    def confirm(self, height):
        self.guard.verifier.apply(Confirmed(height))
        self.ledger = self.ledger.noting(confirmed=height, once_confirmed=height, skipped=None)
        if self._claim.awaits_proof:
            self._fail(STALL, "still asks for a confirmation")

    def promise(self, plan):
        statement = self.guard.promise(self.roster, FIRST_BALLOT, ApprovedPlan(plan), sign(self.home.member_id))
        self.membership = replace(self.membership, closed=self.guard.closed)
        return statement

    def install(self, proofs, approval=None):
        before = self.home.record
        known = self.roster
        standing = self.ledger.standing
        self.guard.install(known, proofs, approval)
        self.membership = Membership(proofs[-1].roster, proofs)
        is_new = not before.armed and before.roster_id.number <= 1
        missed = proofs[-1:] if is_new else proofs[known.number - 1 :]
        is_lowered = any(proof.roster.lowered for proof in missed)
        if is_lowered:
            is_void = self.home.record.hrs < before.hrs or not before.custody.is_ours
            standing = RESTORED if standing is HANDED_OVER and is_void else standing
            self.ledger = self.ledger.cleared(standing, has_node=self.ledger.has_node)
        shrinks = any(len(proof.roster.members) // 2 < len(proof.before.members) // 2 for proof in missed)
        is_reset_now = self.roster.lowered and approval in proofs[-1].approvals
        if standing is HANDED_OVER:
            is_also_restored = self.ledger.is_also_restored or is_lowered or is_new or shrinks
            self.ledger = replace(self.ledger, is_also_restored=is_also_restored and not is_reset_now)
            self._interrupt()
        elif is_reset_now:
            self._interrupt(INTACT)
        else:
            self._interrupt(RESTORED if is_new or shrinks else None)

    # ------------------------------------------------------------------------------------------------------------ nodes

    def observe(self, responses):
        verifier = self.guard.verifier
        for name, shown, is_stale, is_for_other_key in responses:
            if is_stale and self.ledger.standing is SIGNING:
                continue
            observe = verifier.observe_tip if is_for_other_key else verifier.observe
            observe(name, shown, self.ledger.interrupted_at - 0.125 if is_stale else self.now)
            if is_stale:
                continue
            if isinstance(shown, VoteObservation):
                self.ledger = self.ledger.with_votes(name, shown)
            elif shown.chain_id == CHAIN:
                ledger = self.ledger if is_for_other_key else self.ledger.with_blocks(name, shown)
                self.ledger = ledger.with_tip(name, shown, self.wall - self.now)

    def request(self, vote, responses=(), step=0):
        """Request a vote, and retry after each response while it is held. `step` moves the clock just beforehand."""
        if step:
            self.wall += step
            self._interrupt()
        answer = self._accept(vote)
        for response in responses if self.queried or not self.ledger.has_filters else ():
            self.observe([response])
            if answer is HOLDS:
                answer = self._accept(vote)
        self.tick(is_served=True)
        return answer

    def request_for_other_roster(self, vote):
        """Such a request must have no effect."""
        self.guard.accept(AcceptRequest(self.home.key_hash, NO_ROSTER, vote))

    def _accept(self, vote):
        record = self.home.record
        request = AcceptRequest(record.key_hash, record.roster_id, vote)
        decision = self.guard.accept(request)
        hrs = request.hrs
        is_held = isinstance(decision, Refused) and decision.because is RefusedBecause.NOT_READY
        answer = ACCEPTS if isinstance(decision, Accepted) else HOLDS if is_held else REFUSES
        self._note_node(has_node=True)
        ledger, allowed, reason = self._required(record, hrs, vote)
        if answer not in allowed:
            self._fail(UNFOUNDED_TRUST if answer is ACCEPTS else STALL, f"{answer} {hrs}, although {reason}")
        if is_held and ledger.has_filters and self.queried != hrs.height:
            self._fail(STALL, f"holds {hrs} without querying the endpoints")
        self.ledger = ledger
        if allowed == [REFUSES] and hrs > record.hrs and ledger.rpc and not ledger.has_lost_nothing_at(MAX_HEIGHT):
            self._audit_refusal(hrs)
        return answer

    def _audit_refusal(self, hrs):
        """The status must name a height for the operator to confirm, and none at which a lost vote was shown."""
        shown = self.ledger.shown_vote
        lowest = shown.height + 1 if shown and shown >= hrs else hrs.height
        if self._claim.skipped < lowest:
            self._fail(UNFOUNDED_TRUST, f"asks for a confirmation of height {self._claim.skipped} instead of {lowest}")

    def _required(self, record, hrs, vote):
        ledger = self.ledger
        last = record.hrs
        if hrs <= last or not record.custody.is_ours:
            return ledger, [ACCEPTS if vote == record.sign_bytes else REFUSES], "its record says otherwise"
        if highest := self._vouched_watermark():
            if hrs <= highest:
                is_same = self._held_at(highest) == {digest_of(vote)}
                return ledger, [HOLDS, ACCEPTS if is_same else REFUSES], f"a peer is at {highest}"
            ledger = replace(ledger, standing=INTACT)
            last = max(last, highest)
        is_first = self.roster.lowered and last == self.roster.begins.hrs
        if ledger.has_lost_nothing:
            last = max([last, *self._sure_watermarks])
        raised = record if self.home.record.hrs == hrs and not highest else self.home.record
        reset = _last_reset(self.membership, raised) if self.membership.proofs else None
        ledger, answer, reason = ledger.answered(
            spec.Request(hrs, self.now, last, reset, is_first, _remembered(raised))
        )
        return ledger, [answer], reason


_process = memoized(Process)
