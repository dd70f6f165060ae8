"""Test doubles for the signer: a manually driven quorum and clock, and a key that records what it signs."""

import math
from collections.abc import Callable
from dataclasses import dataclass

from msgspec.structs import replace as changed

from cmkms.core.guard.decide import Accepted, AcceptRequest, Conflict, Regression, TimestampDiffers
from cmkms.core.guard.messages import Answered, digest_of
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.roster_id import NO_ROSTER, Member, key_hash
from cmkms.core.key import Granted
from cmkms.core.votes.hrs import HRS, Step
from cmkms.core.votes.signbytes import parse_sign_bytes
from cmkms.signing.answers import Answer
from cmkms.signing.last_signature import Signatures
from cmkms.signing.node_arbiter import Need, NodeArbiter
from cmkms.signing.pending_votes import PendingRequest
from cmkms.signing.route_types import LocalLeader, Routing
from cmkms.signing.signer import Signer
from cmkms.signing.signing_key import UnsharedKey
from tests.support.votes import CHAIN, KEY, at

_ONLY = Member("node-0", bytes(32), bytes(16))
_ROSTER = Roster(CHAIN, key_hash(KEY.type_name, KEY.pub_key), 1, NO_ROSTER.hash, (_ONLY,), 1)


def granted(sign_bytes):
    """Return a `Granted` outcome from a single-guard quorum."""
    hrs = AcceptRequest(_ROSTER.key_hash, _ROSTER.id, sign_bytes).hrs
    said = Answered(1, CHAIN, _ROSTER.id, hrs, digest_of(sign_bytes), _ONLY.file_id, 1, Accepted(advances=True))
    return Granted(sign_bytes, _ROSTER, (said,))


class DelayedQuorum:
    """A fake `MajorityQuorum` that keeps votes in `pending` until `decide` is called."""

    def __init__(self, waiting_for=""):
        self.pending = []
        self.proposed = []
        self.forgotten = []
        self.waiting_for = waiting_for
        self.at_once = False
        """Whether votes are decided immediately."""
        self._hrs = None
        self._accepted = b""

    def propose(self, vote):
        self.proposed.append(vote.requested_bytes)
        self.pending.append(vote)
        if self.at_once:
            self.decide()

    def forget(self, hrs):
        """Record the call. A pending vote may still be decided afterwards."""
        self.forgotten.append(hrs)

    def decide(self, index=0):
        """Decide one pending vote against what was accepted earlier."""
        vote = self.pending.pop(index)
        outcome = self._outcome(vote)
        vote.on_decided(vote, outcome)
        return outcome

    def accept(self, sign_bytes):
        """Accept sign-bytes as if another leader had requested them."""
        message = parse_sign_bytes(sign_bytes)
        self._hrs = HRS(message.height, message.round, Step.of(message.type))
        self._accepted = sign_bytes

    def _outcome(self, vote):
        asked = parse_sign_bytes(vote.requested_bytes)
        hrs = HRS(asked.height, asked.round, Step.of(asked.type))
        if self._hrs is None or hrs > self._hrs:
            self._hrs = hrs
            self._accepted = vote.requested_bytes
            return granted(vote.requested_bytes)
        if hrs < self._hrs:
            return Regression(self._hrs)
        if self._accepted == vote.requested_bytes:
            return granted(vote.requested_bytes)
        held = parse_sign_bytes(self._accepted)
        if changed(held, timestamp=at(0)) != changed(asked, timestamp=at(0)):
            return Conflict(self._accepted)
        return granted(self._accepted) if vote.may_differ_in_timestamp else TimestampDiffers(self._accepted)


@dataclass(eq=False, slots=True)
class Alarm:
    """A timer scheduled on a `ManualClock`."""

    due: float
    ring: Callable[[], None]
    cancelled: bool = False

    def cancel(self):
        self.cancelled = True


class ManualClock:
    """A fake clock that moves only when `advance` is called."""

    def __init__(self):
        self.now = 0.0
        self._alarms = []

    def later(self, delay, callback, /):
        alarm = Alarm(self.now + delay, callback)
        self._alarms.append(alarm)
        return alarm

    @property
    def armed(self):
        """The number of active timers."""
        return sum(not alarm.cancelled for alarm in self._alarms)

    def advance(self, seconds):
        """Advance the clock and run all due timers in order."""
        end = self.now + seconds
        while due := [alarm for alarm in self._alarms if alarm.due <= end]:
            alarm = min(due, key=lambda waiting: waiting.due)
            self._alarms.remove(alarm)
            if not alarm.cancelled:
                self.now = max(self.now, alarm.due)
                alarm.ring()
        self.now = end


class CountingKey:
    """A real key that records what it signed, in order."""

    def __init__(self, key=KEY):
        self._key = key
        self.type_name = key.type_name
        self.pub_key = key.pub_key
        self.address = key.address
        self.signed = []

    def sign(self, sign_bytes):
        self.signed.append(sign_bytes)
        return self._key.sign(sign_bytes)


@dataclass(slots=True)
class SubmittedRequest:
    """A request submitted to a signer, and the replies it has received."""

    pending: PendingRequest
    answers: list[Answer]

    @property
    def answer(self):
        (only,) = self.answers
        return only


def ask(signer, request, node_id=None):
    answers = []
    pending = PendingRequest(request, answers.append, node_id=node_id)
    signer.submit(pending)
    return SubmittedRequest(pending, answers)


class LocalRoutes:
    """The routes of a standalone replica, which is always the leader."""

    def route(self):
        return LocalLeader()

    def reaches(self, _member):
        return False

    def detour(self, _way):
        return None


ALONE = Routing(LocalRoutes(), lambda *_: False, lambda *_: False, lambda *_: False)


class FixedOutlook:
    """A `ChainOutlook` whose results the test sets."""

    chain_needs_key = False
    height = math.inf
    ceiling = math.inf
    below_ceiling = range(0)
    pace = 6.0

    def is_above_ceiling(self, height):
        return height > self.ceiling

    def highest_plausible_height(self):
        return self.height

    def block_seconds(self):
        return self.pace

    def check_key_needed(self, _height):
        return {None: Need.PENDING, True: Need.POSSIBLE, False: Need.RULED_OUT}[self.chain_needs_key]


class SignerHarness:
    """A leader's signer, wired to test doubles."""

    def __init__(self):
        self.quorum = DelayedQuorum()
        self.clock = ManualClock()
        self.key = CountingKey()
        self.signatures = Signatures()
        self.signer = Signer(
            CHAIN,
            UnsharedKey(self.key),
            self.signatures,
            self.clock.later,
            ALONE,
            arbiter=NodeArbiter(tuple, lambda _: None, FixedOutlook(), self.signatures, lambda: 0.0),
            clock=lambda: 0.0,
            on_forwarded=lambda _: None,
            custody_problem=lambda: None,
        )
        self.signer.majority = self.quorum

    def ask(self, request):
        return ask(self.signer, request)

    def withdraw(self, asked):
        """Withdraw a request, as when its node disconnects."""
        self.signer.withdraw(asked.pending)
