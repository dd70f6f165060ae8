"""Harness for request forwarding: a signer whose routes and peer messages the test controls."""

import math
from collections import defaultdict
from dataclasses import dataclass, field

from cmkms.core.votes.signbytes import extension_sign_bytes
from cmkms.privval.messages import SignProposalRequest, SignVoteRequest, decode_request
from cmkms.problems.signing import CutOff, Electing
from cmkms.signing.answers import Signed
from cmkms.signing.last_signature import Signatures
from cmkms.signing.messages import Forward, Forwarded
from cmkms.signing.node_arbiter import NodeArbiter
from cmkms.signing.pending_votes import hrs_and_sign_bytes
from cmkms.signing.route_types import LocalLeader, NoLeader, Route, Routing, ViaPeer
from cmkms.signing.signer import Signer
from cmkms.signing.signing_key import UnsharedKey
from tests.support.votes import CHAIN, KEY, is_signature
from tests.unit.signing.fakes import CountingKey, DelayedQuorum, FixedOutlook, ManualClock, ask

__all__ = ["CUT_OFF", "ELECTION", "FAR", "THIRD", "RoutedSigner", "answer_to", "forward_of", "request_in", "result"]

FAR = ViaPeer("node-1", "node-1", 3)
THIRD = ViaPeer("node-2", "node-1", 3)
ELECTION = NoLeader(Electing(), cut_off=False)
CUT_OFF = NoLeader(CutOff(1, 3), cut_off=True)


def verify(sign_bytes, signature):
    return len(signature) == 64 and is_signature(sign_bytes, signature)


@dataclass(slots=True)
class FixedRoutes:
    """A `Routes` implementation whose results the test sets."""

    to: Route = field(default_factory=LocalLeader)
    reached: set[str] = field(default_factory=lambda: {"node-1", "node-2"})
    round: ViaPeer | None = None

    def route(self):
        return self.to

    def reaches(self, member):
        return member in self.reached

    def detour(self, way):
        return self.round if way.member == way.leader else None


class RoutedSigner:
    """The signer of node-0. `sent` records its outgoing messages, oldest first."""

    def __init__(self, to, *, refuse_after=None, custody_problem=None):
        self.routes = FixedRoutes(to)
        self.quorum = DelayedQuorum(waiting_for="node-1 is not connected")
        self.key = CountingKey()
        self.clock = ManualClock()
        self.sent = []
        self.disconnected = []
        self.asked = []
        self.signatures = Signatures()
        self.barred = True
        self.node_ids = set()
        self.seconds_served = defaultdict(lambda: math.inf)
        self.chain = FixedOutlook()
        self.arbiter = NodeArbiter(
            lambda: self.node_ids, self.seconds_served.__getitem__, self.chain, self.signatures, lambda: self.clock.now
        )
        routing = Routing(self.routes, self._link, verify, lambda *_: self.barred)
        self.signing_key = UnsharedKey(self.key)
        self.signer = Signer(
            CHAIN,
            self.signing_key,
            self.signatures,
            self.clock.later,
            routing,
            arbiter=self.arbiter,
            refuse_after=refuse_after,
            first_rpc=100,
            clock=lambda: 0.0,
            on_forwarded=lambda _: None,
            custody_problem=lambda: custody_problem,
        )
        self.signer.majority = self.quorum

    def _link(self, member, message):
        if member not in self.routes.reached:
            return False
        self.sent.append((member, message))
        return True

    def change_route(self, to):
        """Switch to the route `to` and notify the signer."""
        self.routes.to = to
        self.signer.route_changed()

    def ask(self, request, node_id=None):
        asked = ask(self.signer, request, node_id)
        asked.pending.redirect = lambda: self.disconnected.append(request)
        self.asked.append(asked)
        return asked

    # ---------------------------------------------------------------------------------------------------- sent messages

    @property
    def forwards(self):
        return [(member, message) for member, message in self.sent if isinstance(message, Forward)]

    @property
    def replies(self):
        return [(member, message) for member, message in self.sent if isinstance(message, Forwarded)]

    @property
    def last(self):
        return self.forwards[-1][1]

    def answer(self, answer, *, member="node-1", rpc=None):
        """Deliver a reply to the last forwarded request."""
        forwarded = Forwarded(self.last.rpc if rpc is None else rpc, CHAIN, answer)
        self.signer.answered(member, forwarded)


def answer_to(request, *, asked=None, replayed=False):
    """Return an honest leader's reply that signs `request`, with the extension of `asked` if that is given."""
    _, sign_bytes = hrs_and_sign_bytes(request)
    extension_signature = b""
    wanted = asked or request
    if not isinstance(wanted, SignProposalRequest) and wanted.vote.extension:
        vote = wanted.vote
        extension_signature = KEY.sign(extension_sign_bytes(CHAIN, vote.height, vote.round, vote.extension))
    return Signed(sign_bytes, KEY.sign(sign_bytes), extension_signature, replayed)


def result(asked):
    if not asked.answers:
        return "waiting"
    return "signed" if isinstance(asked.answer, Signed) else asked.answer.because.value


def forward_of(request, *, rpc=7, target="node-0", hops=1, budget_ms=5000):
    return Forward(rpc, CHAIN, target, hops, budget_ms, request)


def request_in(forward):
    request = decode_request(forward.request)
    assert isinstance(request, SignVoteRequest | SignProposalRequest)
    return request
