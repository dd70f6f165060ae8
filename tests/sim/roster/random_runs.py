"""Seeded random runs of three and five guards, with votes, membership changes, lost files and lying members.

Two leaders run ballots concurrently, and may stall or give up. Any signed statement can be replayed.
"""

from collections import defaultdict
from random import Random

from msgspec.structs import replace

from cmkms.core.guard.roster import Plan, Watermark
from cmkms.core.membership.rules import LEGACY_BALLOT, MAX_BALLOT_INCREMENT, Choice, RosterError, plan_of
from cmkms.core.membership.signed_statements import Agreement, Approval, ApprovedPlan, LastVote, Machine, check_approved
from cmkms.core.votes.hrs import HRS, NEVER, Step
from tests.sim.roster.guards import Guard, each_step_taken_once, go_on, proof, propose, said
from tests.support.guard_records import NOW, precommit, prevote, proposal
from tests.support.voters import closes, first, joins, member, sign

SIZES = ((3, 2, 0), (3, 3, 0), (3, 3, 1), (5, 3, 0), (5, 4, 0), (5, 4, 1), (5, 5, 1))
"""(members, threshold, liars)."""
STEPS = 250
ASKED = tuple(
    tuple(kind(height, number=value) for value in (1, 2))
    for height in (1, 2)
    for kind in (proposal, prevote, precommit)
)
"""Two conflicting messages for each HRS, of which at most one may be signed."""
LATER = precommit(9)
JUNK = Watermark(HRS(1, 0, Step.PREVOTE), b"junk")


class Life:
    """One random run. The key is split into shares, so a liar cannot approve a change on its own."""

    def __init__(self, seed, size, needed, liars):
        self.random = Random(seed)
        self.force = [first("abcde"[:size], needed, epoch=b"0")]
        names = [member.id for member in self.force[0].members]
        self.liars = {*names[size - liars :]}
        self.guards = {
            member.id: Guard(member, self.force[0]) for member in self.force[0].members if member.id not in self.liars
        }
        self.proofs = ()
        self.plans = {}
        self.closes = defaultdict(list)
        self.agreed = defaultdict(set)
        self.voted = defaultdict(set)
        self.accepted = defaultdict(set)
        self.signed = defaultdict(set)
        self.place = 0
        self.may_lose = not liars and 2 * needed - size > 2
        self.leaders = [self.lead(), self.lead()]

    def live(self):
        """Run to the end and return the counts, raising `AssertionError` if an invariant is violated."""
        with each_step_taken_once():
            for _ in range(STEPS):
                self.step()
            self.end()
        return {"changes": len(self.force) - 1, "places signed": len(self.signed)}

    def step(self):
        chance = self.random.random()
        if chance < 0.2:
            self.place = min(self.place + self.random.choice((0, 0, 1)), len(ASKED) - 1)
            asked = self.random.choice(ASKED[self.place])
            for listed in self.force[-1].members:
                if self.random.random() < 0.8:
                    self.ask(self.accept, listed.id, asked)
        elif chance < 0.21 and self.may_lose:
            self.mark_lost()
        else:
            at = self.random.randrange(2)
            if next(self.leaders[at], None) is None:
                self.leaders[at] = self.lead()

    def ask(self, step, name, *given):
        """Apply a step to a guard, unless it refuses. The new state is durable before the guard replies."""
        if name in self.guards:
            try:
                self.guards[name] = step(self.guards[name], *given)
            except RosterError:
                return

    # ------------------------------------------------------------------------------------------------------------ votes

    def accept(self, guard, asked):
        after = guard.accept(asked)
        accepted = self.accepted[guard.roster, asked]
        accepted.add(guard.me.id)
        if len(accepted | self.liars) >= guard.roster.needed:
            self.signed[after.stand.hrs].add(asked)
            assert len(self.signed[after.stand.hrs]) == 1, f"two messages are signed at {after.stand.hrs}"
        return after

    # ---------------------------------------------------------------------------------------------------------- changes

    def approved(self, roster):
        """Return two competing approved plans, each of which replaces an honest member with a new host."""
        if roster not in self.plans:
            self.plans[roster] = []
            for number in range(2):
                names = [member.id for member in roster.members]
                leaves = self.random.choice([name for name in names if name not in self.liars])
                new = member(f"{leaves[0]}{len(self.guards)}{number}")
                self.guards[new.id] = Guard(new, roster)
                others = tuple(
                    sorted(
                        (new, *(member for member in roster.members if member.id != leaves)),
                        key=lambda member: member.id,
                    )
                )
                self.plans[roster].append(self.approve(roster, Plan(others, roster.needed, b"%d" % len(self.guards))))
        return self.plans[roster]

    def approve(self, roster, plan):
        machines = tuple(Machine(member.id, member.identity) for member in plan.members)
        wanted = Approval(roster.id.hash, machines, plan.needed, NOW)
        return ApprovedPlan(
            plan,
            tuple(sign(member.id)(wanted) for member in roster.members),
            joins(roster, *plan.members, epoch=plan.epoch),
        )

    def lead(self):
        """Wait a while, then lead a ballot one message at a time, occasionally abandoning it."""
        yield from [True] * self.random.randrange(20)
        roster = self.force[-1]
        promised = [guard.closed.promised for guard in self.guards.values() if guard.closed and guard.roster == roster]
        ballot = max(promised, default=LEGACY_BALLOT) + self.random.choice((1, 1, 1, MAX_BALLOT_INCREMENT + 1))
        for step, given in ((self.close, (ballot,)), (self.agree, ()), (self.vote, ()), (self.install, ())):
            names = [member.id for member in (self.force[-1] if step == self.install else roster).members]
            for name in self.random.sample(names, len(names)):
                if self.random.random() < 0.9:
                    for _ in range(2 if step == self.close else 1):
                        self.ask(step, name, *given)
                    yield True
            if self.random.random() < 0.05:
                return

    def close(self, guard, ballot):
        after, closed = guard.close(ballot)
        self.closes[guard.roster].append(closed)
        return after

    def agree(self, guard):
        """Ask a guard to agree to a proposal: usually one already made in this ballot, otherwise a new one."""
        if guard.closed is None:
            raise RosterError
        ballot = guard.closed.promised
        roster = guard.roster
        proposed = [
            choice for choice in self.agreed if choice.ballot == ballot and choice.roster.previous == roster.id.hash
        ]
        if proposed and self.random.random() < 0.8:
            choice = self.random.choice(proposed)
        else:
            reported = [word for word in self.closes[roster] if self.random.random() < 0.9]
            reported += [self.lie(name, roster, ballot, guard.stand) for name in self.liars]
            approved = self.random.choice(self.approved(roster))
            check_approved(approved, roster, None, {guard.me.id: guard.stand.hrs})
            plan = self.random.choice((approved.plan, approved.plan, roster.unchanged_plan))
            choice = propose(roster, ballot, self.random.sample(reported, len(reported)), plan)
        after, _ = guard.agree(choice)
        self.agreed[choice].add(guard.me.id)
        return after

    def lie(self, name, roster, ballot, stand):
        """Return a liar's promise, with an arbitrary watermark and last vote and all available agreements."""
        claims = [
            LastVote(choice, self.agreements(choice))
            for choice in self.agreed
            if choice.roster.previous == roster.id.hash
        ]
        far = Watermark(HRS(4, 0, Step.PREVOTE), self.random.choice(ASKED[-2]))
        stand = self.random.choice((Watermark(NEVER), Watermark(NEVER), stand, far, JUNK))
        return closes(name, roster, ballot, stand, voted=self.random.choice([None, *claims]))

    def agreements(self, choice):
        return tuple(said(Agreement, name, choice) for name in sorted(self.agreed[choice] | self.liars))

    def vote(self, guard):
        if not (fits := [choice for choice in self.agreed if guard.closed and choice.ballot == guard.closed.promised]):
            raise RosterError
        choice = self.random.choice(fits)
        after, _ = guard.vote(choice, self.agreements(choice))
        self.voted[choice].add(guard.me.id)
        voters = self.voted[choice] | self.liars
        if guard.roster.is_ballot_quorum(plan_of(choice.roster), voters) and choice.roster not in self.force:
            self.force.append(choice.roster)
            assert len({roster.number for roster in self.force}) == len(self.force), (
                "two rosters of one number are in force"
            )
            self.proofs = (*self.proofs, proof(guard.roster, choice, voters))
        return after

    def install(self, guard):
        """Install a roster, usually the newest. A liar may instead present one that it chose on its own."""
        newest = len(self.proofs) if self.random.random() < 0.8 else self.random.randint(0, len(self.proofs))
        if self.liars and self.random.random() < 0.2:
            plan = Plan(tuple(member for member in guard.roster.members if member.id in {guard.me.id, *self.liars}), 2)
            alone = Choice(2, propose_alone(guard.roster, plan))
            false = replace(proof(guard.roster, alone, self.liars), before=replace(guard.roster, needed=1))
            after = guard.install((*self.proofs, false))
        else:
            after = guard.install(self.proofs[:newest])
        assert after.roster in self.force, "a guard signs for a roster that is not in force"
        return after

    # ------------------------------------------------------------------------------------------------------- lost files

    def mark_lost(self):
        """Replace a guard file with a new one, which then has to join."""
        roster = self.force[-1]
        lost = self.random.choice(roster.members)
        if (guard := self.guards[lost.id]).roster == roster and guard.me == lost:
            self.may_lose = False
            new = member(lost.id, 1)
            self.guards[lost.id] = guard.mark_lost(new)
            self.plans[roster] = [
                self.approve(
                    roster,
                    replace(
                        roster.unchanged_plan,
                        members=tuple(new if member == lost else member for member in roster.members),
                    ),
                )
            ]

    # ------------------------------------------------------------------------------------------------------ final check

    def end(self):
        """Check that the honest members, if there are enough, finish any interrupted change and sign."""
        newest = self.force[-1]
        there = [guard for name, guard in self.guards.items() if newest.member(name)]
        if len(there) >= newest.needed:
            some = self.random.sample(there, self.random.randint(newest.needed, len(there)))
            others = [guard for guard in self.guards.values() if not newest.member(guard.me.id)]
            plans = [approval.plan for approval in self.approved(newest)]
            for guard in go_on([*some, *others], newest, self.proofs, lambda _: plans):
                guard.accept(LATER)


def propose_alone(roster, plan):
    """Return the roster that would result if one member's statement were enough."""
    return replace(
        roster,
        number=roster.number + 1,
        previous=roster.id.hash,
        members=plan.members,
        needed=plan.needed,
        begins=Watermark(NEVER),
        lowered=True,
    )
