"""Exhaustive search of roster ballots with Byzantine members, which can equivocate but cannot forge signatures.

Several plans are approved. The liars lead every ballot, and can present any honest statement or any statement of their
own.
"""

from contextlib import suppress
from itertools import chain, combinations, product

from msgspec.structs import replace

from cmkms.core.guard.roster import IN_SHARES, Plan, Watermark
from cmkms.core.membership import signed_statements
from cmkms.core.membership.rules import LEGACY_BALLOT, Choice, RosterError, plan_of
from cmkms.core.membership.signed_statements import Agreement, LastVote
from cmkms.core.votes.hrs import NEVER
from tests.sim.roster.guards import moved_to, propose, said
from tests.sim.roster.states import Case, InvariantViolationError, Search
from tests.support.guard_records import hrs
from tests.support.voters import closes, first, member, members

SIZES = ((3, 3, 1, 2), (3, 3, 1, 3), (5, 4, 2, 2), (5, 4, 1, 2), (5, 3, 1, 2), (3, 2, 1, 2), (3, 2, 1, 3))
"""(members, threshold, liars, ballots).

The plans replace a liar. Where a single liar could split the others, only one plan does, and two more keep the liar:
one with its old guard file and one with a new one.
"""
HIGHER = Watermark(hrs(50))
"""A higher watermark that a liar can claim without corroboration from another guard."""


class Election(Search):
    """All states of one roster's members while they choose the next roster. No consensus votes are modeled."""

    def __init__(self, size, needed, liars, ballots):
        super().__init__(Case(((),), needed, places=0, ballots=ballots))
        names = "abcde"[:size]
        self.guards = names[: size - liars]
        self.liars = names[size - liars :]
        self.before = replace(first(names, needed), epoch=IN_SHARES)
        self.first = self.rosters[self.before]
        self.approved = [Plan(members(names[:-1] + new), needed) for new in "xy"]
        self.stands = [Watermark(NEVER)]
        if self.before.one_can_equivocate:
            new_file = (*members(names[:-1]), member(names[-1], 1))
            again = self.before.unchanged_plan
            self.approved = [again, replace(again, members=new_file), self.approved[0]]
            self.stands.append(HIGHER)
        rosters = [replace(moved_to(self.before, plan), begins=at) for plan in self.approved for at in self.stands]
        later = range(LEGACY_BALLOT + 1, LEGACY_BALLOT + 1 + ballots)
        self.possible = [(ballot, self.choices[Choice(ballot, roster)]) for ballot, roster in product(later, rosters)]
        self.lies = {}
        self.enough = {}

    def steps(self, state):
        *guards, heard = state
        for at, file in enumerate(guards):
            own, _, ballot = self.own_steps(file)
            found = [(what, after, heard | says) for what, after, says, _ in own]
            if ballot > LEGACY_BALLOT:
                found += self.answers(file, ballot, heard)
            for what, after, now in found:
                if after is not None:
                    yield (file, what), (*guards[:at], after, *guards[at + 1 :], now)

    def answers(self, file, ballot, heard):
        """Yield the steps in which this member agrees to a choice or votes for one."""
        name = self.files.of[file].me.id
        for choice in self.proposals(self.first, ballot, heard):
            yield (
                ("agree", choice),
                self.do(Election.agree, file, choice),
                heard | self.bit("agrees", ballot, choice, name),
            )
        for _, _, choice in {word[:3] for word in self.told(heard, "agrees", ballot)}:
            agreed = heard & self.groups["agrees", ballot, choice]
            after = self.do(Election.vote, file, (choice, self.is_enough(choice, agreed)))
            now = heard | self.bit("votes", choice, name)
            if after is not None:
                now = self.decide(now, choice)
            yield ("vote", choice), after, now

    def agree(self, guard, choice):
        return guard.agree(self.choices.of[choice])[0]

    def vote(self, guard, given):
        choice, is_enough = given
        return guard.vote(self.choices.of[choice], self.agreements(choice, is_enough=is_enough))[0]

    def and_liars(self, said_by):
        """Return the liars plus as many honest members as made the statement.

        It does not matter which honest members they are, because only liars are removed.
        """
        return {*self.guards[: said_by.bit_count()], *self.liars}

    def is_enough(self, choice, said_by):
        known = choice, said_by.bit_count()
        if known not in self.enough:
            chosen = self.choices.of[choice]
            agreed = [said(Agreement, name, chosen) for name in self.and_liars(said_by)]
            self.enough[known] = signed_statements.is_quorum_for(agreed, Agreement, self.before, chosen)
        return self.enough[known]

    def agreements(self, choice, *, is_enough):
        """Return a sufficient or an insufficient set of agreements. Which members signed them does not matter."""
        names = self.before.members if is_enough else self.before.members[-len(self.liars) :]
        return tuple(said(Agreement, member.id, self.choices.of[choice]) for member in names)

    def decide(self, heard, choice):
        roster = self.choices.of[choice].roster
        if self.before.is_ballot_quorum(plan_of(roster), self.and_liars(heard & self.groups["votes", choice])):
            heard |= self.bit("force", self.rosters[roster])
            if (heard & self.groups["force",]).bit_count() > 1:
                raise InvariantViolationError("two rosters of one number are in force")
        return heard

    def proposals(self, roster, ballot, heard):
        """Return every choice that can follow from some true statements and any that the liars could sign."""
        earlier = [pair for pair in self.possible if pair[0] < ballot]
        agreed = tuple(
            (choice, self.is_enough(choice, heard & self.groups["agrees", at, choice])) for at, choice in earlier
        )
        key = ballot, heard & self.groups["closes", roster, ballot], agreed
        if key not in self.chosen:
            true = [word[3] for word in self.told(heard, "closes", roster, ballot)]
            claims = [None, *(LastVote(Choice(LEGACY_BALLOT, moved_to(self.before, plan))) for plan in self.approved)]
            for choice, is_enough in agreed:
                claims.append(LastVote(self.choices.of[choice], self.agreements(choice, is_enough=is_enough)))
            shown = chain.from_iterable(combinations(true, size) for size in range(len(true) + 1))
            found = set()
            lies_of_one = [*product(claims, self.stands)]
            for some, plan, *claimed in product(shown, self.approved, *[lies_of_one] * len(self.liars)):
                lies = [self.lie(name, ballot, *claim) for name, claim in zip(self.liars, claimed, strict=True)]
                # If two votes have the same ballot, either may be used, so try both orders.
                for reported in ((*some, *lies), (*lies, *some)):
                    with suppress(RosterError):
                        found.add(self.choices[propose(self.before, ballot, reported, plan)])
            self.chosen[key] = sorted(found)
        return self.chosen[key]

    def lie(self, name, ballot, claim, stand):
        lie = name, ballot, claim, stand
        if lie not in self.lies:
            self.lies[lie] = closes(name, self.before, ballot, stand, voted=claim)
        return self.lies[lie]

    def ends(self, state):
        """Check that enough honest members can finish on their own, and only with the roster already chosen."""
        *guards, heard = state
        if len(guards) < self.before.needed:
            return
        guards = [self.files.of[file] for file in guards]
        ballot = 1 + max(guard.closed.promised if guard.closed else LEGACY_BALLOT for guard in guards)
        reported = [guard.close(ballot)[1] for guard in guards]
        chosen = propose(self.before, ballot, reported, self.approved[0]).roster
        if not self.before.is_ballot_quorum(plan_of(chosen), {*self.guards}):
            raise InvariantViolationError("the honest members never come to an end")
        if any(self.rosters.of[word[1]] != chosen for word in self.told(heard, "force")):
            raise InvariantViolationError("the honest members would choose another roster than the one in force")
