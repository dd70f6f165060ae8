"""What the guards' reports prove about a precommit that a block shows, and that this replica has not seen issued."""

from functools import partial
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from cmkms.core.guard.custody import NEVER_TRANSFERRED, Custody, Holder
from cmkms.core.guard.messages import Peeked
from cmkms.core.guard.roster import Watermark
from cmkms.core.guard.roster_id import NO_ROSTER
from cmkms.core.guard.status import GuardPhase, GuardStatus, ObservedGuard, encode_verification, with_custody
from cmkms.core.votes.hrs import HRS, Step, end_of
from cmkms.core.votes.signbytes import vote_sign_bytes
from cmkms.keys.state_file import SignState
from cmkms.replica.key.on_chain_signatures import SETTLED_SECONDS, OnChainSignatures
from cmkms.replica.membership.guard_set import Membership
from cmkms.replica.ports import Environment
from cmkms.signing.last_signature import Signatures
from tests.support.voters import first
from tests.support.votes import CHAIN, precommit
from tests.unit.replica.isolated_replica import Log
from tests.unit.signing.fakes import ManualClock

ROSTER = first("abc", 2)
BELOW = end_of(3)
SIGHTED = HRS(5, 0, Step.PRECOMMIT)
TAKEN = Custody(1, Holder.TAKEN)


def guard(hrs=BELOW, *, is_intact=True, custody=NEVER_TRANSFERRED, roster_id=ROSTER.id):
    initial = with_custody(encode_verification(is_intact=is_intact), custody)
    return GuardStatus(CHAIN, b"", GuardPhase.ARMED, roster_id, hrs=hrs, initial=initial)


class Sighting:
    """The replica with the guard `own`, which has just found a precommit at `SIGHTED`."""

    def __init__(self, own, *peers, in_shares=False, roster=ROSTER):
        self.clock = clock = ManualClock()
        self.guards = SimpleNamespace(
            key_id=CHAIN,
            roster=roster,
            report=own,
            peers={name: ObservedGuard(name, b"", claim) for name, claim in zip("bc", peers, strict=False)},
            membership=Membership(),
            others=SimpleNamespace(clock=self._now),
            files=SimpleNamespace(verify=lambda *_: True),
        )
        self.signatures = Signatures()
        self.peeks = {}
        environment = Environment(self._now, self._now, clock.later, partial(clock.later, 0.0), Log())
        self.on_chain = OnChainSignatures(
            self.guards, self.signatures, lambda _: None, environment, self.peeks.__setitem__, in_shares=in_shares
        )
        self.find(SIGHTED.height)

    def _now(self):
        return self.clock.now

    def find(self, height):
        self.on_chain.observe(vote_sign_bytes(CHAIN, precommit(height).vote), b"")

    def respond(self, **changes):
        """Let each peer that was asked for its watermark repeat its report, apart from `changes`."""
        for name, peek in self.peeks.items():
            claim = self.guards.peers[name].report
            peeked = Peeked(
                peek.rpc, 0, CHAIN, claim.roster_id, claim.file_id, 0, usable=True, hrs=claim.hrs, sign_bytes=None
            )
            self.on_chain.observe_watermark(name, replace(peeked, **changes))

    def findings(self, after=SETTLED_SECONDS):
        self.clock.advance(after)
        return self.on_chain.recheck()

    def outcome(self, after=SETTLED_SECONDS):
        """Return `unknown` if the guard must be raised, and `foreign` if another signer is reported as well."""
        if self.findings(after).unknown_vote is None:
            return None
        return "foreign" if self.on_chain.signed_elsewhere else "unknown"


@pytest.mark.parametrize(
    ("guards", "outcome"),
    [
        pytest.param([guard(), guard()], "foreign", id="a majority is below it"),
        pytest.param([guard(), guard(SIGHTED), guard(SIGHTED)], None, id="a majority has it"),
        pytest.param([guard(), guard(SIGHTED)], "unknown", id="a minority has it"),
        pytest.param([guard(SIGHTED), guard(SIGHTED, is_intact=False)], "unknown", id="an unverified guard has it"),
        pytest.param([guard(), guard(is_intact=False)], "unknown", id="a guard may have lost it"),
        pytest.param([guard(), guard(roster_id=NO_ROSTER)], None, id="no majority of this roster"),
        pytest.param([guard(), guard(SIGHTED, custody=TAKEN)], "foreign", id="a peer has detected it first"),
        pytest.param([guard(), guard(SIGHTED, custody=Custody(1, Holder.EXPORTED))], "unknown", id="an export"),
        pytest.param([guard(custody=TAKEN), guard(custody=TAKEN)], "unknown", id="a takeover that we know of"),
    ],
)
def test_vote_is_foreign_only_if_the_guards_rule_out_a_quorum(guards, outcome):
    sighting = Sighting(*guards)
    sighting.respond()
    assert sighting.outcome() == outcome


@pytest.mark.parametrize(("denials", "outcome"), [(2, "unknown"), (3, "foreign")])
def test_key_shares_allow_for_one_false_denial(denials, outcome):
    sighting = Sighting(*[guard()] * denials, in_shares=True)
    sighting.respond()
    assert sighting.outcome() == outcome


def test_vote_is_reported_once_after_it_has_settled():
    sighting = Sighting(guard(), guard())
    sighting.respond()
    assert [sighting.outcome(SETTLED_SECONDS / 2) for _ in range(3)] == [None, "foreign", None]


def test_only_the_peers_below_the_vote_are_asked_and_a_lost_request_is_repeated():
    sighting = Sighting(guard(), guard(), guard(SIGHTED))
    sighting.peeks.clear()
    sighting.findings(after=0)
    assert [*sighting.peeks] == ["b"]


@pytest.mark.parametrize("changes", [{"rpc": -1}, {"usable": False}, {"file_id": b"another"}], ids=str)
def test_response_counts_only_if_the_same_guard_gave_it_after_the_sighting(changes):
    sighting = Sighting(guard(), guard())
    sighting.respond(**changes)
    assert sighting.outcome() is None


def test_response_overrides_an_outdated_report():
    sighting = Sighting(guard(SIGHTED), guard())
    sighting.respond(hrs=SIGHTED)
    assert sighting.outcome() is None


@pytest.mark.parametrize(
    ("lowered", "is_new_roster", "outcome"),
    [
        pytest.param(True, True, None, id="reset after the sighting"),
        pytest.param(True, False, "foreign", id="reset before it"),
        pytest.param(False, True, "foreign", id="new roster without a reset"),
    ],
)
def test_vote_is_dropped_if_the_watermark_was_reset_after_the_sighting(lowered, is_new_roster, outcome):
    roster = replace(ROSTER, number=2, begins=Watermark(BELOW), lowered=lowered)
    sighting = Sighting(*[guard(roster_id=roster.id)] * 2, roster=ROSTER if is_new_roster else roster)
    sighting.guards.roster = roster
    sighting.respond()
    assert sighting.outcome() == outcome


def test_vote_is_dropped_if_an_earlier_roster_turns_out_to_have_passed_it():
    sighting = Sighting(guard(), guard())
    sighting.signatures.follow(2)
    sighting.signatures.learn(SignState(end_of(9), roster_number=1))
    sighting.respond()
    assert sighting.outcome() is None


def test_inactive_key_has_no_findings():
    assert Sighting(guard(), guard(), roster=None).outcome() is None


def test_each_takeover_needs_two_new_heights():
    sighting = Sighting(guard(), guard())
    is_taken = []
    for height in (5, 6, 7, 8):
        sighting.find(height)
        sighting.respond()
        is_taken.append(sighting.findings().is_taken)
    assert is_taken == [False, True, False, True]
