"""Open and activate a standalone guard as an operator would, without the rest of the replica."""

from msgspec.structs import replace

from cmkms.core.guard.initial_watermark import NEVER_SIGNED, UNKNOWN
from cmkms.core.guard.roster import Roster, Watermark
from cmkms.core.guard.roster_id import NO_ROSTER
from cmkms.core.guard.status import GuardPhase, ObservedGuard
from cmkms.core.membership.rules import Choice
from cmkms.core.membership.signed_statements import LastVote, PromiseRecord
from cmkms.core.votes.hrs import NEVER
from cmkms.keys.guard_files import last_known_signature, set_state_file_aside
from cmkms.replica.home.guard_opening import SYSTEM_CLOCKS, open_guard
from cmkms.replica.home.offline_host import OfflineHost
from cmkms.replica.membership.activation_rules import Announce, Arm, Bind, next_step

ACTIVATED = "activated"
UNBORN = "unborn"
JOINS = "joins"
"""The states of an opened guard: active, awaiting activation, or awaiting a membership change."""


def kind_of(guard):
    activated = guard.phase in {GuardPhase.ARMED, GuardPhase.DISABLED}
    return ACTIVATED if activated else JOINS if guard.joins else UNBORN


def roster_in(guard):
    """Return the ID of the guard's roster, or `NO_ROSTER` if its record is unreadable."""
    return NO_ROSTER if guard.record is None else guard.record.roster_id


def vote_of(files, members, others):
    """Return the promise record of a guard that has voted to change the membership from `members` to `others`."""
    roster = Roster(files.key_id, files.key_hash, 1, NO_ROSTER.hash, members, len(members) // 2 + 1)
    ballot = 2
    begins = Watermark(NEVER)
    needed = len(others) // 2 + 1
    next_one = Roster(files.key_id, files.key_hash, 2, roster.id.hash, others, needed, begins)
    return PromiseRecord(roster, ballot, voted=LastVote(Choice(ballot, next_one)))


def all_bound(guard, members=(), above=UNKNOWN):
    """Return the statuses that the members report once all of them are bound to an activation."""
    mine = guard.report(guard.record.key_id, guard.record.key_hash)
    return [replace(mine, file_id=member.file_id, state_file_signature=above) for member in members or guard.members]


def have_voted(guard, closed):
    """Store a promise and vote in a guard, bypassing all checks."""
    guard._store_promise(closed)


class UncheckedHost(OfflineHost):
    """A host without the proof rule, so that a reopened guard's record alone decides each vote."""

    signs_without_proof = True


def open_alone(
    files,
    disk,
    *,
    never_signed=False,
    clocks=SYSTEM_CLOCKS,
    word=UNKNOWN,
    tell=lambda _: None,
):
    """Open the guard and activate it if needed: as never signed, at `word`, or at the home's last known signature."""
    guard = open_guard(files, disk, UncheckedHost(), tell, clocks=clocks)
    try:
        if kind_of(guard) == UNBORN:
            _begin(guard, files, NEVER_SIGNED if never_signed else word)
        if guard.record is not None:
            set_state_file_aside(files, disk, guard.record)
    except BaseException:
        guard.close()
        raise
    return guard


def _begin(guard, files, word):
    agreed_digest = b""
    initial = last_known_signature(files, guard.record) if word == UNKNOWN else word
    while True:
        claim = guard.report(files.key_id, files.key_hash, initial=initial, agreed_digest=agreed_digest)
        mine = ObservedGuard(files.member_id, files.identity, claim)
        match next_step(files.key_id, files.members, mine, {}, known=guard.members):
            case Announce(digest=agreed_digest):
                pass
            case Bind() as bind:
                guard.bind(bind.members, bind.initial)
            case Arm() as arm:
                above = last_known_signature(files, guard.record)
                guard.activate(arm.members, [replace(mine.report, state_file_signature=above)])
                return
            case other:
                raise AssertionError(f"it does not begin: {other}")


def open_offline(files, disk, **options):
    """Open a guard as an offline command does, discarding its notices."""
    return open_guard(files, disk, UncheckedHost(), lambda _note: None, **options)
