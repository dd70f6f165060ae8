"""Judges the simulated cluster: every record on a disk, every signature, every answer to a node.

It has its own list of the durable votes of each guard, from the test suite's own reader, and never uses what the
replicas report.
"""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import dataclass, field

from cmkms.core.votes import hrs as product
from cmkms.nodes.reply import encode_answer
from cmkms.privval.messages import encode_request
from cmkms.signing.answers import Rejected, RejectedBecause
from judge.guard_files import Watermark
from judge.observation import Observation
from judge.oracle import Oracle, Rule
from judge.values import HRS
from tests.sim.cluster.reading import described, extension_place, read_request, read_signed, shown
from tests.support.votes import CHAIN, KEY

_RAW_BYTES = b"COMET::RAW_BYTES::SIGN"
"""Signed bytes for Celestia's nodes begin with this, and are no vote."""

_PRECOMMIT = 3
_NEVER_TOLD = {
    RejectedBecause.INTERNAL,
    RejectedBecause.UNDECODABLE,
    RejectedBecause.UNKNOWN_CHAIN,
    RejectedBecause.OUTAGE,
}
"""Errors that no node of these tests may get: its requests are valid, and an outage is no answer."""


@dataclass(eq=False, slots=True)
class _Book:
    """The durable votes of one replica's guards.

    `accepted`: the bytes by place and generation. `by_file`: the same by place, file and generation.
    """

    accepted: dict[HRS, dict[bytes, bytes]] = field(default_factory=dict)
    by_file: dict[tuple[HRS, bytes, bytes], bytes] = field(default_factory=dict)
    last: Watermark | None = None
    files: dict[bytes, int] = field(default_factory=dict)
    """The first generation of each guard file."""
    rolled_back: bool = False


class Judge:
    """`names`: all replicas. A broken promise is stored in `violations`, and raised immediately."""

    def __init__(self, names, story):
        self._names = names
        self._size = len(names)
        self._all = names
        self._newest = self._newest_seen = 0
        self._anew = set()
        self._lives = [0]
        """The first generation in each life of the chain."""
        self._before = 0
        self._members = {}
        self._allowed = set()
        """The sets of replicas that operators approved as members."""
        self.members_of = lambda _name: (b"", ())
        """Reads the marker in a replica's home: the hash of its roster, and the members."""
        self._story = story
        self._answers = Oracle([CHAIN])
        self._books = {}
        self._asked = set()
        self._numbers = {}
        self._highest_of = {}
        self._signed_at = {}
        self.signed = {}
        """Every place with a signature, as the product's type."""
        self._elsewhere = None
        self.watches_guards = False
        """Whether a rolled-back guard is an error in itself, or only its effects."""
        self._signed = {}
        self.liar = ""
        self.liar_is_out = False
        """A hostile replica: it may refuse requests, and gives its key share for anything."""
        self._givers = {}
        """The replicas that gave shares, by epoch and message."""
        self._nonces = {}
        """The use of each commitment of a replica."""
        self.released = {}
        """The answers to nodes, by place."""
        self.rejected = []
        self.answers = 0
        self.requests = 0
        self.violations = []

    def condemn(self, why):
        """Report something that must never happen."""
        self.violations.append(why)
        self._story.tell("judge", f"VIOLATION: {why}")
        raise AssertionError(why)

    def expect(self, generation, names):
        """An operator starts a change: only these guards may be the members of the generation with that hash.

        After the first of them answers for it, they decide about new signatures.
        """
        self._members[generation] = names

    def allow_members(self, names):
        """An operator approves exactly these members. An interrupted change may keep the former ones."""
        self._allowed.add(frozenset(names))

    def expect_anew(self, height):
        """Operators let all guards start again at this height, in the next roster.

        After the first of them answers for it, the chain is another one, and earlier signatures do not count.
        """
        self._anew.add(height)

    def _learn_members(self, name, stored):
        """Check that operators approved the members of a guard's roster."""
        generation, members = self.members_of(name)
        if stored.generation < 2 or stored.generation_hash in self._members or generation != stored.generation_hash:
            return
        known = {frozenset(members) for members in self._members.values()} | {frozenset(self._all)}
        if frozenset(members) not in self._allowed | known:
            self.condemn(f"{name} answers for {members}, which no operator has approved")
        self._members[generation] = members

    @property
    def places(self):
        """The number of places with a signature, including those of earlier lives of the chain."""
        return self._before + len(self.signed)

    def _restart(self, generation):
        self._anew.clear()
        self._lives.append(generation)
        self._before += len(self.signed)
        self._answers = Oracle([CHAIN])
        self._elsewhere = None
        for known in (self.signed, self._signed, self._signed_at, self.released):
            known.clear()

    def _life(self, generation):
        """The first generation of the same life of the chain."""
        return next(first for first in reversed(self._lives) if first <= generation)

    # ---------------------------------------------------------------------------------------------------------- guards

    def durable(self, name, stored):
        """A guard has this record on disk after a sync."""
        book = self._books.setdefault(name, _Book())
        before, hrs = book.last, stored.hrs
        book.last = stored
        self._numbers[stored.generation_hash] = stored.generation
        if stored.member != name or stored.chain_id != CHAIN:
            self.condemn(f"{name} keeps a record of {stored.member} for {stored.chain_id}")
        if not stored.armed:
            return
        self._learn_members(name, stored)
        if stored.generation >= self._newest and stored.generation_hash in self._members:
            self._newest, self._names = stored.generation, self._members[stored.generation_hash]
            self._size = len(self._names)
        if stored.generation > self._newest_seen and stored.hrs.height in self._anew:
            self._restart(stored.generation)
        self._newest_seen = max(self._newest_seen, stored.generation)
        book.files.setdefault(stored.nonce, stored.generation)
        same_file = before is not None and before.nonce == stored.nonce
        if self.watches_guards and same_file and before is not None and not book.rolled_back:
            if hrs < before.hrs or stored.sequence < before.sequence or stored.generation < before.generation:
                self.condemn(f"the guard of {name} went from {before.hrs} back to {hrs}")
            if before.generation == stored.generation != 0 and before.generation_hash != stored.generation_hash:
                self.condemn(f"the guard of {name} changed its members, and not its generation")
        self._check_seal(name, stored)
        if stored.sign_bytes is None:
            return
        book.accepted.setdefault(hrs, {}).setdefault(stored.generation_hash, stored.sign_bytes)
        # The next roster may start with the vote that a majority accepted here, instead of this guard's own one.
        place = hrs, stored.nonce, stored.generation_hash
        if book.by_file.setdefault(place, stored.sign_bytes) != stored.sign_bytes:
            self.condemn(f"the guard of {name} accepted two messages at {hrs}")

    def _check_seal(self, name, stored):
        """A guard of a generation accepts nothing at or below signatures of earlier generations."""
        first = self._life(stored.generation)
        numbers = [number for number in self._highest_of if first <= number < stored.generation]
        former = [self._highest_of[number] for number in numbers if not self._went_on(number, stored)]
        # It may have the last signed vote, so that a replica that missed it gets the same signature.
        if not former or stored.hrs > max(former):
            return
        if stored.hrs == max(former) and stored.sign_bytes in {None, self._signed.get(stored.hrs)}:
            return
        self.condemn(f"{name} answers for generation {stored.generation} at {stored.hrs}, signed was {max(former)}")

    def _went_on(self, number, stored):
        """Whether the same guard files signed then. Each of them keeps its watermark."""
        books = [self._books.get(name) for name in self._members.get(stored.generation_hash, self._all)]
        return len(books) == len(self._all) and all(
            book is not None and book.last is not None and book.files.get(book.last.nonce, math.inf) <= number
            for book in books
        )

    def rolled_back(self, name):
        """An operator restored an old file. Its content is no error of the guard."""
        self._books.setdefault(name, _Book()).rolled_back = True

    def marks(self, names):
        """The last votes of these guards, in this life of the chain."""
        last = [book.last if (book := self._books.get(name)) is not None else None for name in names]
        return [None if mark is None or self._is_of_a_former_life(mark) else mark for mark in last]

    def _is_of_a_former_life(self, mark):
        return mark.generation < self._lives[-1]

    @property
    def highest(self):
        """The highest signed place."""
        return max(self._signed, default=None)

    # ------------------------------------------------------------------------------------------------------ signatures

    def allow(self, sign_bytes):
        """A member may request this, as a node does."""
        self._asked.add(sign_bytes)

    @property
    def voted(self):
        """The places that this key has signed, also by other signers, as the product's type."""
        return [product.HRS(hrs.height, hrs.round, product.Step(hrs.step)) for hrs in self._signed]

    def signed_elsewhere(self, sign_bytes, *, is_known=True):
        """Another signer has signed up to here. The replicas that know it sign nothing below."""
        said = read_signed(sign_bytes)
        if is_known:
            self._elsewhere = said.hrs
        self._asked.add(sign_bytes)
        self._signed[said.hrs] = sign_bytes
        self._signed_at[said.hrs] = self._story.events.now

    def signature(self, name, sign_bytes):
        """A replica is about to sign this."""
        said = read_signed(sign_bytes)
        if sign_bytes not in self._asked:
            self.condemn(f"{name} signs what no node has asked for, at {said.hrs if said else 'an extension'}")
        if said is None:
            self._extension(name, sign_bytes)
            return
        hrs = said.hrs
        if self._elsewhere is not None and hrs < self._elsewhere:
            self.condemn(f"{name} signs at {hrs}, and another signer had signed up to {self._elsewhere}")
        if hrs not in self._signed:
            self.signed[product.HRS(hrs.height, hrs.round, product.Step(hrs.step))] = sign_bytes
            self._signed_at[hrs] = self._story.events.now
            self._story.tell(name, f"SIGNS {hrs} {shown(sign_bytes)}")
        if self._signed.setdefault(hrs, sign_bytes) != sign_bytes:
            self.condemn(f"two messages are signed at {hrs}: {shown(self._signed[hrs])} and {shown(sign_bytes)}")
        behind = Counter(
            generation
            for book in self._books.values()
            for generation, held in book.accepted.get(hrs, {}).items()
            if held == sign_bytes
        )
        sizes = {generation: len(self._members.get(generation, self._all)) for generation in behind}
        signing = [generation for generation, size in sizes.items() if behind[generation] > size // 2]
        if not signing and self.liar and behind.total() > self._size // 2:
            # Shares have no generation. Each guard behind them also keeps its votes in the next one.
            signing = [max(behind, key=lambda generation: self._numbers[generation])]
        if not signing:
            most = (
                " or ".join(f"{behind[generation]} of {sizes[generation]}" for generation in behind)
                or f"0 of {self._size}"
            )
            self.condemn(f"{name} signs at {hrs} with {most} disks behind it")
        self._note_generation(hrs, max(signing, key=lambda generation: behind[generation]))

    def share(self, name, epoch, sign_bytes, signatories):
        """A replica gives its signature share for this. Enough of them are a signature for anybody."""
        is_raw = sign_bytes.startswith(_RAW_BYTES)
        said, commitment = None if is_raw else read_signed(sign_bytes), dict(signatories)[epoch.holders[name]]
        if said is not None and sign_bytes not in self._books[name].accepted.get(said.hrs, {}).values():
            self.condemn(f"{name} gives a share at {said.hrs} over what is not on its disk")
        if self._nonces.setdefault((name, commitment), (sign_bytes, signatories)) != (sign_bytes, signatories):
            self.condemn(f"{name} uses a nonce twice: whoever asked has its share of the key")
        # Fewer signers do not withstand a stolen machine: two honest ones may each sign something else with it, until
        # it is removed.
        withstands = self.liar_is_out or 3 * epoch.threshold > 2 * len(epoch.holders)
        free = {self.liar} & {*epoch.holders} if withstands else set()
        givers = self._givers.setdefault((epoch.id, sign_bytes), free)
        if name not in givers:
            givers.add(name)
            if len(givers) == epoch.threshold and not is_raw:
                self.signature(name, sign_bytes)

    def _note_generation(self, hrs, generation):
        """The generation that signs this. Later ones must be blocked up to it."""
        number = self._numbers[generation]
        self._highest_of[number] = max(self._highest_of.get(number, hrs), hrs)
        for name, book in self._books.items():
            if book.last is not None and book.last.armed:
                self._check_seal(name, book.last)

    def _extension(self, name, sign_bytes):
        """The precommit of that place is signed, or about to be."""
        hrs = HRS(*extension_place(sign_bytes), _PRECOMMIT)
        precommit = read_signed(self._signed[hrs]) if hrs in self._signed else None
        if precommit is None or precommit.is_nil:
            self.condemn(f"{name} signs an extension at {hrs}, where no precommit for a block is signed")

    # --------------------------------------------------------------------------------------------------------- answers

    def asked(self, node, request):
        """A node requests this for the first time."""
        wanted = read_request(encode_request(request))
        self._asked |= {wanted.sign_bytes, wanted.extension_bytes}
        self.requests += 1
        self._story.tell(node, f"asks for {described(wanted.sign_bytes)}")
        return wanted

    def answer(self, node, request, asked_at, now, answer):
        """A node gets its answer."""
        self.answers += 1
        encoded = encode_request(request)
        wanted = read_request(encoded).sign_bytes
        said = read_signed(wanted)
        if isinstance(answer, Rejected):
            self._story.tell(node, f"is refused {said.hrs}: {answer.because.name}, {answer.description}")
            self.rejected.append(answer)
            self._refusal(node, answer, wanted, said)
        else:
            self._story.tell(node, f"has its signature at {said.hrs} after {now - asked_at:.3f} s")
            self.released[said.hrs] = self._signed.get(said.hrs, b"")
        seen = Observation(node, 0, asked_at, now, KEY.pub_key, encoded, encode_answer(request, wanted, answer))
        # A late node may get a signature again that existed at its request.
        repeated = self._signed_at.get(said.hrs, now) < asked_at
        allowed = {Rule.WENT_BACK, Rule.AFTER_PRECOMMIT} if repeated else set()
        for violation in self._answers(seen):
            if violation.rule not in allowed:
                self.condemn(str(violation))

    def _refusal(self, node, answer, wanted, said):
        """An error is final for a request, so it must be true: no majority can accept the vote any more.

        But a height that another signer may have signed is skipped, even if it could be signed.
        """
        if answer.because in _NEVER_TOLD:
            self.condemn(f"{node} is told {answer.because.name}: {answer.description}")
        # During a change the next guards are not blocked yet. They will be, above all signatures.
        passed = self.highest is not None and said.hrs < self.highest
        is_skipped = answer.because is RejectedBecause.SEALED and "is skipped" in answer.description
        # No chain skips ten million heights at once, so only a broken node requests that.
        is_nowhere = self.highest is not None and said.hrs.height > self.highest.height + 10_000_000
        if not (passed or is_skipped or is_nowhere) and not self.liar and self._could_win(wanted, said, self._names):
            self.condemn(f"{node} is refused {said.hrs} ({answer.because.name}), which could still be signed")

    def decidable(self, wanted, names):
        """Whether the guards of these replicas are enough to sign this, or to refuse it permanently.

        Requests for one place are decided one after the other, so a possible one may wait for an impossible one.
        """
        said = read_signed(wanted)
        there = {mark.sign_bytes for mark in self.marks(names) if mark is not None and mark.hrs == said.hrs}
        return all(self._settled(candidate, names) for candidate in {wanted, *there} if candidate is not None)

    def _settled(self, wanted, names):
        said = read_signed(wanted)
        assert said is not None
        others = self._size - len(names)
        return self._could_win(wanted, said, names) or not self._could_win(wanted, said, names, free=others)

    def _could_win(self, wanted, said, names, *, free=0):
        """Whether a majority of these guards, and `free` more, could have one message that answers this request."""
        marks = self.marks(names)
        free += sum(mark is None or mark.hrs < said.hrs for mark in marks)
        there = Counter(mark.sign_bytes for mark in marks if mark is not None and mark.hrs == said.hrs)
        candidates = {wanted}
        if said.is_vote:
            candidates |= {held for held in there if held is not None and _same_vote(held, said)}
        return free + max(there[candidate] for candidate in candidates) > self._size // 2

    # ------------------------------------------------------------------------------------------------------------- end

    def last_look(self, stored):
        """At the end a majority of the disks must be at or above all signatures."""
        highest = self.highest
        if highest is None:
            return
        there = {name: mark for name, mark in stored.items() if name in self._names and mark is not None and mark.armed}
        above = [name for name, mark in there.items() if mark.hrs >= highest and not self._is_of_a_former_life(mark)]
        if len(above) <= self._size // 2:
            self.condemn(f"{highest} was signed, and only {above} of {self._size} guards stand there or above")


def _same_vote(held, said):
    other = read_signed(held)
    return other is not None and other.content == said.content


class WatchedKey:
    """The key of every replica. The judge sees each signature first."""

    def __init__(self, name, judge, key=KEY):
        self._name = name
        self._judge = judge
        self._key = key
        self.type_name = key.type_name
        self.pub_key = key.pub_key
        self.address = key.address

    def sign(self, sign_bytes):
        self._judge(self._name, sign_bytes)
        return self._key.sign(sign_bytes)
