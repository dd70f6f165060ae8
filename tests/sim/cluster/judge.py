"""Safety checker for the simulated cluster: validates every guard record, signature and response to a node.

It tracks each guard's durable votes with the test suite's independent reader, and never relies on what the replicas
report.
"""

import math
from collections import Counter
from dataclasses import dataclass, field

from cmkms.common.reports import RejectedBecause
from cmkms.core.votes import hrs as product
from cmkms.nodes.reply import encode_answer
from cmkms.privval.messages import encode_request
from cmkms.signing.answers import Rejected
from judge.guard_files import Watermark
from judge.observation import Observation
from judge.oracle import Oracle, Rule
from judge.values import HRS
from tests.sim.cluster.parsing import described, extension_place, read_request, read_signed, shown
from tests.support.votes import CHAIN, KEY

_RAW_BYTES = b"COMET::RAW_BYTES::SIGN"
"""The prefix of Celestia raw bytes, which are not votes."""

_PRECOMMIT = 3
_NEVER_TOLD = {
    RejectedBecause.INTERNAL,
    RejectedBecause.UNDECODABLE,
    RejectedBecause.UNKNOWN_CHAIN,
    RejectedBecause.OUTAGE,
}
"""Errors that a simulated node must never receive. Its requests are valid, and an outage must only delay them."""


@dataclass(eq=False, slots=True)
class _GuardHistory:
    """The durable votes of one replica's guards.

    `accepted` holds the sign-bytes by HRS and roster hash, and `by_file` by HRS, guard file ID and roster hash.
    """

    accepted: dict[HRS, dict[bytes, bytes]] = field(default_factory=dict)
    by_file: dict[tuple[HRS, bytes, bytes], bytes] = field(default_factory=dict)
    last: Watermark | None = None
    files: dict[bytes, int] = field(default_factory=dict)
    """The first roster number of each guard file."""
    rolled_back: bool = False


class Judge:
    """Checks the safety of the replicas in `names`. A violation is added to `violations` and raised immediately."""

    def __init__(self, names, story):
        self._names = names
        self._size = len(names)
        self._all = names
        self._newest = self._newest_seen = 0
        self._anew = set()
        self._lives = [0]
        """The first roster number of the original chain and of each testnet reset."""
        self._before = 0
        self._members = {}
        self._allowed = set()
        """The memberships that operators have approved."""
        self.members_of = lambda _name: (b"", ())
        """Reads the roster hash and members from a replica's activation marker."""
        self._story = story
        self._answers = Oracle([CHAIN])
        self._books = {}
        self._asked = set()
        self._numbers = {}
        self._highest_of = {}
        self._signed_at = {}
        self.signed = {}
        """The sign-bytes of every signature, keyed by the production `HRS` type."""
        self._elsewhere = None
        self.watches_guards = False
        """Whether a guard moving backwards is a violation in itself, rather than only through its consequences."""
        self._signed = {}
        self.liar = ""
        self.liar_is_out = False
        """Whether `liar` has been removed.

        That malicious replica may refuse requests or sign anything with its share.
        """
        self._givers = {}
        """The replicas that contributed signature shares, by epoch and message."""
        self._nonces = {}
        """What each replica's nonce commitments were used for."""
        self.released = {}
        """The sign-bytes of the signatures returned to nodes, by HRS."""
        self.rejected = []
        self.answers = 0
        self.requests = 0
        self.violations = []

    def condemn(self, why):
        """Record a violation and raise `AssertionError`."""
        self.violations.append(why)
        self._story.tell("judge", f"VIOLATION: {why}")
        raise AssertionError(why)

    def expect(self, generation, names):
        """Declare the members of the roster with hash `generation`.

        Once the first of them is active in that roster, they are the guards that decide new signatures.
        """
        self._members[generation] = names

    def allow_members(self, names):
        """Record an operator's approval of exactly these members. An interrupted change may keep the old ones."""
        self._allowed.add(frozenset(names))

    def expect_anew(self, height):
        """Record that operators approved a watermark reset to `height` in the next roster.

        Once a guard is active in that roster, the chain counts as a new one and earlier signatures are ignored.
        """
        self._anew.add(height)

    def _learn_members(self, name, stored):
        """Check that operators approved the members of a guard's roster."""
        generation, members = self.members_of(name)
        if stored.roster_number < 2 or stored.roster_hash in self._members or generation != stored.roster_hash:
            return
        known = {frozenset(members) for members in self._members.values()} | {frozenset(self._all)}
        if frozenset(members) not in self._allowed | known:
            self.condemn(f"{name} answers for {members}, which no operator has approved")
        self._members[generation] = members

    @property
    def places(self):
        """The number of HRS values signed, including those before a testnet reset."""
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
        """Return the first roster number of the chain incarnation that `generation` belongs to."""
        return next(first for first in reversed(self._lives) if first <= generation)

    # ----------------------------------------------------------------------------------------------------------- guards

    def durable(self, name, stored):
        """Check and track a record that a guard has just synced to disk."""
        book = self._books.setdefault(name, _GuardHistory())
        before = book.last
        hrs = stored.hrs
        book.last = stored
        self._numbers[stored.roster_hash] = stored.roster_number
        if stored.member != name or stored.chain_id != CHAIN:
            self.condemn(f"{name} keeps a record of {stored.member} for {stored.chain_id}")
        if not stored.active:
            return
        self._learn_members(name, stored)
        if stored.roster_number >= self._newest and stored.roster_hash in self._members:
            self._newest = stored.roster_number
            self._names = self._members[stored.roster_hash]
            self._size = len(self._names)
        if stored.roster_number > self._newest_seen and stored.hrs.height in self._anew:
            self._restart(stored.roster_number)
        self._newest_seen = max(self._newest_seen, stored.roster_number)
        book.files.setdefault(stored.nonce, stored.roster_number)
        same_file = before is not None and before.nonce == stored.nonce
        if self.watches_guards and same_file and before is not None and not book.rolled_back:
            if hrs < before.hrs or stored.sequence < before.sequence or stored.roster_number < before.roster_number:
                self.condemn(f"the guard of {name} went from {before.hrs} back to {hrs}")
            if before.roster_number == stored.roster_number != 0 and before.roster_hash != stored.roster_hash:
                self.condemn(f"the guard of {name} changed its members, and not its generation")
        self._check_seal(name, stored)
        if stored.sign_bytes is None:
            return
        book.accepted.setdefault(hrs, {}).setdefault(stored.roster_hash, stored.sign_bytes)
        # The next roster may start from the vote that a majority accepted here, rather than from this guard's own.
        place = hrs, stored.nonce, stored.roster_hash
        if book.by_file.setdefault(place, stored.sign_bytes) != stored.sign_bytes:
            self.condemn(f"the guard of {name} accepted two messages at {hrs}")

    def _check_seal(self, name, stored):
        """Check that a guard cannot accept anything new at or below a signature from an earlier roster."""
        first = self._life(stored.roster_number)
        numbers = [number for number in self._highest_of if first <= number < stored.roster_number]
        former = [self._highest_of[number] for number in numbers if not self._went_on(number, stored)]
        # It may hold the last signed vote, so that the same signature can be issued again.
        if not former or stored.hrs > max(former):
            return
        if stored.hrs == max(former) and stored.sign_bytes in {None, self._signed.get(stored.hrs)}:
            return
        self.condemn(f"{name} answers for generation {stored.roster_number} at {stored.hrs}, signed was {max(former)}")

    def _went_on(self, number, stored):
        """Return True if the same guard files were members of roster `number`, and so kept their own watermarks."""
        books = [self._books.get(name) for name in self._members.get(stored.roster_hash, self._all)]
        return len(books) == len(self._all) and all(
            book is not None and book.last is not None and book.files.get(book.last.nonce, math.inf) <= number
            for book in books
        )

    def rolled_back(self, name):
        """Record that an operator restored an old guard file, so that its contents are not blamed on the guard."""
        self._books.setdefault(name, _GuardHistory()).rolled_back = True

    def allow_low_starting_points(self):
        """Let later rosters start below what was signed so far, because no available guard remembers it."""
        self._highest_of.clear()

    def marks(self, names):
        """Return each guard's last record, or None if it has none since the last testnet reset."""
        last = [book.last if (book := self._books.get(name)) is not None else None for name in names]
        return [None if mark is None or self._is_of_a_former_life(mark) else mark for mark in last]

    def _is_of_a_former_life(self, mark):
        return mark.roster_number < self._lives[-1]

    @property
    def highest(self):
        """The highest signed HRS."""
        return max(self._signed, default=None)

    # ------------------------------------------------------------------------------------------------------- signatures

    def allow(self, sign_bytes):
        """Allow a message to be signed at a member's request, as if a node had requested it."""
        self._asked.add(sign_bytes)

    @property
    def voted(self):
        """Every HRS that this key has signed, including in other signers, as the production type."""
        return [product.HRS(hrs.height, hrs.round, product.Step(hrs.step)) for hrs in self._signed]

    def signed_elsewhere(self, sign_bytes, *, is_known=True):
        """Record a signature by another signer. If `is_known`, the replicas must not sign anything below it."""
        said = read_signed(sign_bytes)
        if is_known:
            self._elsewhere = said.hrs
        self._asked.add(sign_bytes)
        self._signed[said.hrs] = sign_bytes
        self._signed_at[said.hrs] = self._story.events.now

    def signature(self, name, sign_bytes):
        """Check a message that a replica is about to sign."""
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
            # Shares are not tied to a roster here, and each contributing guard carries its votes into the next one.
            signing = [max(behind, key=lambda generation: self._numbers[generation])]
        if not signing:
            most = (
                " or ".join(f"{behind[generation]} of {sizes[generation]}" for generation in behind)
                or f"0 of {self._size}"
            )
            self.condemn(f"{name} signs at {hrs} with {most} disks behind it")
        self._note_generation(hrs, max(signing, key=lambda generation: behind[generation]))

    def share(self, name, epoch, sign_bytes, signatories):
        """Check a signature share. A threshold of shares counts as a signature, whoever collects them."""
        is_raw = sign_bytes.startswith(_RAW_BYTES)
        said = None if is_raw else read_signed(sign_bytes)
        commitment = dict(signatories)[epoch.holders[name]]
        if said is not None and sign_bytes not in self._books[name].accepted.get(said.hrs, {}).values():
            self.condemn(f"{name} gives a share at {said.hrs} over what is not on its disk")
        if self._nonces.setdefault((name, commitment), (sign_bytes, signatories)) != (sign_bytes, signatories):
            self.condemn(f"{name} uses a nonce twice: whoever asked has its share of the key")
        # A lower threshold cannot tolerate a compromised host: until it is removed, it can complete conflicting
        # signatures with two different honest replicas.
        withstands = self.liar_is_out or 3 * epoch.threshold > 2 * len(epoch.holders)
        free = {self.liar} & {*epoch.holders} if withstands else set()
        givers = self._givers.setdefault((epoch.id, sign_bytes), free)
        if name not in givers:
            givers.add(name)
            if len(givers) == epoch.threshold and not is_raw:
                self.signature(name, sign_bytes)

    def _note_generation(self, hrs, generation):
        """Record the roster that signed at `hrs`. Guards in later rosters must be blocked up to that HRS."""
        number = self._numbers[generation]
        self._highest_of[number] = max(self._highest_of.get(number, hrs), hrs)
        for name, book in self._books.items():
            if book.last is not None and book.last.active:
                self._check_seal(name, book.last)

    def _extension(self, name, sign_bytes):
        """Check that a vote extension belongs to a signed non-nil precommit."""
        hrs = HRS(*extension_place(sign_bytes), _PRECOMMIT)
        precommit = read_signed(self._signed[hrs]) if hrs in self._signed else None
        if precommit is None or precommit.is_nil:
            self.condemn(f"{name} signs an extension at {hrs}, where no precommit for a block is signed")

    # -------------------------------------------------------------------------------------------------------- responses

    def asked(self, node, request):
        """Record a node's first attempt at a request."""
        wanted = read_request(encode_request(request))
        self._asked |= {wanted.sign_bytes, wanted.extension_bytes}
        self.requests += 1
        self._story.tell(node, f"asks for {described(wanted.sign_bytes)}")
        return wanted

    def answer(self, node, request, asked_at, now, answer):
        """Check the response that a node receives."""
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
        # A lagging node may be sent a signature that already existed when it made the request.
        repeated = self._signed_at.get(said.hrs, now) < asked_at
        allowed = {Rule.WENT_BACK, Rule.AFTER_PRECOMMIT} if repeated else set()
        for violation in self._answers(seen):
            if violation.rule not in allowed:
                self.condemn(str(violation))

    def _refusal(self, node, answer, wanted, said):
        """Check that a refusal is justified: it is final, so no majority may still be able to accept the vote.

        The exception is a height that another signer may have signed, which is skipped even if it could be signed.
        """
        if answer.because in _NEVER_TOLD:
            self.condemn(f"{node} is told {answer.because.name}: {answer.description}")
        # During a membership change, the new guards are not blocked yet, but they will be, up to the last signature.
        passed = self.highest is not None and said.hrs < self.highest
        is_skipped = answer.because is RejectedBecause.BLOCKED and "is skipped" in answer.description
        # No chain skips a million heights at once, so only a broken node requests that.
        is_nowhere = self.highest is not None and said.hrs.height > self.highest.height + 1_000_000
        if not (passed or is_skipped or is_nowhere) and not self.liar and self._could_win(wanted, said, self._names):
            self.condemn(f"{node} is refused {said.hrs} ({answer.because.name}), which could still be signed")

    def decidable(self, wanted, names):
        """Return True if these replicas' guards are enough to sign `wanted` or to refuse it permanently.

        Requests for the same HRS are decided in sequence, so a decidable one may be stuck behind an undecidable one.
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
        """Return True if these guards, plus `free` others, could form a majority that satisfies `wanted`."""
        marks = self.marks(names)
        free += sum(mark is None or mark.hrs < said.hrs for mark in marks)
        there = Counter(mark.sign_bytes for mark in marks if mark is not None and mark.hrs == said.hrs)
        candidates = {wanted}
        if said.is_vote:
            candidates |= {held for held in there if held is not None and _same_vote(held, said)}
        return free + max(there[candidate] for candidate in candidates) > self._size // 2

    # ------------------------------------------------------------------------------------------------------ final check

    def last_look(self, stored):
        """Check that a majority of the guards on disk are at or above the highest signature."""
        highest = self.highest
        if highest is None:
            return
        there = {
            name: mark for name, mark in stored.items() if name in self._names and mark is not None and mark.active
        }
        above = [name for name, mark in there.items() if mark.hrs >= highest and not self._is_of_a_former_life(mark)]
        if len(above) <= self._size // 2:
            self.condemn(f"{highest} was signed, and only {above} of {self._size} guards stand there or above")


def _same_vote(held, said):
    other = read_signed(held)
    return other is not None and other.content == said.content


class WatchedKey:
    """A wrapper for the consensus key that shows each message to the judge before signing it."""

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
