"""A quorum of several guards. The test delivers every message, and may answer for a guard."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field

from cmkms.common.binary import MAX_NUMBER
from cmkms.core.guard.decide import Accepted, Refused, RefusedBecause, decide
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.roster_id import NO_ROSTER, Member, majority, next_roster
from cmkms.core.guard.rpc import Accept, Answered, Peek, digest_of
from cmkms.core.guard.service import GuardService
from cmkms.core.votes.hrs import end_of, place_of
from cmkms.signing.pending_votes import PendingVote
from cmkms.signing.quorum import MajorityQuorum
from tests.support.guard_records import CHAIN, KEY_HASH, NOW, request
from tests.unit.signing.delayed_quorum import StillClock

__all__ = [
    "ACCEPTED",
    "ME",
    "Board",
    "MemoryGuard",
    "Sent",
    "electorate_of",
    "granted",
    "member",
    "members_of",
    "record_of",
    "roster_of",
]

ME = "node-0"
ACCEPTED = Accepted(advances=True)
BEFORE = end_of(4)
"""The guards' watermark: all tests request votes at height 5."""


def member(number):
    """Return member `number` of every roster."""
    name = f"node-{number}"
    return Member(name, hashlib.sha256(f"identity of {name}".encode()).digest(), bytes([number + 1]) * 16)


def members_of(size):
    return tuple(member(number) for number in range(size))


def roster_of(size):
    return next_roster(CHAIN, KEY_HASH, NO_ROSTER, members_of(size))


def granted(outcomes):
    """Return the granted sign-bytes, after a check of each majority."""
    assert all(outcome.has_quorum(KEY_HASH) for outcome in outcomes)
    return [outcome.sign_bytes for outcome in outcomes]


def electorate_of(size, threshold=0):
    needed = max(majority(size), threshold)
    return Roster(CHAIN, KEY_HASH, 1, NO_ROSTER.hash, members_of(size), needed)


def record_of(member, size, at=BEFORE, sign_bytes=None):
    return GuardRecord(
        chain_id=CHAIN,
        member_id=member.id,
        key_hash=KEY_HASH,
        nonce=member.nonce,
        roster_id=roster_of(size),
        sequence=1,
        armed=True,
        hrs=at,
        sign_bytes=sign_bytes,
        accepted_at=NOW,
    )


@dataclass(slots=True)
class MemoryGuard:
    """Implements `ServiceGuard`: the real decision on a record in memory."""

    record: GuardRecord
    disabled: str = ""
    accepted: list[bytes] = field(default_factory=list)

    def accept(self, asked):
        if self.disabled:
            return Refused(RefusedBecause.FUSE, self.disabled)
        verdict = decide(self.record, asked)
        if isinstance(verdict, Accepted) and verdict.advances:
            self.accepted.append(asked.sign_bytes)
            self.record = self.record.advanced(asked.hrs, asked.sign_bytes, NOW)
        return verdict

    def hold(self, sign_bytes):
        """Accept something for another leader."""
        self.record = self.record.advanced(request(sign_bytes).hrs, sign_bytes, NOW)

    def seal(self, at):
        self.record = self.record.advanced(at, None, NOW)


@dataclass(frozen=True, slots=True)
class Sent:
    """A question on its way to a guard."""

    to: str
    message: Accept | Peek

    @property
    def sign_bytes(self):
        """The requested sign-bytes; empty for a peek."""
        return self.message.sign_bytes if isinstance(self.message, Accept) else b""


class Board:
    """`quorum` is that of node-0."""

    def __init__(self, size=3):
        self.members = members_of(size)
        self.names = tuple(member.id for member in self.members)
        self.guards = {member.id: MemoryGuard(record_of(member, size)) for member in self.members}
        self.services = {
            name: GuardService(CHAIN, guard, lambda: MAX_NUMBER, lambda: None) for name, guard in self.guards.items()
        }
        self.clock = StillClock()
        self.sent = []
        self.all_sent = []
        self.unreachable = set()
        self.quorum = MajorityQuorum(
            ME,
            electorate_of(size),
            self.ask,
            self.clock.later,
            first_rpc=1000,
            clock=lambda: self.clock.now,
            on_granted=lambda _: None,
            on_blocked=lambda _: None,
        )

    # -------------------------------------------------------------------------------------------- what the quorum asks

    def ask(self, member, message):
        if member in self.unreachable:
            return False
        self.sent.append(Sent(member, message))
        self.all_sent.append(Sent(member, message))
        return True

    def asked(self, name):
        """Return the sign-bytes of all questions to a guard, in order."""
        return [sent.sign_bytes for sent in self.all_sent if sent.to == name and isinstance(sent.message, Accept)]

    @property
    def accepts(self):
        return [sent for sent in self.sent if isinstance(sent.message, Accept)]

    @property
    def peeks(self):
        return [sent for sent in self.sent if isinstance(sent.message, Peek)]

    # --------------------------------------------------------------------------------------------------- what happens

    def all_up(self):
        for name in self.names:
            if name != ME:
                self.quorum.peer_up(name)

    def lead(self, term=1):
        """Connect all, lead, and let every guard answer the peek."""
        self.all_up()
        self.quorum.lead(term)
        self.run()

    def propose(self, sign_bytes):
        outcomes = []
        _, hrs = place_of(sign_bytes)
        self.quorum.propose(PendingVote(hrs, sign_bytes, lambda _proposal, outcome: outcomes.append(outcome)))
        return outcomes

    def run(self, *only):
        """Let the guards (`only` these, if given) answer until there is no question."""
        while ready := [sent for sent in self.sent if not only or sent.to in only]:
            self.deliver(ready[0])

    def deliver(self, sent):
        """Let a guard answer one question, and deliver the answer."""
        self.sent.remove(sent)
        self.receive(sent.to, self.answer(sent))

    def answer(self, sent):
        """Return a guard's answer without delivering it."""
        service = self.services[sent.to]
        if isinstance(sent.message, Accept):
            return service.accept(sent.message)
        return service.peek(sent.message)

    def receive(self, name, message, *, identity=None):
        """Deliver a message from `name`, with this authenticated identity."""
        known = next((member.identity for member in self.members if member.id == name), b"")
        self.quorum.answered(name, known if identity is None else identity, message)

    # ------------------------------------------------------------------------------------------------- word by word

    def question(self, name):
        """Return the oldest unanswered question to `name`, and mark it as answered."""
        sent = next(sent for sent in self.accepts if sent.to == name)
        self.sent.remove(sent)
        assert isinstance(sent.message, Accept)
        return sent.message

    def echo(self, name, question, verdict):
        """Return a correct answer of `name` to a question."""
        record = self.guards[name].record
        return Answered(
            question.rpc,
            question.chain_id,
            question.roster_id,
            request(question.sign_bytes).hrs,
            digest_of(question.sign_bytes),
            record.nonce,
            record.sequence,
            verdict,
        )

    def say(self, name, verdict):
        """Answer a guard's oldest question with this verdict."""
        self.receive(name, self.echo(name, self.question(name), verdict))
