"""The rules of a membership change: which roster may succeed another, and its initial watermark."""

import pytest
from msgspec.structs import replace

from cmkms.core.guard.roster import Plan, Watermark, is_valid_membership
from cmkms.core.guard.roster_id import first_roster
from cmkms.core.membership.rules import (
    LEGACY_BALLOT,
    MAX_HEIGHT_LEAD,
    Choice,
    RosterError,
    Statement,
    derive_successor,
    starting_watermark,
    watermark_after_install,
)
from cmkms.core.votes.hrs import NEVER
from cmkms.replica.membership.ballot_leader import next_ballot
from tests.support.guard_records import CHAIN, KEY_HASH, hrs
from tests.support.voters import first, member, members

BALLOT = 2
ABC = first("abc", 2)
ABD = Plan(members("abd"), 2)
ACD = Plan(members("acd"), 2)
NEW_EPOCH = b"a new dealing"


def at(height, stored=None, step=3):
    return Watermark(hrs(height, 0, step), stored)


def stated(ballot=2, **watermarks):
    """Return the members' promises for a ballot, each with its watermark."""
    return [Statement(name, ballot, stand) for name, stand in watermarks.items()]


def following(plan, begins, before=ABC):
    """Return the successor of `before`, as the members compute it."""
    lowered = plan.lowers_to is not None
    of = CHAIN, KEY_HASH, before.number + 1, before.id.hash
    return type(before)(*of, plan.members, plan.needed, begins, plan.epoch, lowered)


class TestSuccessorSelection:
    def test_change_needs_a_quorum(self):
        with pytest.raises(RosterError, match="1 of the 2 members"):
            derive_successor(ABC, BALLOT, stated(a=at(5)), ABD)
        assert derive_successor(ABC, BALLOT, stated(a=at(5), b=at(5)), ABD) == following(ABD, at(5))

    def test_change_with_key_shares_needs_the_remaining_members(self):
        shared = replace(ABC, epoch=NEW_EPOCH)
        with pytest.raises(RosterError, match="too few of the remaining members"):
            derive_successor(shared, BALLOT, stated(a=at(5), c=at(5)), ABD)
        assert derive_successor(shared, BALLOT, stated(a=at(5), c=at(5)), ACD).members == ACD.members

    def test_leaving_members_do_not_raise_the_watermark_with_key_shares(self):
        shared = replace(ABC, epoch=NEW_EPOCH)
        assert derive_successor(shared, BALLOT, stated(a=at(5), b=at(9), c=at(50)), ABD).begins == at(9)
        assert derive_successor(shared, BALLOT, stated(a=at(5), b=at(9), c=at(1)), ABD).begins == at(9)

    def test_non_members_and_other_ballots_do_not_count(self):
        reported = [*stated(a=at(5), d=at(5)), *stated(ballot=3, b=at(5))]
        with pytest.raises(RosterError, match="1 of the 2 members"):
            derive_successor(ABC, BALLOT, reported, ABD)

    def test_repeated_statement_counts_once(self):
        with pytest.raises(RosterError, match="1 of the 2 members"):
            derive_successor(ABC, BALLOT, stated(a=at(5)) * 2, ABD)

    def test_change_that_a_member_already_voted_for_is_completed(self):
        begun = Choice(2, following(ABD, at(5)))
        a, c = stated(ballot=3, a=at(5), c=at(9))
        assert derive_successor(ABC, 3, [replace(a, voted=begun), c], ACD) == begun.roster

    def test_vote_from_the_newer_ballot_wins(self):
        older = Choice(2, following(ABD, at(5)))
        newer = Choice(3, following(ACD, at(5)))
        a, b = stated(ballot=4, a=at(5), b=at(5))
        assert derive_successor(ABC, 4, [replace(a, voted=newer), replace(b, voted=older)], ABD) == newer.roster

    def test_change_can_fall_back_to_the_same_members(self):
        again = derive_successor(ABC, BALLOT, stated(a=at(5), b=at(5)), ABC.unchanged_plan)
        assert (again.members, again.number) == (ABC.members, 2)
        assert again.id != ABC.id

    def test_watermark_reset_applies_to_all_guards(self):
        roster = derive_successor(
            ABC, BALLOT, stated(a=at(900), b=at(900)), replace(ABC.unchanged_plan, lowers_to=NEVER)
        )
        assert (roster.begins, roster.lowered) == (Watermark(NEVER), True)


class TestLostGuard:
    """A replacement file votes for a lost guard without any record of what that guard did."""

    def test_new_file_may_vote_if_quorum_is_all_members(self):
        all_sign = first("abc", 3)
        a, b, c = stated(a=at(6, b"x"), b=at(6, b"x"), c=Watermark(NEVER))
        roster = derive_successor(all_sign, BALLOT, [a, b, replace(c, is_replacement=True)], all_sign.unchanged_plan)
        assert roster.begins == at(6, b"x")

    def test_new_file_may_not_vote_if_quorum_is_two_of_three(self):
        a, c = stated(a=at(5), c=Watermark(NEVER))
        with pytest.raises(RosterError, match="lost their guards"):
            derive_successor(ABC, BALLOT, [a, replace(c, is_replacement=True)], ABD)


class TestInitialWatermark:
    def test_keeps_the_bytes_that_may_have_been_signed(self):
        assert starting_watermark(roster_size=3, quorum_size=2, reported=[at(6, b"x"), at(5)]) == at(6, b"x")

    def test_is_blocked_if_either_of_two_votes_may_have_been_signed(self):
        assert starting_watermark(roster_size=3, quorum_size=2, reported=[at(6, b"x"), at(6, b"y")]) == at(6)

    def test_stays_open_if_nothing_can_have_been_signed(self):
        assert starting_watermark(3, 2, [at(6, b"x"), at(6, b"y"), at(5)]) == at(6, step=2)

    def test_blocked_guard_may_have_accepted_any_bytes(self):
        assert starting_watermark(roster_size=3, quorum_size=2, reported=[at(6, b"x"), at(6), at(5)]) == at(6, b"x")

    def test_one_dishonest_member_of_five_has_no_effect(self):
        signed = [at(6, b"x")] * 3
        for lie in (Watermark(NEVER), at(6, b"y"), at(10**9, b"y")):
            assert starting_watermark(roster_size=5, quorum_size=4, reported=[*signed, lie]) == at(6, b"x")

    def test_watermark_far_above_all_others_needs_corroboration(self):
        far = at(7 + MAX_HEIGHT_LEAD, b"y")
        with pytest.raises(RosterError, match="bring one more replica online"):
            starting_watermark(roster_size=3, quorum_size=2, reported=[at(6, b"x"), far])
        assert starting_watermark(3, 2, [at(6, b"x"), far], highest_signed=hrs(7)) == far
        assert starting_watermark(roster_size=3, quorum_size=2, reported=[at(6, b"x"), far, at(6, b"x")]) == at(6, b"x")

    def test_standalone_replica_starts_at_its_watermark(self):
        assert starting_watermark(roster_size=1, quorum_size=1, reported=[at(6, b"x")]) == at(6, b"x")


class TestWatermarkAfterChange:
    SECOND = following(ABD, at(6, b"x"))

    def test_new_guard_starts_at_the_rosters_watermark(self):
        assert watermark_after_install(Watermark(NEVER), [self.SECOND]) == at(6, b"x")

    def test_guard_above_initial_watermark_keeps_its_vote(self):
        assert watermark_after_install(at(9, b"y"), [self.SECOND]) == at(9, b"y")

    def test_rosters_vote_does_not_replace_another_at_the_same_hrs(self):
        assert watermark_after_install(at(6, b"y"), [self.SECOND]) == at(6, None)

    def test_guard_that_missed_a_watermark_reset_is_reset_too(self):
        lowered = following(replace(ABC.unchanged_plan, lowers_to=NEVER), Watermark(NEVER))
        third = following(ABD, at(2, b"x"), lowered)
        assert watermark_after_install(at(900, b"y"), [lowered, third]) == at(2, None)


class TestLegacyChange:
    """In earlier releases each guard switched independently, so some may already be signing under the change."""

    @staticmethod
    def moved(statement, plan):
        return replace(statement, voted=Choice(LEGACY_BALLOT, following(plan, None)))

    def test_change_must_be_completed_if_a_majority_may_have_switched(self):
        a, b, c = stated(a=at(5), b=at(5), c=at(5))
        for other in (ACD, ABC.unchanged_plan):
            with pytest.raises(RosterError, match="a membership change to a, b, d; approve"):
                derive_successor(ABC, BALLOT, [self.moved(a, ABD), b], other)
        assert derive_successor(ABC, BALLOT, [self.moved(a, ABD), b, c], ACD).members == ACD.members

    def test_current_approval_sets_the_threshold(self):
        a, b = stated(a=at(5), b=at(5))
        plan = replace(ABD, needed=3, epoch=NEW_EPOCH)
        assert derive_successor(ABC, BALLOT, [self.moved(a, ABD), b], plan) == following(plan, at(5))

    def test_two_unfinished_changes_need_one_more_guard(self):
        a, b, c = stated(a=at(5), b=at(5), c=at(5))
        reported = [self.moved(a, ABD), self.moved(b, ACD)]
        with pytest.raises(RosterError, match="two different membership changes"):
            derive_successor(ABC, BALLOT, reported, ACD)
        assert derive_successor(ABC, BALLOT, [*reported, self.moved(c, ACD)], ACD).members == ACD.members


class TestRoster:
    def test_initial_roster_id_matches_the_one_from_activation(self):
        assert ABC.id == first_roster(CHAIN, KEY_HASH, *ABC.members)

    @pytest.mark.parametrize(
        "other",
        [{"needed": 3}, {"begins": at(6, b"y")}, {"begins": at(6)}, {"epoch": NEW_EPOCH}, {"lowered": True}],
        ids=lambda other: next(iter(other)),
    )
    def test_hash_covers_every_decided_field(self, other):
        roster = following(ABD, at(6, b"x"))
        assert replace(roster, **other).id != roster.id

    def test_follows_only_its_predecessor(self):
        second = following(ABD, at(6, b"x"))
        assert second.follows(ABC)
        assert not second.follows(first("abd", 2))
        for wrong in ({"number": 3}, {"begins": None}, {"members": members("bad")}, {"key_id": "other"}):
            assert not replace(second, **wrong).follows(ABC)

    def test_members_must_be_unique_and_quorum_must_be_a_majority(self):
        a, b = members("ab")
        assert is_valid_membership((a, b, member("c")), 2)
        assert not is_valid_membership((a, b, replace(member("c"), id="b")), 2)
        assert not is_valid_membership((a, b, replace(b, id="c")), 2)
        assert not is_valid_membership((b, a), 2)
        assert not is_valid_membership(members("abcd"), 2)
        assert not is_valid_membership((a, b), 3)

    def test_member_fields_of_invalid_length_are_rejected(self):
        a, b = members("ab")
        for wrong in ({"file_id": bytes(10**6)}, {"identity": b""}, {"id": "b" * 33}, {"id": ""}):
            assert not is_valid_membership((a, replace(b, **wrong)), 2)


def test_members_own_the_ballots_in_rotation():
    assert [next_ballot("abc", leader, 2) for leader in "abc"] == [2, 3, 4]
    assert [next_ballot("abc", leader, 1002) for leader in "abc"] == [1004, 1002, 1003]
