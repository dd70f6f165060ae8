"""Which roster may follow another, and where it begins: the rules of a decision, one behaviour a test."""

import pytest
from msgspec.structs import replace

from cmkms.core.guard.roster import Plan, Watermark, can_sign
from cmkms.core.guard.roster_id import first_roster
from cmkms.core.membership.rules import (
    FAR,
    OLD_BALLOT,
    Choice,
    RosterError,
    Statement,
    may_follow,
    where_it_begins,
    where_it_stands,
)
from cmkms.core.votes.hrs import NEVER
from cmkms.replica.membership.ballot_leader import leader
from tests.support.guard_records import CHAIN, KEY_HASH, hrs
from tests.support.voters import first, member, members

ABC = first("abc", 2)
ABD = Plan(members("abd"), 2)
ACD = Plan(members("acd"), 2)
NEW_EPOCH = b"a new dealing"


def at(height, held=None, step=3):
    return Watermark(hrs(height, 0, step), held)


def stated(ballot=2, **watermarks):
    """What these members stated as they closed: where each of them is."""
    return [Statement(name, ballot, stand) for name, stand in watermarks.items()]


def following(plan, begins, before=ABC):
    """The roster after `before`, as the members compute it."""
    lowered = plan.lowers_to is not None
    of = CHAIN, KEY_HASH, before.number + 1, before.id.hash
    return type(before)(*of, plan.members, plan.needed, begins, plan.epoch, lowered)


class TestWhoMayFollow:
    def test_as_many_members_as_sign_together_choose(self):
        with pytest.raises(RosterError, match="1 of the 2 members"):
            may_follow(ABC, 2, stated(a=at(5)), ABD)
        assert may_follow(ABC, 2, stated(a=at(5), b=at(5)), ABD) == following(ABD, at(5))

    def test_with_key_shares_a_change_needs_the_remaining_members(self):
        shared = replace(ABC, epoch=NEW_EPOCH)
        with pytest.raises(RosterError, match="too few of the remaining members"):
            may_follow(shared, 2, stated(a=at(5), c=at(5)), ABD)
        assert may_follow(shared, 2, stated(a=at(5), c=at(5)), ACD).members == ACD.members

    def test_with_key_shares_leaving_members_do_not_raise_the_start(self):
        shared = replace(ABC, epoch=NEW_EPOCH)
        assert may_follow(shared, 2, stated(a=at(5), b=at(9), c=at(50)), ABD).begins == at(9)
        assert may_follow(shared, 2, stated(a=at(5), b=at(9), c=at(1)), ABD).begins == at(9)

    def test_strangers_and_other_ballots_do_not_count(self):
        reported = [*stated(a=at(5), d=at(5)), *stated(ballot=3, b=at(5))]
        with pytest.raises(RosterError, match="1 of the 2 members"):
            may_follow(ABC, 2, reported, ABD)

    def test_a_member_counts_once_however_often_it_speaks(self):
        with pytest.raises(RosterError, match="1 of the 2 members"):
            may_follow(ABC, 2, stated(a=at(5)) * 2, ABD)

    def test_an_earlier_vote_of_a_member_is_finished(self):
        begun = Choice(2, following(ABD, at(5)))
        a, c = stated(ballot=3, a=at(5), c=at(9))
        assert may_follow(ABC, 3, [replace(a, voted=begun), c], ACD) == begun.roster

    def test_of_two_votes_the_newer_ballot_counts(self):
        older, newer = Choice(2, following(ABD, at(5))), Choice(3, following(ACD, at(5)))
        a, b = stated(ballot=4, a=at(5), b=at(5))
        assert may_follow(ABC, 4, [replace(a, voted=newer), replace(b, voted=older)], ABD) == newer.roster

    def test_the_same_members_continue_if_a_new_machine_is_gone(self):
        again = may_follow(ABC, 2, stated(a=at(5), b=at(5)), ABC.renewed)
        assert (again.members, again.number) == (ABC.members, 2)
        assert again.id != ABC.id

    def test_all_guards_start_at_the_height_of_a_reset(self):
        roster = may_follow(ABC, 2, stated(a=at(900), b=at(900)), replace(ABC.renewed, lowers_to=NEVER))
        assert (roster.begins, roster.lowered) == (Watermark(NEVER), True)


class TestALostGuard:
    """A new file speaks for it, and does not know what the lost one did."""

    def test_a_new_file_may_vote_if_all_members_sign(self):
        all_sign = first("abc", 3)
        a, b, c = stated(a=at(6, b"x"), b=at(6, b"x"), c=Watermark(NEVER))
        roster = may_follow(all_sign, 2, [a, b, replace(c, forgot=True)], all_sign.renewed)
        assert roster.begins == at(6, b"x")

    def test_a_new_file_may_not_vote_if_two_of_three_sign(self):
        a, c = stated(a=at(5), c=Watermark(NEVER))
        with pytest.raises(RosterError, match="lost their guards"):
            may_follow(ABC, 2, [a, replace(c, forgot=True)], ABD)


class TestWhereItBegins:
    def test_with_the_bytes_that_may_have_been_signed(self):
        assert where_it_begins(3, 2, [at(6, b"x"), at(5)]) == at(6, b"x")

    def test_blocked_if_either_of_two_votes_may_be_signed(self):
        assert where_it_begins(3, 2, [at(6, b"x"), at(6, b"y")]) == at(6)

    def test_free_if_nothing_can_have_been_signed(self):
        assert where_it_begins(3, 2, [at(6, b"x"), at(6, b"y"), at(5)]) == at(6, step=2)

    def test_a_guard_that_is_blocked_may_have_accepted_any_bytes_before(self):
        assert where_it_begins(3, 2, [at(6, b"x"), at(6), at(5)]) == at(6, b"x")

    def test_one_liar_of_five_changes_nothing(self):
        signed = [at(6, b"x")] * 3
        for lie in (Watermark(NEVER), at(6, b"y"), at(10**9, b"y")):
            assert where_it_begins(5, 4, [*signed, lie]) == at(6, b"x")

    def test_a_guard_far_above_all_others_needs_a_witness(self):
        far = at(7 + FAR, b"y")
        with pytest.raises(RosterError, match="bring one more replica online"):
            where_it_begins(3, 2, [at(6, b"x"), far])
        assert where_it_begins(3, 2, [at(6, b"x"), far], signed=hrs(7)) == far
        assert where_it_begins(3, 2, [at(6, b"x"), far, at(6, b"x")]) == at(6, b"x")

    def test_a_single_replica_starts_at_its_watermark(self):
        assert where_it_begins(1, 1, [at(6, b"x")]) == at(6, b"x")


class TestWhereAGuardStands:
    SECOND = following(ABD, at(6, b"x"))

    def test_a_new_guard_begins_with_its_roster(self):
        assert where_it_stands(Watermark(NEVER), [self.SECOND]) == at(6, b"x")

    def test_a_guard_above_the_start_keeps_its_vote(self):
        assert where_it_stands(at(9, b"y"), [self.SECOND]) == at(9, b"y")

    def test_at_the_start_the_bytes_of_the_roster_count(self):
        assert where_it_stands(at(6, b"y"), [self.SECOND]) == at(6, b"x")

    def test_a_guard_that_missed_a_lowering_is_lowered_too(self):
        lowered = following(replace(ABC.renewed, lowers_to=NEVER), Watermark(NEVER))
        third = following(ABD, at(2, b"x"), lowered)
        assert where_it_stands(at(900, b"y"), [lowered, third]) == at(2, b"x")


class TestAChangeOfAnOlderRelease:
    """Each guard moved by itself, and others may sign under that change already."""

    @staticmethod
    def moved(statement, plan):
        return replace(statement, voted=Choice(OLD_BALLOT, following(plan, None)))

    def test_its_members_follow_if_most_guards_may_have_moved(self):
        a, b, c = stated(a=at(5), b=at(5), c=at(5))
        for other in (ACD, ABC.renewed):
            with pytest.raises(RosterError, match="a membership change to a, b, d; approve"):
                may_follow(ABC, 2, [self.moved(a, ABD), b], other)
        assert may_follow(ABC, 2, [self.moved(a, ABD), b, c], ACD).members == ACD.members

    def test_the_present_approval_sets_the_threshold(self):
        a, b = stated(a=at(5), b=at(5))
        plan = replace(ABD, needed=3, epoch=NEW_EPOCH)
        assert may_follow(ABC, 2, [self.moved(a, ABD), b], plan) == following(plan, at(5))

    def test_two_unfinished_changes_need_one_more_guard(self):
        a, b, c = stated(a=at(5), b=at(5), c=at(5))
        reported = [self.moved(a, ABD), self.moved(b, ACD)]
        with pytest.raises(RosterError, match="two different membership changes"):
            may_follow(ABC, 2, reported, ACD)
        assert may_follow(ABC, 2, [*reported, self.moved(c, ACD)], ACD).members == ACD.members


class TestTheRoster:
    def test_the_first_one_is_the_roster_into_which_guards_are_activated(self):
        assert ABC.id == first_roster(CHAIN, KEY_HASH, *ABC.members)

    @pytest.mark.parametrize(
        "other",
        [{"needed": 3}, {"begins": at(6, b"y")}, {"begins": at(6)}, {"epoch": NEW_EPOCH}, {"lowered": True}],
        ids=lambda other: next(iter(other)),
    )
    def test_its_hash_covers_all_that_its_members_decided(self, other):
        roster = following(ABD, at(6, b"x"))
        assert replace(roster, **other).id != roster.id

    def test_it_follows_only_the_roster_that_it_names(self):
        second = following(ABD, at(6, b"x"))
        assert second.follows(ABC)
        assert not second.follows(first("abd", 2))
        for wrong in ({"number": 3}, {"begins": None}, {"members": members("bad")}, {"chain_id": "other"}):
            assert not replace(second, **wrong).follows(ABC)

    def test_ids_and_machines_are_unique_and_a_majority_is_needed(self):
        a, b = members("ab")
        assert can_sign((a, b, member("c")), 2)
        assert not can_sign((a, b, replace(member("c"), id="b")), 2)
        assert not can_sign((a, b, replace(b, id="c")), 2)
        assert not can_sign((b, a), 2)
        assert not can_sign(members("abcd"), 2)
        assert not can_sign((a, b), 3)

    def test_impossible_names_of_guards_are_refused(self):
        a, b = members("ab")
        for wrong in ({"nonce": bytes(10**6)}, {"identity": b""}, {"id": "b" * 33}, {"id": ""}):
            assert not can_sign((a, replace(b, **wrong)), 2)


def test_each_member_leads_for_one_turn_and_turns_get_longer():
    assert "".join(leader(("a", "b", "c"), turn) for turn in range(10)) == "abcaabbcca"
