"""Specific attempts to trick the safety core into a double-sign. Each ends at the step that the core refuses."""

import shutil

import pytest
from msgspec.structs import replace

from cmkms.core.errors import BrokenInvariantError
from cmkms.core.guard.activation_marker import write_expected_guard
from cmkms.core.guard.custody import Holder
from cmkms.core.guard.decide import Refused
from cmkms.core.guard.initial_watermark import NEVER_SIGNED, InitialWatermark, WatermarkKind
from cmkms.core.guard.messages import Accept
from cmkms.core.guard.observation import ChainObservation
from cmkms.core.guard.roster import Plan, Roster, Watermark
from cmkms.core.guard.roster_id import NO_ROSTER, Member, majority
from cmkms.core.guard.verifier import GuardClocks
from cmkms.core.key import Granted, granted_by
from cmkms.core.membership.rules import Choice, RosterError, derive_successor
from cmkms.core.membership.signed_statements import (
    Approval,
    ApprovedPlan,
    JoinStatement,
    MembershipProof,
    MembershipVote,
    signs,
    statements,
)
from cmkms.core.membership.signed_statements import Machine as Named
from cmkms.core.votes.hrs import HRS, NEVER, Step
from tests.sim.core.machines import Judge, Machine
from tests.support.guard_records import CHAIN, KEY_HASH, NOW, precommit, prevote

BEFORE = prevote(1)
ONE = precommit(1, 0, 1)
OTHER = precommit(1, 0, 2)
AT = HRS(1, 0, Step.PRECOMMIT)


@pytest.fixture
def start(tmp_path):
    """A function that starts the named hosts. Those in `new` list the others as peers, but not the reverse."""
    judge = Judge()
    started = []
    judge.places = {BEFORE: (1, 0, 2), ONE: (1, 0, 3), OTHER: (1, 0, 3)}

    def start(names, new=""):
        for name in names + new:
            machine = Machine(tmp_path / name, name, (*names, *({name} & {*new})), judge, lambda: float(NOW))
            machine.start()
            started.append(machine)
        return started

    yield start
    for machine in started:
        machine.stop()


def begin(machines):
    members = tuple(machine.member for machine in machines)
    for machine in machines:
        machine.guard.bind(members, NEVER_SIGNED)
    for machine in machines:
        machine.guard.activate(members, [one.report(NEVER_SIGNED, b"") for one in machines])
    return first(members)


def first(members):
    return Roster(CHAIN, KEY_HASH, 1, NO_ROSTER.hash, members, majority(len(members)))


def vote(machines, roster, sign_bytes):
    """Have these guards accept a vote, then sign it."""
    asked = Accept(1, 0, CHAIN, KEY_HASH, roster.id, sign_bytes)
    answers = tuple(machine.service.accept(asked) for machine in machines)
    machines[0].key.sign_vote(Granted(sign_bytes, roster, answers), None)


def approve(roster, machines, operator):
    members = tuple(machine.member for machine in machines)
    needed = majority(len(members))
    named = tuple(Named(member.id, member.identity) for member in members)
    approval = operator.sign(Approval(roster.id.hash, named, needed, NOW))
    joins = tuple(machine.sign(JoinStatement(roster.id.hash, machine.member)) for machine in machines)
    return ApprovedPlan(Plan(members, needed), (approval,), joins)


def elect(roster, closes, approved, voters):
    choice = Choice(2, derive_successor(roster, 2, statements(closes, roster, 2), approved.plan))
    agreed = tuple(one.guard.agree(choice, closes, approved, one.sign, signed=NEVER, in_shares=False) for one in voters)
    return MembershipProof(roster, choice.roster, 2, tuple(one.guard.vote(choice, agreed, one.sign) for one in voters))


@pytest.mark.parametrize(
    "staying", ["abcd", "ab", "abd", "a", "b"], ids=["grows", "removal", "replacement", "only a", "only b"]
)
def test_membership_change_does_not_spread_a_vote_that_conflicts_with_a_forgotten_one(start, staying):
    """Only `a` accepts one vote, and `b` and `c` sign another, which `b` then loses. The ballot leaves out `c`."""
    a, b, c, _ = machines = start("abc", new="d")
    roster = begin([a, b, c])
    vote([a, b, c], roster, BEFORE)
    snapshot = b.files.path.read_bytes()
    a.service.accept(Accept(1, 0, CHAIN, KEY_HASH, roster.id, OTHER))
    vote([b, c], roster, ONE)
    b.stop()
    b.files.path.write_bytes(snapshot)
    b.start()
    members = [machine for machine in machines if machine.name in staying]
    plan = approve(roster, members, a)
    closes = tuple(machine.guard.promise(roster, 2, plan, machine.sign) for machine in (a, b))
    proof = elect(roster, closes, plan, [a, b])
    assert proof.roster.starting_point == Watermark(AT, OTHER)

    for machine in members:
        machine.guard.install(roster, (proof,))

    holders = [machine.name for machine in members if machine.record.sign_bytes == OTHER]
    assert holders == (["a"] if len(members) > 1 else [])


def test_new_guard_rejects_invented_members(start):
    a, b, c, d = start("abc", new="d")
    vote([a, b], begin([a, b, c]), ONE)
    made_up = signs(b"z" * 32)
    nobody = Member("z", made_up(JoinStatement(b"", a.member)).identity, bytes(16))
    before = first((nobody,))
    alone = Roster(CHAIN, KEY_HASH, 2, before.id.hash, (d.member,), 1, Watermark(NEVER))
    proof = MembershipProof(before, alone, 2, (made_up(MembershipVote(before.id.hash, 2, alone.id.hash)),))
    with pytest.raises(RosterError, match="is in this replica's peer list"):
        d.guard.install(None, (proof,))


def test_new_guard_cannot_vote_again_in_place_of_lost_guard(start):
    a, b, c, d = start("abc", new="d")
    roster = begin([a, b, c])
    vote([a, b, c], roster, BEFORE)
    plan = approve(roster, [a, b, d], a)
    at_a, at_b, _ = (one.guard.promise(roster, 2, plan, one.sign) for one in (a, b, c))
    proof = elect(roster, (at_a, at_b), plan, [a, b])
    for machine in (a, d):
        machine.guard.install(roster, (proof,))
    vote([a, d], proof.roster, ONE)
    b.lose_guard()
    b.start()
    # The statements of `a` and `c` would allow a different roster in the same ballot, for `b` and `c` to choose.
    with pytest.raises(RosterError, match="this guard belongs to membership"):
        b.guard.promise(roster, 2, approve(roster, [a, b, c], c), b.sign)


def test_request_cannot_override_threshold_of_first_roster(start):
    every = start("abcde")
    roster = begin(every)
    vote(every, roster, BEFORE)
    vote(every[:3], roster, ONE)
    false = replace(roster, needed=5)
    assert false.id == roster.id
    # With that threshold, two members would be enough to claim that nothing was signed.
    with pytest.raises(RosterError, match="this guard belongs to membership"):
        every[0].guard.promise(false, 2, approve(false, every, every[0]), every[0].sign)


def test_foreign_marker_does_not_activate_guard(start):
    every = start("abcde")
    members = tuple(machine.member for machine in every)
    every[0].guard.bind(members, NEVER_SIGNED)
    with pytest.raises(BrokenInvariantError, match="is not active"):
        write_expected_guard(every[0].files, every[0].disk, every[0].record, NO_ROSTER.hash, members)
    with pytest.raises(BrokenInvariantError, match="no marker"):
        every[0].guard.resume()


@pytest.mark.parametrize("where", [HRS(50, 0, Step.PRECOMMIT), AT], ids=["a vote of another place", "the key is gone"])
def test_guard_is_not_raised_to_invalid_vote(start, where):
    (alone,) = start("a")
    roster = begin([alone])
    if where == AT:
        alone.guard.mark_exported()
    alone.guard.raise_to(where, ONE)
    assert (alone.record.hrs, alone.record.sign_bytes) == (where, None)
    with pytest.raises(BrokenInvariantError, match="majority of guards has not accepted"):
        alone.key.sign_vote(granted_by(alone.record, ONE, roster), None)


def test_guard_does_not_activate_with_vote_from_another_hrs(start):
    (alone,) = start("a")
    initial = InitialWatermark(WatermarkKind.STATE, HRS(1, 0, Step.PROPOSE), ONE, NOW)
    with pytest.raises(BrokenInvariantError, match="another chain or height/round/step"):
        alone.guard.bind((alone.member,), initial)


def test_guard_does_not_activate_under_another_identity(start):
    a, b, _ = start("abc")
    for others in (
        (replace(a.member, identity=bytes(32)), b.member),
        (a.member, replace(b.member, file_id=a.record.file_id)),
    ):
        with pytest.raises(BrokenInvariantError, match="does not include this guard"):
            a.guard.bind(others, NEVER_SIGNED)


def test_rotated_key_activates_only_with_all_members_of_active_predecessor(start, tmp_path):
    old = start("abc")
    begin(old)
    predecessor = old[0].guard
    members = tuple(machine.member for machine in old)
    new = Machine(tmp_path / "new", "a", ("a",), Judge(), lambda: float(NOW))
    new.start()
    members = (new.member, *members[1:])
    for others in (members[:1], members[:2], (*members[:2], replace(members[2], identity=bytes(32)))):
        with pytest.raises(BrokenInvariantError, match="its predecessor's members"):
            new.guard.bind(others, NEVER_SIGNED, predecessor)
    predecessor.mark_exported()
    with pytest.raises(BrokenInvariantError, match="its predecessor's members"):
        new.guard.bind(members, NEVER_SIGNED, predecessor)
    predecessor.transfer_custody(Holder.OURS)
    new.guard.bind(members, NEVER_SIGNED, predecessor)
    assert new.guard.members == members
    new.stop()


def test_member_cannot_be_added_while_key_is_exported(start):
    a, b, c, d = start("abc", new="d")
    roster = begin([a, b, c])
    for machine in (a, b, c):
        machine.guard.mark_exported()
    with pytest.raises(RosterError, match="exported to another signer"):
        a.guard.promise(roster, 2, approve(roster, [a, b, d], a), a.sign)


@pytest.mark.parametrize("wrong", ["nothing", "clock", "chain", "question"])
def test_restored_guard_ignores_misleading_observations(start, tmp_path, wrong):
    """The snapshot predates the last vote, and the sentry that would reveal the vote has not responded yet."""
    a, b, c = start("abc")
    one = precommit(2, number=1)
    other = precommit(2, number=2)
    a.judge.places |= dict.fromkeys((one, other), (2, 0, 3))
    roster = begin([a, b, c])
    home = a.files.home.path
    vote([a, b, c], roster, BEFORE)
    shutil.copytree(home, tmp_path / "snapshot")
    vote([a, b], roster, one)
    a.stop()
    shutil.rmtree(home)
    shutil.copytree(tmp_path / "snapshot", home)
    a.clocks = GuardClocks(wall=lambda: NOW - 60 * (wrong == "clock"), monotonic=lambda: 1000.0)
    a.start()
    a.host.signs_without_proof = False
    a.host.node_names = ("silent",)
    a.guard.tick()

    def show(node, chain, *tips, made):
        for newest in tips:
            a.guard.verifier.observe(node, ChainObservation(chain, newest + 1, newest, made, node == "own"), 1000.0)

    show("own", CHAIN, 1, 1, made=NOW - 10)
    if wrong == "chain":
        show("silent", "another-1", 0, 1, made=NOW + 5)
    if wrong == "question":
        # The request is for a later height on another chain, so the guard refuses it.
        show("node", CHAIN, 7, 8, made=NOW + 5)
        asked = Accept(1, 0, CHAIN, KEY_HASH, roster.id, prevote(9, chain="another-1"))
        assert isinstance(a.service.accept(asked).decision, Refused)
    with pytest.raises(BrokenInvariantError, match="majority of guards has not accepted"):
        vote([a, c], roster, other)
