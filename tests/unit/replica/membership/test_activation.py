"""How a replica reports a cluster activation that is still waiting or cannot be completed."""

import hashlib

import pytest
from msgspec.structs import replace

from cmkms.core.guard.initial_watermark import NEVER_SIGNED, UNKNOWN, InitialWatermark, WatermarkKind
from cmkms.core.guard.roster_id import NO_ROSTER, Member, RosterId, activation_digest, first_roster
from cmkms.core.guard.status import GuardPhase, GuardStatus, ObservedGuard
from cmkms.core.votes.hrs import NEVER
from cmkms.problems.membership import (
    ActivationFailed,
    AwaitingMembers,
    CopiedHome,
    GuardFileChanged,
    NotActivated,
    OtherStart,
)
from cmkms.replica.membership.activation_rules import Blocked, Wait, next_step
from tests.support.guard_records import CHAIN, KEY_HASH, NOW, hrs, precommit

NAMES = ("node-0", "node-1", "node-2")
HIGH = InitialWatermark(WatermarkKind.STATE, hrs(50, 0, 3), precommit(50), NOW)


def identity(name):
    return hashlib.sha256(name.encode()).digest()


def file_id(name):
    return name.encode().ljust(16)


MEMBERS = tuple(Member(name, identity(name), file_id(name)) for name in NAMES)
ROSTER = first_roster(CHAIN, KEY_HASH, *MEMBERS)


def unbound(name, floor=NEVER_SIGNED, agreed_digest=b""):
    claim = GuardStatus(CHAIN, KEY_HASH, GuardPhase.UNBOUND, NO_ROSTER, file_id(name), 1, NEVER, floor, agreed_digest)
    return ObservedGuard(name, identity(name), claim)


def bound(name, at=NEVER, sign_bytes=None, roster_id=ROSTER):
    floor = InitialWatermark(WatermarkKind.STATE if at != NEVER else WatermarkKind.NEVER_SIGNED, at, sign_bytes, 0)
    agreed_digest = activation_digest(roster_id, at, sign_bytes, 0)
    claim = GuardStatus(CHAIN, KEY_HASH, GuardPhase.BOUND, roster_id, file_id(name), 2, at, floor, agreed_digest)
    return ObservedGuard(name, identity(name), claim)


def armed(name, roster_id=ROSTER):
    claim = GuardStatus(CHAIN, KEY_HASH, GuardPhase.ARMED, roster_id, file_id(name), 3, hrs(9, 0, 3), UNKNOWN)
    return ObservedGuard(name, identity(name), claim)


def with_new_file(guard):
    return replace(guard, report=replace(guard.report, file_id=b"another nonce..."))


def step(mine, *others, known=()):
    return next_step(CHAIN, NAMES, mine, {other.member_id: other for other in others}, known=known)


def stuck(done):
    assert isinstance(done, Blocked)
    return done.what_to_do


def waiting(done):
    assert isinstance(done, Wait)
    return done.why


def test_unknown_last_signature_requires_operator_activation():
    assert waiting(step(*(unbound(name, UNKNOWN) for name in NAMES))) == NotActivated("guarded-1")


class TestStuckActivation:
    def test_replica_returned_with_a_different_guard_file(self):
        for known in ((), MEMBERS):
            problem = stuck(step(bound("node-0"), bound("node-1"), with_new_file(unbound("node-2")), known=known))
            assert problem == ActivationFailed(GuardFileChanged(), ("node-0", "node-1"), "guarded-1")

    def test_guards_are_bound_to_different_activations(self):
        elsewhere = bound("node-1", roster_id=RosterId(1, bytes(32)))
        problem = stuck(step(bound("node-0"), elsewhere, unbound("node-2")))
        assert problem.code == "activation-failed"
        assert problem.cause.member == "node-1"
        assert problem.cause.theirs == RosterId(1, bytes(32))

    def test_guards_are_bound_to_different_initial_watermarks(self):
        problem = stuck(step(bound("node-0"), bound("node-1", hrs(50, 0, 3), precommit(50)), bound("node-2")))
        assert (problem.code, problem.cause) == ("activation-failed", OtherStart("node-1", hrs(50, 0, 3)))

    def test_restart_is_not_advised_while_an_offline_guard_may_be_active(self):
        """An active guard would let this one activate, and discarding its file would lose a member for good."""
        done = step(bound("node-0"), with_new_file(unbound("node-1")), known=MEMBERS)
        assert AwaitingMembers(("node-2 (not connected)",)) in waiting(done).causes
        assert (
            AwaitingMembers(("node-0 (not connected)",))
            in waiting(step(unbound("node-2", HIGH), bound("node-1"))).causes
        )

    @pytest.mark.parametrize(
        "mine", [with_new_file(unbound("node-0")), bound("node-0", roster_id=RosterId(1, bytes(32)))]
    )
    def test_guard_missing_from_active_roster_is_not_a_member(self, mine):
        problem = stuck(step(mine, armed("node-1"), armed("node-2")))
        assert (problem.code, problem.members, problem.local) == ("guard-not-member", ("node-1", "node-2"), "node-0")


class TestIncompatibleMembers:
    def test_duplicate_identity_is_reported_as_copied_home(self):
        copied = replace(unbound("node-2"), identity=identity("node-1"))
        assert stuck(step(unbound("node-0"), unbound("node-1"), copied)) == CopiedHome(("node-1", "node-2"), "identity")
