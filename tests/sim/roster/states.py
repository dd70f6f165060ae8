"""Exhaustive state search of membership changes, with lost, late and repeated messages and interrupted ballots.

Anyone can use any statement at any later time, and a crashed guard simply takes no more steps. All members are honest
here; see `elections.py` and `random_runs.py` for Byzantine ones.
"""

import math
from collections import defaultdict, deque
from contextlib import suppress
from itertools import chain, combinations, product
from typing import NamedTuple

from msgspec.structs import replace

from cmkms.core.guard.roster import IN_SHARES, Plan, Watermark
from cmkms.core.guard.roster_id import majority
from cmkms.core.membership.rules import LEGACY_BALLOT, RosterError, plan_of
from cmkms.core.membership.signed_statements import Agreement
from cmkms.core.votes.hrs import NEVER
from tests.sim.roster.guards import Guard, each_step_taken_once, go_on, moved_to, proof, propose, said
from tests.support.guard_records import precommit, prevote
from tests.support.voters import first, member, members

LOST = "c"
"""The guard whose file is lost in cases with `loses`. Its replacement gets the next file number."""
PLACES = (prevote, precommit)
"""The votes that are requested, in order, both in the same round."""


LATER = precommit(6)


class InvariantViolationError(AssertionError):
    """An invariant violation, with the steps that led to it."""


class Numbers(dict):
    """Interns values as consecutive integers. `of` maps each integer back to its value."""

    def __init__(self):
        super().__init__()
        self.of = []

    def __missing__(self, thing):
        self.of.append(thing)
        return self.setdefault(thing, len(self))


class Case(NamedTuple):
    """A search configuration for three guards. `plans` lists the candidate memberships for each change."""

    plans: tuple[tuple[str, ...], ...]
    needed: int = 2
    places: int = 1
    values: int = 2
    ballots: int = 1
    moves: tuple[str, ...] = ()
    """Memberships that guards running an older release move to and install unilaterally."""
    loses: bool = False
    lowers: bool = False
    """Whether the first change resets all watermarks, so that earlier signatures no longer count."""
    epoch: bytes = b""
    """The key share epoch, or empty if each replica has the whole key."""


CASES = {
    "two changes compete": Case((("abd", "acd"),)),
    "a vote half accepted": Case((("abd",), ("bcd",)), values=1),
    "the new machine may be gone": Case((("abd", "abc"),)),
    "a file is lost": Case((("abc",),), needed=3, loses=True),
    "a file is lost where two sign": Case((("abc",),), loses=True),
    "a test net is lowered": Case((("abc",), ("abc",)), lowers=True),
    "an older release began a change": Case((("abc", "abd"),), moves=("abd",)),
    "several ballots": Case((("abd", "abc"),), values=1, ballots=2),
    "an older release began two": Case((("abc", "abd", "acd"),), moves=("abd", "acd")),
    "an older release began a change, another follows": Case((("abc", "abd"), ("bcd",)), moves=("abd",)),
    "one machine is replaced": Case((("abd",),), places=2),
    "two changes in a row": Case((("abd",), ("bcd",))),
    "a file is lost, several ballots": Case((("abc",),), needed=3, ballots=2, loses=True),
    "the same members three times": Case((("abc",), ("abc",), ("abc",))),
    "with key shares": Case((("abd", "abc"),), epoch=IN_SHARES),
    "with key shares, twice": Case((("abd",), ("abd",)), epoch=IN_SHARES),
}


class Search:
    """A breadth-first search of all states of one case.

    A state consists of an integer for each guard file and a bit for each statement. Rosters and choices are also
    interned, so that each is compared only once.
    """

    def __init__(self, case):
        self.case = case
        first_one = replace(first("abc", case.needed), epoch=case.epoch)
        self.bits = {}
        self.names = []
        self.groups = defaultdict(int)
        self.files = Numbers()
        self.rosters = Numbers()
        self.choices = Numbers()
        self.first = self.rosters[first_one]
        self.chains = {self.first: ()}
        """The chain of proofs from the first roster to each later one."""
        self.guards = sorted({*"abc", *"".join(chain(*case.plans, case.moves))})
        self.own = {}
        self.done = {}
        self.chosen = {}
        self.ended = set()
        self.is_complete = False

    def bit(self, *what):
        """Return a statement's bit, and add it to the group for each prefix of `what`."""
        if what not in self.bits:
            self.bits[what] = 1 << len(self.names)
            self.names.append(what)
            for length in range(1, len(what)):
                self.groups[what[:length]] |= self.bits[what]
        return self.bits[what]

    def told(self, heard, *group):
        """Return the statements in `heard` that belong to a group."""
        heard &= self.groups[group]
        found = []
        while heard:
            lowest = heard & -heard
            found.append(self.names[lowest.bit_length() - 1])
            heard ^= lowest
        return found

    # ------------------------------------------------------------------------------------------------------ guard steps

    def do(self, step, file, given):
        """Return the guard's file after a step, or None if the guard refuses."""
        key = step, file, given
        if key not in self.done:
            try:
                self.done[key] = self.files[step(self, self.files.of[file], given)]
            except RosterError:
                self.done[key] = None
        return self.done[key]

    def vote(self, guard, choice):
        """Vote as if all members had agreed, which is valid because an honest leader makes only one proposal."""
        choice = self.choices.of[choice]
        agreements = tuple(said(Agreement, member.id, choice) for member in guard.roster.members)
        return guard.agree(choice)[0].vote(choice, agreements)[0]

    def install(self, guard, roster):
        return guard.install(self.chains[roster])

    def own_steps(self, file):
        """Return a guard's local steps, roster and ballot.

        Each step consists of a label, the resulting file, the statements that it makes and those that it requires.
        """
        if file not in self.own:
            guard = self.files.of[file]
            roster = self.rosters[guard.roster]
            ballot = guard.closed.promised if guard.closed else 1
            found = [*self.acceptances(guard, roster), *self.promises(guard, roster, ballot), *self.others(guard)]
            self.own[file] = found, roster, ballot
        return self.own[file]

    def acceptances(self, guard, roster):
        era = sum(link.roster.lowered for link in self.chains.get(roster, ()))
        for place, value in product(range(self.case.places), range(self.case.values)):
            try:
                after = guard.accept(PLACES[place](5, number=value + 1))
            except RosterError:
                continue
            at = era, place
            # The two values are symmetric, so request the second only after the first.
            before = self.bit("asked", at, value - 1) if value else 0
            says = self.bit("accepts", at, value, roster, guard.me.id) | self.bit("asked", at, value)
            yield ("accept", at, value, roster), self.files[after], says, before

    def promises(self, guard, roster, ballot):
        if guard.roster.number <= len(self.case.plans):
            for higher in range(ballot + 1, self.case.ballots + 2):
                try:
                    after, closes = guard.close(higher)
                except RosterError:
                    return
                yield ("close", higher), self.files[after], self.bit("closes", roster, higher, closes), 0

    def others(self, guard):
        """Yield the steps in which an older release moves the guard, or its file is lost and replaced."""
        if guard.roster.number == 1 and guard.is_open:
            for names in self.case.moves:
                after = guard.move(Plan(members(names), 2))
                yield ("move", names), self.files[after], self.bit("moved", names, guard.me.id, guard.stand), 0
        if self.case.loses and guard.roster.number == 1 and guard.me == member(LOST):
            yield ("lose",), self.files[guard.mark_lost(member(LOST, 1))], 0, 0

    # ----------------------------------------------------------------------------------------------------------- states

    def steps(self, state):
        """Yield each possible step with its resulting state."""
        *guards, heard = state
        forces = self.told(heard, "force")
        for at, file in enumerate(guards):
            own, roster, ballot = self.own_steps(file)
            for what, after, says, before in own:
                if not before & ~heard:
                    yield (file, what), (*guards[:at], after, *guards[at + 1 :], self.hear(heard | says, what))
            if ballot > LEGACY_BALLOT:
                for choice, now in self.votes(file, roster, ballot, heard):
                    after = self.do(Search.vote, file, choice)
                    if after is not None and (after != file or now != heard):
                        elected = self.elect(now, roster, choice)
                        yield (file, ("vote", choice)), (*guards[:at], after, *guards[at + 1 :], elected)
            else:
                for after in self.armed(file, heard) if self.case.moves else ():
                    yield (file, ("arm",)), (*guards[:at], after, *guards[at + 1 :], heard)
            for _, _, newer in forces:
                if (after := self.do(Search.install, file, newer)) is not None:
                    yield (file, ("install", newer)), (*guards[:at], after, *guards[at + 1 :], heard)

    def votes(self, file, roster, promised, heard):
        """Yield the votes that a guard may be asked for, including in ballots that it has left."""
        name = self.files.of[file].me.id
        for ballot in range(LEGACY_BALLOT + 1, promised + 1):
            for choice in self.proposals(roster, ballot, heard):
                yield choice, heard | self.bit("votes", roster, ballot, choice, name)

    def proposals(self, roster, ballot, heard):
        """Return what this ballot's leader may propose. It is honest, so the first vote leaves only one choice."""
        heard &= self.groups["closes", roster, ballot] | self.groups["votes", roster, ballot]
        key = roster, ballot, heard
        if key not in self.chosen:
            found = {word[3] for word in self.told(heard, "votes", roster, ballot)}
            if not found:
                closes = [word[3] for word in self.told(heard, "closes", roster, ballot)]
                before = self.rosters.of[roster]
                shown = [some for size in range(before.needed, len(closes) + 1) for some in combinations(closes, size)]
                for some, plan in product(shown, self.plans(before)):
                    with suppress(RosterError):
                        found.add(self.choices[propose(before, ballot, some, plan)])
            self.chosen[key] = sorted(found)
        return self.chosen[key]

    def plans(self, roster):
        lowers_to = NEVER if self.case.lowers and roster.number == 1 else None
        for names in self.case.plans[roster.number - 1]:
            new = tuple(member(name, int(self.case.loses and name == LOST)) for name in names)
            yield Plan(new, self.case.needed, self.case.epoch, lowers_to)

    def armed(self, file, heard):
        """Yield an older release's next step once a majority has moved: resuming above all their votes."""
        guard = self.files.of[file]
        for names in self.case.moves:
            moved = {word[2]: word[3] for word in self.told(heard, "moved", names)}
            if guard.roster.number == 1 and guard.me.id in names and guard.me.id in {*moved, "d"}:
                for some in combinations(moved.values(), majority(3)):
                    begins = Watermark(max(stand.hrs for stand in some))
                    stand = guard.stand if guard.stand.hrs > begins.hrs else begins
                    yield self.files[Guard(guard.me, moved_to(guard.roster, Plan(members(names), 2)), stand)]

    # ------------------------------------------------------------------------------------------------------- invariants

    def hear(self, heard, what):
        if what[0] == "accept":
            return self.count(heard, *what[1:])
        if what[0] == "move":
            self.agree_with_older(heard)
        return heard

    def count(self, heard, at, value, roster):
        """Treat a quorum of acceptances as a signature, and check that there is only one per HRS."""
        accepts = self.groups["accepts", at, value, roster]
        signed = self.bit("signed", at, value)
        if (heard & accepts).bit_count() >= self.rosters.of[roster].needed:
            heard |= signed
            if (heard & self.groups["signed", at]).bit_count() > 1:
                raise InvariantViolationError("two values are signed at one place")
        return heard & ~self.groups["accepts", at, value] if heard & signed else heard  # further ones are irrelevant

    def elect(self, heard, before, choice):
        ballot = self.choices.of[choice].ballot
        votes = heard & self.groups["votes", before, ballot, choice]
        chosen = self.choices.of[choice]
        voters = {word[4] for word in self.told(votes, "votes", before, ballot, choice)}
        if not self.rosters.of[before].is_ballot_quorum(plan_of(chosen.roster), voters):
            return heard
        roster = self.rosters[chosen.roster]
        if roster not in self.chains:
            self.chains[roster] = (*self.chains.get(before, ()), proof(self.rosters.of[before], chosen, voters))
        heard |= self.bit("force", chosen.roster.number, roster)
        if (heard & self.groups["force", chosen.roster.number]).bit_count() > 1:
            raise InvariantViolationError("two rosters of one number are in force")
        self.agree_with_older(heard)
        if self.case.ballots == 1:  # nothing else can follow from this or any other ballot
            heard &= ~(votes | self.groups["closes", before, ballot])
        return heard

    def agree_with_older(self, heard):
        for names in self.case.moves:
            if (heard & self.groups["moved", names]).bit_count() >= majority(3):
                for _, _, roster in self.told(heard, "force", 2):
                    if self.rosters.of[roster].members != members(names):
                        raise InvariantViolationError("another roster than the one for which older releases sign")

    # ------------------------------------------------------------------------------------------------------ termination

    def ends(self, state):
        """Check that the remaining guards, if there are enough, finish any interrupted change and sign again."""
        *guards, _ = state
        if self.case.moves:
            return  # an older release's unfinished change may need an operator
        for size in {self.case.needed, len(guards)}:
            for left in combinations(guards, size):
                if left not in self.ended:
                    self.ended.add(left)
                    self.end([self.files.of[file] for file in left])

    def end(self, guards):
        known = max((guard.roster for guard in guards), key=lambda roster: roster.number)
        last = max((guard.stand for guard in guards), key=lambda stand: stand.hrs)
        try:
            for guard in go_on(guards, known, self.chains[self.rosters[known]], self.plans):
                guard.accept(LATER)
                if self.case.values == 1 and last.sign_bytes:
                    guard.accept(last.sign_bytes)
        except RosterError as error:
            raise InvariantViolationError(f"a change does not end, or a vote cannot be signed: {error}") from None

    # ----------------------------------------------------------------------------------------------------------- search

    def run(self, limit=None):
        """Visit all states, or the first `limit`, and return their number.

        Raises:
            InvariantViolationError: If an invariant is violated. The message lists the steps that led there.
        """
        state = (*(self.files[Guard(member(name), self.rosters.of[self.first])] for name in self.guards), 0)
        reached = {state: None}
        queue = deque([state])
        try:
            with each_step_taken_once():
                while queue and len(reached) < (limit or math.inf):
                    state = queue.popleft()
                    self.ends(state)
                    for step, after in self.steps(state):
                        if after not in reached:
                            reached[after] = state, step
                            queue.append(after)
        except InvariantViolationError as broken:
            story = []
            while reached[state]:
                state, step = reached[state]
                story.append(self.words(*step))
            raise InvariantViolationError(
                "\n  ".join([f"{broken}, after", *reversed(story), "and one more step"])
            ) from None
        self.is_complete = not queue
        return len(reached)

    def words(self, file, what):
        """Return a human-readable description of a step."""
        kind, *more = what
        if kind in {"vote", "install"}:
            roster = self.choices.of[more[0]].roster if kind == "vote" else self.rosters.of[more[0]]
            held = "blocked" if roster.begins.sign_bytes is None else "with bytes"
            more = [roster.number, "".join(member.id for member in roster.members), roster.begins.hrs, held]
        return " ".join(map(str, [self.files.of[file].me.id, kind, *more]))
