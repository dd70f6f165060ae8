"""An adversary that stands in for all code outside the safety core, and may send, repeat, delay or drop anything.

It lies about leaders, members and other guards' records, shows each guard different data, and mixes up chains and
rosters. Operators and disks are honest, and it cannot forge a guard's statements or signatures. Several attack
strategies run concurrently, with their steps interleaved.
"""

from collections import Counter, defaultdict
from contextlib import suppress
from itertools import count
from random import Random

from msgspec.structs import replace

from cmkms.core.errors import CmkmsError
from cmkms.core.guard.custody import Holder
from cmkms.core.guard.decide import Accepted
from cmkms.core.guard.initial_watermark import NEVER_SIGNED
from cmkms.core.guard.messages import Accept, Peek
from cmkms.core.guard.observation import ChainObservation, VoteObservation
from cmkms.core.guard.roster import Plan, Roster, Watermark
from cmkms.core.guard.roster_id import NO_ROSTER, majority
from cmkms.core.guard.status import ObservedGuard
from cmkms.core.key import Granted, granted_by
from cmkms.core.membership.files import read_rosters
from cmkms.core.membership.rules import Choice, RosterError, derive_successor
from cmkms.core.membership.signed_statements import Approval, ApprovedPlan, JoinStatement, MembershipProof, statements
from cmkms.core.membership.signed_statements import Machine as Named
from cmkms.core.votes.hrs import HRS, NEVER, Step
from tests.sim.core.machines import Judge, Killed, Machine
from tests.support.guard_records import CHAIN, KEY_HASH, NOW, precommit, prevote

NAMES = ("a", "b", "c", "d", "e", "f", "g")


class Adversary:
    """One adversarial run against a key with `size` initial members, which two more hosts may join."""

    def __init__(self, folder, seed, size):
        self.random = Random(seed)
        self.judge = Judge()
        self.now = float(NOW)
        self.lies = self.random.choice((0.05, 0.2, 0.5))
        """The probability of lying at each opportunity.

        If it always lied, too little would be signed to expose bugs.
        """
        self.pace = self.random.choice((0.01, 0.05, 0.3))
        """The probability that the chain advances. Until it does, the same votes are requested repeatedly."""
        self.founders = NAMES[:size]
        self.machines = {name: self._machine(folder, name) for name in NAMES[: size + 2]}
        self.height = 1
        self.ballot = 1
        self.rpcs = count(1)
        self.answers = defaultdict(dict)
        self.claims = []
        self.rosters = []
        self.proofs = []
        self.closes = []
        self.agreements = []
        self.seen = Counter()
        for machine in self.machines.values():
            machine.start()

    def _machine(self, folder, name):
        listed = self.founders if name in self.founders else (*self.founders, name)
        return Machine(folder / name, name, listed, self.judge, lambda: self.now)

    def live(self, steps):
        """Interleave the strategies at random for `steps` steps. Several instances of one strategy may interfere."""
        more = self.random.choice((self.votes, self.change, self.change, self.beginning, self.trouble))
        schemes = [self.votes, self.votes, self.votes, self.beginning, self.change, self.trouble, more, more]
        running = [scheme() for scheme in schemes]
        for _ in range(steps):
            at = self.random.randrange(len(running))
            self.now += self.random.choice((0.01, 0.1, 1, 20))
            if next(running[at], None) is None:
                running[at] = schemes[at]()
        self.plant_old_vote()
        self.stop()

    def stop(self):
        for machine in self.machines.values():
            machine.stop()

    # ---------------------------------------------------------------------------------------------- calls into the core

    def lie(self):
        """Decide at random whether to lie."""
        return self.random.random() < self.lies

    def bent(self, roster):
        """Return `roster`, or occasionally a falsified copy."""
        lies = (
            {"needed": self.random.randrange(-1, 6)},
            {"members": roster.members[: self.random.randrange(3)]},
            {"members": roster.members[:1] * 3},
            {"epoch": b"another"},
            {"begins": Watermark(NEVER)},
            {"lowered": True},
            {"number": roster.number + 1},
        )
        return replace(roster, **self.random.choice(lies)) if self.lie() else roster

    def some(self, things, least=0):
        """Return `things` in random order, occasionally only a subset of at least `least`."""
        things = list(things)
        return self.random.sample(
            things, self.random.randint(min(max(0, least), len(things)), len(things)) if self.lie() else len(things)
        )

    def ask(self, machine, function, *args, **options):
        """Call a method of a host's guard, returning None if it refuses or its process dies."""
        return None if machine.guard is None else self.call(machine, getattr(machine.guard, function), *args, **options)

    def call(self, machine, function, *args, **options):
        try:
            return function(*args, **options)
        except Killed:
            machine.stop()
            self.seen["kills"] += 1
        except CmkmsError, RosterError, OSError:
            pass
        return None

    # ------------------------------------------------------------------------------------------------------------ votes

    def votes(self):
        """Offer the guards conflicting votes at one HRS, and try to sign after each reply."""
        self.height += self.random.random() < self.pace
        height = max(1, self.height - self.lie())
        round_ = int(self.lie())
        kind, step = (prevote, 2) if self.lie() else (precommit, 3)
        place = (height, round_, step)
        about = [kind(height, round_, block, NOW + at) for block in (1, 2) for at in (0, 1)]
        self.judge.places |= dict.fromkeys(about, place)
        first = self.random.choice(about)
        for machine in self.some(self.machines.values()):
            yield "a question"
            if machine.guard is None:
                continue
            roster_id = self.random.choice(self.rosters).id if self.rosters and self.lie() else machine.record.roster_id
            sign_bytes = self.random.choice(about) if self.lie() else first
            asked = Accept(next(self.rpcs), 9 * self.lie(), CHAIN, KEY_HASH, roster_id, sign_bytes)
            answer = self.call(machine, self.random.choice((machine.share, machine.service)).accept, asked)
            if answer is not None:
                said = answer.file_id, answer.roster_id, answer.digest, type(answer.decision)
                if self.answers[place].setdefault(said, answer) is answer or isinstance(answer.decision, Accepted):
                    self.have_signed((sign_bytes, self.random.choice(about)), place)
                self.have_shared(machine, self.random.choice(about) if self.lie() else sign_bytes)

    def have_signed(self, about, place):
        """Try to sign each message with every reply seen for this HRS, whichever request it answered."""
        machine = self.random.choice([*self.machines.values()])
        answers = (*self.answers[place].values(),) * 2
        for roster in self.rosters[-3:]:
            shown = self.bent(roster)
            for sign_bytes in about:
                self.call(machine, machine.key.sign_vote, Granted(sign_bytes, shown, answers), None)
                if machine.guard is not None:
                    self.call(machine, machine.key.sign_vote, granted_by(machine.record, sign_bytes, shown), None)
                if self.lie():
                    self.call(machine, machine.key.sign_other, sign_bytes, None)
        self.seen["signatures"] = len(self.judge.signed)

    def have_shared(self, machine, sign_bytes):
        """Ask a host for a signature share, with a threshold that is sometimes too low."""
        if machine.guard is not None:
            needed = (
                self.random.randrange(-1, 3) if self.lie() else majority(len(machine.guard.members or self.founders))
            )
            self.call(machine, machine.share.sign, (sign_bytes,), needed, needed)

    # ------------------------------------------------------------------------------------------------------- membership

    def beginning(self):
        """Try to activate guards, using current and stale statuses and sometimes the wrong members."""
        least = majority(len(self.founders))
        chosen = [self.machines[name] for name in self.some(self.founders, least)][: least if self.lie() else None]
        if self.random.random() < self.lies / 4:
            chosen = self.some(self.machines.values(), 1)
        if any(machine.guard is None for machine in chosen):
            return
        members = tuple(sorted((machine.member for machine in chosen), key=lambda member: member.id))
        for machine in chosen:
            yield "a binding"
            self.ask(machine, "bind", members, NEVER_SIGNED)
        for machine in self.some(chosen):
            yield "a beginning"
            self.claims += [one.report(NEVER_SIGNED, b"") for one in self.machines.values() if one.guard is not None]
            self.ask(machine, "activate", members, self.some(self.claims[-3 * len(self.machines) :]))
            roster = Roster(CHAIN, KEY_HASH, 1, NO_ROSTER.hash, members, majority(len(members)))
            if machine.guard and machine.record.roster_id == roster.id and roster not in self.rosters:
                self.rosters.append(roster)
                self.seen["beginnings"] += 1

    def change(self):
        """Lead a membership ballot for one or two proposals, showing each member different statements."""
        if all(machine.guard is None or machine.guard.closed is None for machine in self.machines.values()):
            for _ in range(self.random.randrange(15)):
                yield "nobody wants a change"
        if not self.rosters:
            return
        roster = self.random.choice(self.rosters) if self.lie() else self.rosters[-1]
        roster, approved = self.bent(roster), self.approved(roster)
        if approved is None:
            return
        self.ballot += not self.lie()
        ballot = self.ballot
        for member in self.some(roster.members):
            yield "a promise"
            machine = self.machines[member.id]
            reported = None if self.lie() else approved
            if said := self.ask(machine, "promise", self.bent(roster), ballot, reported, machine.sign):
                self.closes.append(said)
        closes = self.closes[-12:]
        for _ in range(1 + self.lie()):
            approved = (self.approved(roster) if self.lie() else None) or approved
            shown = statements(self.some(closes, roster.needed), roster, ballot)
            with suppress(RosterError):
                chosen = derive_successor(roster, ballot, shown, roster.unchanged_plan if self.lie() else approved.plan)
                chosen = replace(chosen, begins=Watermark(NEVER)) if self.lie() else chosen
                yield from self.elect(roster, Choice(ballot, chosen), closes, approved)

    def elect(self, roster, choice, closes, approved):
        """Have the members agree to a roster, vote for it and install it."""
        votes = []
        for member in self.some(roster.members, 1):
            yield "an agreement"
            machine = self.machines[member.id]
            shown = self.some(closes, roster.needed)
            asked = choice, shown, approved, machine.sign
            if said := self.ask(machine, "agree", *asked, signed=HRS(self.height, 0, Step.NONE), in_shares=self.lie()):
                self.agreements.append(said)
        for member in self.some(roster.members, 1):
            yield "a vote"
            machine = self.machines[member.id]
            shown = tuple(self.agreements[-12:])
            if said := self.ask(machine, "vote", choice, shown, machine.sign):
                votes.append(said)
        proof = MembershipProof(roster, choice.roster, choice.ballot, tuple(votes))
        self.proofs.append(proof)
        with suppress(RosterError):
            proof.check(roster)
            self.rosters.append(choice.roster)
            self.seen["changes"] += 1
        new = [self.machines[member.id] for member in choice.roster.members]
        for machine in new if self.lie() else self.some(self.machines.values()):
            yield "a proof"
            self.install(machine, self.some(self.proofs[-4:], 1) if self.lie() else [*self.proofs[-8:], proof])

    def install(self, machine, proofs):
        known = self.bent(self.random.choice(self.rosters[-3:])) if self.rosters else None
        proofs = [replace(proof, before=self.bent(proof.before)) for proof in proofs]
        self.ask(machine, "install", known, tuple(proofs))

    def approved(self, roster):
        """Return a random operator-approved change. One operator never approves a watermark reset."""
        wanted = [machine for machine in self.machines.values() if machine.guard is not None]
        wanted = self.random.sample(wanted, min(len(wanted), self.random.choice((1, 2, 3, 3, 5))))
        if not wanted:
            return None
        wanted.sort(key=lambda machine: machine.name)
        needed = majority(len(wanted))
        lowers_to = HRS(1, 0, Step.PROPOSE) if self.random.random() < self.lies / 4 else None
        named = tuple(Named(machine.name, machine.files.identity) for machine in wanted)
        approvals = []
        for member in roster.members[1 if lowers_to else 0 :]:
            machine = self.machines[member.id]
            stand = machine.record.hrs if machine.guard is not None and lowers_to else None
            approvals.append(machine.sign(Approval(roster.id.hash, named, needed, int(self.now), lowers_to, stand)))
        joins = [machine.sign(JoinStatement(roster.id.hash, machine.member)) for machine in wanted]
        plan = Plan(tuple(machine.member for machine in wanted), needed, b"", lowers_to)
        return ApprovedPlan(plan, tuple(approvals), tuple(joins))

    # ----------------------------------------------------------------------------------------------------------- faults

    def trouble(self):
        """Kill, restart, raise or lose guards, or feed them false observations of the chain and their peers."""
        stopped = [machine for machine in self.machines.values() if machine.guard is None]
        for machine in stopped:
            yield "a start"
            self.restart(machine)
        for _ in range(self.random.randrange(12)):
            yield "no trouble"
        machine = self.random.choice([*self.machines.values()])
        if machine.guard is not None:
            kinds = (
                self.kill,
                self.kill,
                self.kill,
                self.raise_it,
                self.move,
                self.mark_lost,
                self.mislead,
                self.mislead,
            )
            self.random.choice(kinds)(machine)

    def restart(self, machine):
        if machine.guard is None:
            machine.start()
            self.ask(machine, "resume")
            if proofs := read_rosters(machine.files):
                self.install(machine, proofs)

    def kill(self, machine):
        """Kill the process now or at one of its next disk modifications."""
        machine.disk.left = self.random.randrange(8)
        if self.lie():
            machine.stop()

    def mark_lost(self, machine):
        if self.lie():
            machine.lose_guard()

    def raise_it(self, machine):
        """Raise a guard as if another signer had signed a recent HRS, with right, wrong or no sign-bytes."""
        known = [(sign_bytes, at) for sign_bytes, at in self.judge.places.items() if at[0] >= self.height - 1]
        if known:
            sign_bytes, (height, round_, step) = self.random.choice(known)
            reported = self.random.choice((None, sign_bytes, self.random.choice(known)[0]))
            self.ask(machine, "raise_to", HRS(height, round_, Step(step)), reported, elsewhere=self.lie())

    def plant_old_vote(self):
        """Raise every guard with a vote that conflicts with a signed one, and present their records as a quorum.

        Random faults almost never line up this way. It comes last, because it moves the guards past the chain.
        """
        signed = self.judge.signed
        planted = next((vote for vote, at in self.judge.places.items() if signed.get(at, vote) != vote), None)
        if planted is None:
            return
        for machine in self.machines.values():
            self.ask(machine, "raise_to", HRS(self.height + 1, 0, Step.PRECOMMIT), planted)
        running = [machine for machine in self.machines.values() if machine.guard is not None]
        for roster in self.rosters[-3:]:
            answers = tuple(granted_by(machine.record, planted, roster).answers[0] for machine in running)
            for machine in running:
                self.call(machine, machine.key.sign_vote, Granted(planted, roster, answers), None)

    def move(self, machine):
        """Export and reclaim the key."""
        self.ask(machine, "transfer_custody", self.random.choice(tuple(Holder)))
        self.ask(machine, "transfer_custody", Holder.OURS)

    def mislead(self, machine):
        """Feed a guard arbitrary reports about its peers and the chain."""
        reported = zip(self.some(self.machines.values()), self.some(self.claims[-20:]), strict=False)
        heard = {one.name: ObservedGuard(one.name, one.files.identity, claim) for one, claim in reported}
        machine.host.peer_guards = heard
        machine.host.roster = self.random.choice((None, *self.rosters[-3:]))
        blocks = ChainObservation(CHAIN, self.height, self.height - 1, self.now, self.lie(), self.lie())
        for shown in (blocks, VoteObservation((self.height, 0))):
            machine.guard.verifier.observe("node", shown, self.now)
        self.call(machine, machine.service.peek, Peek(1, 9 * self.lie(), CHAIN))
        self.ask(machine, "tick")
