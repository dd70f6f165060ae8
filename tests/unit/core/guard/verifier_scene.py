"""A guard's verifier and filters, with a host and clocks that the test controls."""

from msgspec.structs import replace

from cmkms.common.reports import TrustState
from cmkms.core.guard.custody import Custody
from cmkms.core.guard.liveness_marker import Mark, state_digest
from cmkms.core.guard.messages import digest_of
from cmkms.core.guard.observation import ChainObservation, VoteObservation
from cmkms.core.guard.status import GuardPhase, GuardStatus, ObservedGuard, encode_verification
from cmkms.core.guard.trust_transitions import Vouched
from cmkms.core.guard.verifier import GuardClocks, GuardVerifier
from cmkms.core.votes.hrs import Step
from cmkms.replica.filters.ruling import Action
from cmkms.replica.filters.vote_filters import VoteFilters
from cmkms.replica.home.offline_host import OfflineHost
from cmkms.replica.key.opening import filters_for
from tests.support.guard_records import CHAIN, KEY_HASH, NOW, hrs, precommit, prevote, record, request
from tests.support.voters import first, member

GAP = hrs(5, 0, 3)
LAST = hrs(7, 0, 3)
ASKED = hrs(8, 1, 2)
NEXT = hrs(9, 0, 2)
HEARTBEAT_SECONDS = 0.25
VERIFIED, INTACT, MAYBE_RESTORED, UNPROVEN = TrustState


def tip(newest=7, **more):
    """Return a node's latest block, which by default was committed before the scene began."""
    shown = ChainObservation(CHAIN, newest + 1, newest, made=NOW - 1.0, is_from_sentry=not more.get("is_own"))
    return replace(shown, **more)


def sentry(height=8, round_=1, voted=None, **more):
    """Return the responses of a sentry that is in consensus at this height."""
    return tip(height - 1, **more), VoteObservation((height, round_), voted)


SILENT = ()
OWN = (tip(is_own=True),)
COMMITTED = (tip(8, height=8),)
NO_VOTE = sentry()
VOTE = sentry(voted=ASKED)
BEHIND = sentry(4)


class Marker:
    def __init__(self, found):
        self.found = found
        self.sequence = None
        self.at = None
        self.is_closed = False

    def write(self, record, now):
        self.sequence = record.sequence
        self.at = now

    def clear(self):
        self.sequence = None

    def close(self):
        self.is_closed = True


class Scene(OfflineHost):
    """Guard "a" of three, which starts in the state `trust` and last voted at `mark`.

    Each item of `rpc` holds the responses of one endpoint.
    """

    def __init__(self, trust, *, rpc=(), mark=LAST, reset=None, has_node=True, stopped=1, filters=None):
        self.now = 100.0
        self.skew = 0.0
        self.roster = first("abc", 2)
        self.reset = reset
        self.peer_guards = {}
        self.node_names = tuple(map(str, range(len(rpc))))
        self.queries = []
        self.logged = []
        self.announcements = 0
        self.record = replace(record(mark), is_unproven=trust is UNPROVEN)
        self.marker = Marker(Mark(state_digest(self.record), self.now - stopped) if trust is INTACT else None)
        self.identifying = ()
        self.filters = filters or filters_for(self, lambda: self.now)
        self.verifier = GuardVerifier(CHAIN, GuardClocks(lambda: self.time + self.skew, lambda: self.now), self)
        self.verifier.start(self.record, self.marker)
        if has_node:
            self.tick()
        self.show(*rpc)

    def ask_nodes(self, height):
        self.queries.append(height)

    def decided(self, ruling):
        self.logged.append((ruling.hrs.height, ruling.rule.name))

    def status_changed(self):
        self.announcements += 1

    @property
    def time(self):
        """The true Unix time."""
        return NOW + self.now - 100.0

    @property
    def kind(self):
        return self.filters.state

    @property
    def report(self):
        return GuardStatus(CHAIN, KEY_HASH, GuardPhase.ARMED, initial=self.verifier.report())

    @property
    def silent(self):
        case = self.filters.case(self.record, self.filters.ruling.hrs)
        return sorted(case.silent_sentries) if self.filters.height_of(Action.WAIT) else []

    def peer(self, name, at, holds=None, *, is_intact=True, **more):
        initial = encode_verification(is_intact=is_intact)
        digest = digest_of(holds) if holds else b""
        claim = GuardStatus(CHAIN, KEY_HASH, GuardPhase.ARMED, self.roster.id, member(name).file_id, 1, at, initial)
        self.peer_guards[name] = ObservedGuard(name, member(name).identity, replace(claim, vote_digest=digest, **more))
        return self

    def then(self, *events):
        for event in events:
            self.verifier.apply(event)
        return self

    def without_proof(self):
        self.signs_without_proof = True
        return self

    def reclaimed(self, **more):
        """Make the record that of a key which another signer has had since its activation."""
        self.record = replace(self.record, custody=Custody(2), **more)
        return self

    def tick(self, *, is_served=True):
        if isinstance(self.filters, VoteFilters):
            self.filters.note_serving(is_served=is_served)
        self.raised = self.verifier.tick(self.record)
        return self

    def reconnect(self):
        return self.tick(is_served=False).tick()

    def wait(self, seconds):
        for _ in range(int(seconds / HEARTBEAT_SECONDS)):
            self.now += HEARTBEAT_SECONDS
            self.verifier.check_clocks()
        return self

    def show(self, *nodes, age=0.0):
        for name, responses in enumerate(nodes):
            for response in responses:
                self.verifier.observe(str(name), response, self.now - age)
        return self

    def block(self, newest=8, node="0", **more):
        """Commit a block a second from now, and have one node show it."""
        self.wait(1).verifier.observe(node, tip(newest, **{"made": self.time} | more), self.now)
        return self

    def check(self, asked=ASKED):
        vote = prevote if asked.step is Step.PREVOTE else precommit
        return self.verifier.check_vote(self.record, request(vote(asked.height, asked.round)))

    def ask(self, asked=ASKED):
        """Request a vote, and return the name of the rule that decides it."""
        self.check(asked)
        return self.filters.ruling.rule.name

    def ask_patiently(self, asked=ASKED):
        self.ask(asked)
        return self.wait(3).ask(asked)


def activated(*nodes, mark=LAST, **more):
    """Return a scene whose guard this very process has activated at `mark`."""
    return Scene(trust=UNPROVEN, rpc=nodes, mark=mark, **more).then(Vouched()).tick().show(*nodes)
