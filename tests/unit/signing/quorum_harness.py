"""Harness for a quorum of in-memory guards. The test delivers every message and may reply in a guard's place."""

import hashlib
from dataclasses import dataclass, field

from cmkms.common.binary import MAX_NUMBER
from cmkms.core.guard.decide import Accepted, Refused, RefusedBecause, decide
from cmkms.core.guard.messages import Accept, Answered, Peek, digest_of
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.roster_id import NO_ROSTER, Member, majority, next_roster
from cmkms.core.guard.service import GuardService
from cmkms.core.votes.hrs import chain_and_hrs_of, end_of
from cmkms.signing.pending_votes import PendingVote
from cmkms.signing.quorum import MajorityQuorum
from tests.support.guard_records import CHAIN, KEY_HASH, NOW, request
from tests.unit.signing.fakes import ManualClock

__all__ = [
    "ACCEPTED",
    "ME",
    "MemoryGuard",
    "QuorumHarness",
    "SentRequest",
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
"""The guards' initial watermark. The tests request votes at height 5."""


def member(number):
    """Return the member with this number, which is the same in every roster."""
    name = f"node-{number}"
    return Member(name, hashlib.sha256(f"identity of {name}".encode()).digest(), bytes([number + 1]) * 16)


def members_of(size):
    return tuple(member(number) for number in range(size))


def roster_of(size):
    return next_roster(CHAIN, KEY_HASH, NO_ROSTER, members_of(size))


def granted(outcomes):
    """Return the granted sign-bytes, after checking that each outcome has a quorum."""
    assert all(outcome.has_quorum(KEY_HASH) for outcome in outcomes)
    return [outcome.sign_bytes for outcome in outcomes]


def electorate_of(size, threshold=0):
    needed = max(majority(size), threshold)
    return Roster(CHAIN, KEY_HASH, 1, NO_ROSTER.hash, members_of(size), needed)


def record_of(member, size, at=BEFORE, sign_bytes=None):
    return GuardRecord(
        key_id=CHAIN,
        member_id=member.id,
        key_hash=KEY_HASH,
        file_id=member.file_id,
        roster_id=roster_of(size),
        sequence=1,
        armed=True,
        hrs=at,
        sign_bytes=sign_bytes,
        accepted_at=NOW,
    )


@dataclass(slots=True)
class MemoryGuard:
    """A `ServiceGuard` that applies the real decision function to an in-memory record."""

    record: GuardRecord
    disabled: str = ""
    accepted: list[bytes] = field(default_factory=list)

    def accept(self, asked):
        if self.disabled:
            return Refused(RefusedBecause.DISABLED, self.disabled)
        decision = decide(self.record, asked)
        if isinstance(decision, Accepted) and decision.advances:
            self.accepted.append(asked.sign_bytes)
            self.record = self.record.advanced(asked.hrs, asked.sign_bytes, NOW)
        return decision

    def hold(self, sign_bytes):
        """Accept sign-bytes as if another leader had requested them."""
        self.record = self.record.advanced(request(sign_bytes).hrs, sign_bytes, NOW)

    def seal(self, at):
        self.record = self.record.advanced(at, None, NOW)


@dataclass(frozen=True, slots=True)
class SentRequest:
    """A request in flight to a guard."""

    to: str
    message: Accept | Peek

    @property
    def sign_bytes(self):
        """The requested sign-bytes, or empty bytes for a peek."""
        return self.message.sign_bytes if isinstance(self.message, Accept) else b""


class QuorumHarness:
    """The guards of a cluster, and node-0's `MajorityQuorum` as `quorum`."""

    def __init__(self, size=3):
        self.members = members_of(size)
        self.names = tuple(member.id for member in self.members)
        self.guards = {member.id: MemoryGuard(record_of(member, size)) for member in self.members}
        self.services = {
            name: GuardService(CHAIN, guard, lambda: MAX_NUMBER, lambda _: None) for name, guard in self.guards.items()
        }
        self.clock = ManualClock()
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

    # ------------------------------------------------------------------------------------------------ outgoing requests

    def ask(self, member, message):
        if member in self.unreachable:
            return False
        self.sent.append(SentRequest(member, message))
        self.all_sent.append(SentRequest(member, message))
        return True

    def asked(self, name):
        """Return the sign-bytes of every `Accept` sent to a guard, in order."""
        return [sent.sign_bytes for sent in self.all_sent if sent.to == name and isinstance(sent.message, Accept)]

    @property
    def accepts(self):
        return [sent for sent in self.sent if isinstance(sent.message, Accept)]

    @property
    def peeks(self):
        return [sent for sent in self.sent if isinstance(sent.message, Peek)]

    # --------------------------------------------------------------------------------------------------------- delivery

    def all_up(self):
        for name in self.names:
            if name != ME:
                self.quorum.peer_up(name)

    def lead(self, term=1):
        """Connect all peers, become leader and let every guard answer the peek."""
        self.all_up()
        self.quorum.lead(term)
        self.run()

    def propose(self, sign_bytes):
        outcomes = []
        _, hrs = chain_and_hrs_of(sign_bytes)
        self.quorum.propose(PendingVote(hrs, sign_bytes, lambda _proposal, outcome: outcomes.append(outcome)))
        return outcomes

    def run(self, *only):
        """Deliver requests until none are left, to the guards in `only` or by default to all."""
        while ready := [sent for sent in self.sent if not only or sent.to in only]:
            self.deliver(ready[0])

    def deliver(self, sent):
        """Deliver one request to its guard, and the reply to the quorum."""
        self.sent.remove(sent)
        self.receive(sent.to, self.answer(sent))

    def answer(self, sent):
        """Return a guard's reply without delivering it."""
        service = self.services[sent.to]
        if isinstance(sent.message, Accept):
            return service.accept(sent.message)
        return service.peek(sent.message)

    def receive(self, name, message, *, identity=None):
        """Deliver a message from `name`, optionally with a different authenticated identity."""
        known = next((member.identity for member in self.members if member.id == name), b"")
        self.quorum.answered(name, known if identity is None else identity, message)

    # ------------------------------------------------------------------------------------------------- scripted replies

    def question(self, name):
        """Remove and return the oldest pending `Accept` for `name`."""
        sent = next(sent for sent in self.accepts if sent.to == name)
        self.sent.remove(sent)
        assert isinstance(sent.message, Accept)
        return sent.message

    def echo(self, name, question, decision):
        """Return a well-formed reply from `name` to a request, with the given decision."""
        record = self.guards[name].record
        return Answered(
            question.rpc,
            question.key_id,
            question.roster_id,
            request(question.sign_bytes).hrs,
            digest_of(question.sign_bytes),
            record.file_id,
            record.sequence,
            decision,
        )

    def say(self, name, decision):
        """Reply to a guard's oldest pending request with the given decision."""
        self.receive(name, self.echo(name, self.question(name), decision))
