"""Mutations that each remove one membership rule.

The search must detect them all, to show that it would catch a real bug.
"""

from msgspec.structs import replace

from cmkms.core.guard.roster import Roster, Watermark
from cmkms.core.membership import rules, signed_statements
from cmkms.core.membership.rules import MAX_BALLOT_INCREMENT, Choice, RosterError, plan_of
from cmkms.core.membership.signed_statements import (
    Agreement,
    MembershipProof,
    MembershipVote,
    PromiseRecord,
    for_choice,
)
from cmkms.replica.membership import ballot_leader
from tests.sim.campaign import Outcome
from tests.sim.mutations.bug import QUICK, SLOW, SeededBug
from tests.sim.mutations.patching import replacing
from tests.sim.mutations.simulations import exhaustive
from tests.sim.roster import starting_watermark, termination
from tests.sim.roster.elections import Election
from tests.sim.roster.guards import Guard
from tests.sim.roster.random_runs import Life
from tests.sim.roster.states import CASES, Search

WHOLE = {
    (owner, name): getattr(owner, name)
    for owner, name in (
        (rules, "derive_successor"),
        (signed_statements, "statements"),
        (PromiseRecord, "promise"),
        (Guard, "accept"),
        (Guard, "vote"),
    )
}


# --------------------------------------------------------------------------------------------------- starting watermark


def highest(_members, _needed, reported, _signed=None):
    return max(reported, key=lambda stand: stand.hrs)


def blocks_it(members, needed, reported, signed=None):
    reported = sorted(reported, key=lambda stand: stand.hrs, reverse=True)
    return Watermark(reported[needed + len(reported) - members - 1].hrs)


def lowest(_members, _needed, reported, _signed=None):
    return min(reported, key=lambda stand: stand.hrs)


def held_most(members, needed, reported, signed=None):
    begins = blocks_it(members, needed, reported)
    here = [stand.sign_bytes for stand in reported if stand.hrs == begins.hrs]
    return Watermark(begins.hrs, max(sorted(here, key=repr), key=here.count))


# ----------------------------------------------------------------------------------------------------- choice of roster


def ignores_votes(before, ballot, reported, plan, *signed):
    return WHOLE[rules, "derive_successor"](
        before, ballot, [replace(statement, voted=None) for statement in reported], plan, *signed
    )


def believes_new_files(*reported):
    return [replace(statement, is_replacement=False) for statement in WHOLE[signed_statements, "statements"](*reported)]


def binds_by_any_vote(before, ballot, reported, plan, *signed):
    votes = [statement.voted for statement in reported if statement.ballot == ballot and statement.voted]
    newest = max(votes, key=lambda vote: vote.ballot, default=None)
    if newest is None or len(reported) < before.needed:
        return WHOLE[rules, "derive_successor"](before, ballot, reported, plan, *signed)
    return newest.roster


def as_many_as_sign(before, _plan, who):
    return len(who) >= before.needed


def as_many_agree_as_sign(signed, kind, before, choice):
    who = {*for_choice(signed, kind, before, choice)}
    return len(who) >= before.needed if kind is Agreement else before.is_ballot_quorum(plan_of(choice.roster), who)


# ------------------------------------------------------------------------------------------------------- guard behavior


def accepts_unstored(guard, sign_bytes):
    WHOLE[Guard, "accept"](guard, sign_bytes)
    return guard


def votes_unstored(guard, choice, agreements):
    return guard, WHOLE[Guard, "vote"](guard, choice, agreements)[1]


def forgets_its_vote(closed, ballot, approved):
    return replace(WHOLE[PromiseRecord, "promise"](closed, ballot, approved), voted=None)


def refuses_far_ballots(closed, ballot, approved):
    if ballot > closed.promised + MAX_BALLOT_INCREMENT:
        raise RosterError
    return WHOLE[PromiseRecord, "promise"](closed, ballot, approved)


def in_any_ballot(closed, choice):
    if not choice.roster.follows(closed.outgoing):
        raise RosterError


def agrees_again(closed, choice):
    closed._check(choice)
    return replace(closed, agreed=choice)


def believes_the_proof(elected, _known):
    if not for_choice(elected.votes, MembershipVote, elected.before, Choice(elected.ballot, elected.roster)):
        raise RosterError


# ------------------------------------------------------------------------------------------------------------- searches


def states(name):
    return lambda: Search(CASES[name]).run()


def lives():
    for seed in range(200):
        Life(seed, 3, 3, 1).live()


COMPETE = "two changes compete"
BALLOTS = "several ballots"
OLDER = "an older release began a change"
LOST = "a file is lost where two sign"
MISTAKES = {
    "a roster begins where nothing can be signed again": (
        rules,
        "starting_watermark",
        blocks_it,
        states("a vote half accepted"),
    ),
    "a roster begins at the lowest statement": (rules, "starting_watermark", lowest, states(COMPETE)),
    "of two values that may be signed one is taken": (rules, "starting_watermark", held_most, states(COMPETE)),
    "a roster begins at the highest statement": (
        rules,
        "starting_watermark",
        highest,
        lambda: starting_watermark.judge(5, 4, 1),
    ),
    "nobody lies": (rules, "assumed_false_statements", lambda *_: 0, lambda: starting_watermark.judge(5, 4, 1)),
    "nobody lies while a guard is lost": (
        rules,
        "assumed_false_statements",
        rules.max_false_statements,
        lambda: starting_watermark.judge(5, 4, 1),
    ),
    "a guard installs a roster where it stands": (
        rules,
        "watermark_after_install",
        lambda stand, _: stand,
        states(COMPETE),
    ),
    "a closed guard accepts": (Guard, "is_open", property(lambda guard: guard.roster.has(guard.me)), states(COMPETE)),
    "a guard accepts before it is on disk": (Guard, "accept", accepts_unstored, states(COMPETE)),
    "a guard votes before it is on disk": (Guard, "vote", votes_unstored, states(BALLOTS)),
    "a guard forgets its vote": (PromiseRecord, "promise", forgets_its_vote, states(BALLOTS)),
    "votes do not bind a later leader": (rules, "derive_successor", ignores_votes, states(BALLOTS)),
    "a guard votes in a ballot that it has left": (PromiseRecord, "_check", in_any_ballot, states(BALLOTS)),
    "a guard agrees twice in a ballot": (PromiseRecord, "agree", agrees_again, lambda: Election(5, 4, 2, 2).run()),
    "as many choose as sign together": (
        Roster,
        "is_ballot_quorum",
        as_many_as_sign,
        lambda: Election(3, 2, 1, 2).run(),
    ),
    "as many agree as sign together": (
        signed_statements,
        "is_quorum_for",
        as_many_agree_as_sign,
        lambda: Election(3, 2, 1, 3).run(),
    ),
    "a vote binds those who may have missed another one": (
        rules,
        "derive_successor",
        binds_by_any_vote,
        lambda: Election(3, 2, 1, 3).run(),
    ),
    "all but one choose any change": (
        Roster,
        "keeps_watermarks",
        lambda before, _: before.one_can_equivocate,
        lambda: Election(3, 2, 1, 2).run(),
    ),
    "a guard votes without agreements": (
        signed_statements,
        "is_quorum_for",
        lambda *_: True,
        lambda: Election(3, 3, 1, 2).run(),
    ),
    "a vote needs no agreements to be believed": (
        signed_statements,
        "_is_justified",
        lambda *_: True,
        lambda: Election(3, 3, 1, 2).run(),
    ),
    "a proof says itself who was needed": (MembershipProof, "check", believes_the_proof, lives),
    "a move of an older release is no vote": (rules, "_check_legacy_changes", lambda *_, **__: None, states(OLDER)),
    "a new file speaks for a lost one in 2 of 3": (signed_statements, "statements", believes_new_files, states(LOST)),
    "a new file signs for a lost one": (
        Guard,
        "mark_lost",
        lambda guard, _: Guard(guard.me, guard.roster),
        states(LOST),
    ),
    "only the first member leads": (
        ballot_leader,
        "next_ballot",
        lambda members, leader, lowest: lowest + (leader != members[0]),
        lambda: termination.search(3, 2),
    ),
    "a guard refuses a far ballot": (PromiseRecord, "promise", refuses_far_ballots, lambda: termination.search(3, 2)),
}
"""Each mutation by name: the object and attribute to patch, the replacement and the search that must detect it."""
EASY = {"a guard accepts before it is on disk", "a proof says itself who was needed", "only the first member leads"}


def _bug(name, owner, attribute, replacement, search):
    def run(seed):
        try:
            search()
        except AssertionError as error:
            return Outcome(seed, [f"AssertionError: {error}"])
        return Outcome(seed)

    simulation = exhaustive("the membership model checker", run)
    return SeededBug(replacing(owner, attribute, replacement), simulation, QUICK if name in EASY else SLOW)


BUGS = {name: _bug(name, *mistake) for name, mistake in MISTAKES.items()}
