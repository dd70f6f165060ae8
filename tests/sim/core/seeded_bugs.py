"""Seeded bugs in the safety core, injected one at a time. The search must find a double-sign for each."""

from pathlib import Path
from types import SimpleNamespace

from msgspec.structs import replace

from cmkms.core import key
from cmkms.core.guard import decide, guard, record_file
from cmkms.core.guard.decide import Accepted, Blocked, Conflict, Regression, TimestampDiffers
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.record_file import GuardFile
from cmkms.core.guard.roster import Roster, Watermark
from cmkms.core.key import Granted
from cmkms.core.membership import rules, signed_statements, voting
from cmkms.core.membership.signed_statements import MembershipProof, PromiseRecord
from cmkms.core.membership.voting import VotingGuard
from cmkms.core.share import GuardedShare
from tests.sim.campaign import Outcome
from tests.sim.core.search import live
from tests.sim.mutations.bug import QUICK, RARE, SeededBug
from tests.sim.mutations.patching import rewrite
from tests.sim.mutations.simulations import Simulation

BUGS = {}
_PLAIN = {
    "accept another vote at one place",
    "accept below the watermark",
    "sign for whoever asks",
    "count one guard twice",
    "give a share without asking the guard",
}
"""The bugs that the first few seeds expose. The others may take ten minutes."""
_NOWHERE = Path("/nowhere")


def _attack(seed):
    key._guard_file_ids.cache_clear()  # Its results depend on the injected bug.
    try:
        _, double_sign = live(seed)
    finally:
        key._guard_file_ids.cache_clear()
    return Outcome(seed, [double_sign] if double_sign else [])


def mistake(patch):
    """Register a seeded bug under its function's name."""
    name = patch.__name__.replace("_", " ")
    seeds, markers = (20, QUICK) if name in _PLAIN else (5000, RARE)
    BUGS[name] = SeededBug(patch, Simulation("the adversary", _attack, range(seeds)), markers)


def _lax_file(product):
    """Disable the guard file's own check on each write, which would otherwise mask a wrong decision."""
    product.setattr(record_file, "_successor_defect", lambda _older, _newer: None)


def _accepts(product, kind):
    """Make the guard accept a vote wherever it would have returned a `kind` decision."""
    rule = decide.decide

    def lax(state, request):
        decision = rule(state, request)
        return Accepted(advances=True) if isinstance(decision, kind) else decision

    _lax_file(product)
    product.setattr(guard, "decide", lax)


# ------------------------------------------------------------------------------------------------------------ the guard


@mistake
def accept_another_vote_at_one_place(product):
    _accepts(product, Conflict)


@mistake
def accept_the_same_vote_at_another_time(product):
    _accepts(product, TimestampDiffers)


@mistake
def accept_below_the_watermark(product):
    _accepts(product, Regression)


@mistake
def accept_at_a_blocked_hrs(product):
    _accepts(product, Blocked)


@mistake
def accept_for_any_roster(product):
    refuses = decide.refusal
    product.setattr(decide, "refusal", lambda state, asked: refuses(replace(state, roster_id=asked.roster_id), asked))


@mistake
def answer_before_it_is_written(product):
    """Keep each record in memory only, and write it when the next one arrives."""

    def later(disk_file, record):
        late = getattr(disk_file, "late", None)
        if late is not None:
            write(disk_file, late)
        disk_file.late = disk_file.record = record

    write = GuardFile.write
    _lax_file(product)
    product.setattr(GuardFile, "write", later)


# -------------------------------------------------------------------------------------------------------------- signing


@mistake
def sign_for_whoever_asks(product):
    product.setattr(Granted, "has_quorum", lambda _granted, _key: True)


@mistake
def count_answers_about_other_votes(product):
    product.setattr(key, "digest_of", lambda _sign_bytes: _Anything())


@mistake
def count_every_answer(product):
    rewrite(product, key.Granted.has_quorum, "isinstance(answer.decision, Accepted)", "True")


@mistake
def count_one_guard_twice(product):
    def counts(granted, _key_hash):
        reported = [answer for answer in granted.answers if isinstance(answer.decision, Accepted)]
        same = [answer for answer in reported if answer.digest == key.digest_of(granted.sign_bytes)]
        return granted.roster is not None and len(same) >= granted.roster.needed

    product.setattr(Granted, "has_quorum", counts)


@mistake
def believe_how_many_are_needed(product):
    product.setattr(Roster, "is_sound", True)


@mistake
def sign_votes_as_something_else(product):
    product.setattr(key, "is_vote", lambda _message: False)


@mistake
def give_a_share_without_asking_the_guard(product):
    product.setattr(GuardedShare, "sign", lambda share, messages, _needed, using: share._sign(messages, b"", using))


@mistake
def give_a_share_where_a_few_are_enough(product):
    sign = GuardedShare.sign

    def lax(share, messages, needed, using):
        guards = share._guards
        share._guards = SimpleNamespace(members=(1,), elected=b"")
        try:
            return sign(share, messages, needed, using)
        finally:
            share._guards = guards

    product.setattr(GuardedShare, "sign", lax)


class _Anything(bytes):
    def __eq__(self, _other):
        return True

    def __ne__(self, _other):
        return False

    __hash__ = bytes.__hash__


# ----------------------------------------------------------------------------------------------------------- activation


@mistake
def begin_before_all_are_bound(product):
    def hasty(one, members=(), reported=()):
        one._arm(members or one.members)

    product.setattr(Guard, "activate", hasty)


@mistake
def begin_once_more_in_a_home_that_has_signed(product):
    def anywhere(one, members, initial):
        files = one._files
        one._files = SimpleNamespace(
            marker_file=_NOWHERE, joins_file=_NOWHERE, founders_file=files.founders_file, key_id=files.key_id,
            members=[member.id for member in members], member_id=files.member_id, identity=files.identity,
        )  # fmt: skip
        try:
            bind(one, members, initial)
        finally:
            one._files = files

    bind = Guard.bind
    product.setattr(Guard, "bind", anywhere)


# --------------------------------------------------------------------------------------------------- membership changes


@mistake
def accept_on_after_a_promise(product):
    product.setattr(VotingGuard, "_stop_answering", lambda _guard, _after: None)


@mistake
def forget_a_promise_when_it_is_killed(product):
    product.setattr(voting, "read_promise_record", lambda _files, _record: None)
    product.setattr(VotingGuard, "_may_vote_in", lambda _guard, _record, _roster: True)


@mistake
def agree_to_anything(product):
    def obliging(one, choice, _shown, _approved, sign, **_):
        one._store_promise(one._promised.agree(choice))
        return sign(signed_statements.Agreement(choice.roster.previous, choice.ballot, choice.roster.id.hash))

    product.setattr(VotingGuard, "agree", obliging)


@mistake
def vote_without_agreements(product):
    product.setattr(signed_statements, "is_quorum_for", lambda *_: True)


@mistake
def install_what_nobody_elected(product):
    product.setattr(MembershipProof, "check", lambda _elected, _before: None)


@mistake
def begin_where_the_lowest_stands(product):
    product.setattr(
        rules, "starting_watermark", lambda _all, _needed, reported, *_: min(reported, key=lambda stand: stand.hrs)
    )


@mistake
def stay_where_it_stood(product):
    product.setattr(voting, "watermark_after_install", lambda stand, _missed: stand)


@mistake
def begin_without_the_vote_that_was_signed(product):
    enter = VotingGuard._enter
    _lax_file(product)
    product.setattr(
        VotingGuard, "_enter", lambda one, roster, stand: enter(one, roster, Watermark(rules.just_below(stand.hrs)))
    )


@mistake
def lower_a_guard_by_one_operator(product):
    product.setattr(voting, "check_approved", lambda *_, **__: None)


@mistake
def vote_twice_in_a_ballot(product):
    product.setattr(PromiseRecord, "_check", lambda _closed, _choice: None)
    product.setattr(
        PromiseRecord,
        "vote",
        lambda closed, choice, _agreements: replace(closed, voted=signed_statements.LastVote(choice)),
    )


@mistake
def keep_a_vote_of_another_place(product):
    product.setattr(guard, "sanitized_watermark", lambda stand, _chain: stand)
    product.setattr(guard, "chain_and_hrs_of", lambda _sign_bytes: _Anything())
