"""Paxos ballots for membership changes: signed statements, promises, operator approvals and membership proofs."""

import hashlib

import msgspec
import pytest
from msgspec.structs import replace
from nacl.signing import SigningKey

from cmkms.core.guard.record_format import MAX_SIGN_BYTES
from cmkms.core.guard.roster import MAX_ROSTER_MEMBERS, Plan, Watermark
from cmkms.core.membership.rules import (
    LEGACY_BALLOT,
    MAX_BALLOT_INCREMENT,
    Choice,
    RosterError,
    derive_successor,
    watermark_after_install,
)
from cmkms.core.membership.signed_statements import (
    APPROVED_SECONDS,
    MAX_BODY_BYTES,
    Agreement,
    Approval,
    ApprovedPlan,
    GuardProgress,
    JoinStatement,
    LastVote,
    MembershipProof,
    MembershipVote,
    PromiseRecord,
    SignedStatement,
    _verify_once,
    approvals_needed,
    check_approved,
    follow,
    for_choice,
    read,
    signs,
    statements,
)
from cmkms.core.votes.hrs import NEVER
from tests.support.guard_records import NOW, hrs, precommit
from tests.support.voters import agrees, closes, first, joins, machines, member, members, sign, votes

ABC = first("abc", 2)
AT = Watermark(hrs(5, 0, 3), precommit(5))


def following(before, names, begins=AT, **more):
    """Return the successor of `before` with the named members."""
    return replace(
        before, number=before.number + 1, previous=before.id.hash, members=members(names), begins=begins, **more
    )


ABD = following(ABC, "abd")
ACD = following(ABC, "acd")
CHOICE = Choice(2, ABD)


class TestSignedStatement:
    SIGNED = sign("a")(Agreement(ABC.id.hash, 2, ABD.id.hash))

    def test_round_trips(self):
        assert read(self.SIGNED, Agreement, ABC.id.hash) == Agreement(ABC.id.hash, 2, ABD.id.hash)
        assert self.SIGNED.identity == member("a").identity

    @pytest.mark.parametrize(
        "forged",
        [
            {"body": msgspec.msgpack.encode(Agreement(ABC.id.hash, 3, ABD.id.hash))},
            {"key": sign("b")(Agreement(roster=b"", ballot=0, next=b"")).key},
            {"key": b"short"},
            {"signature": bytes(64)},
            {"signature": b""},
            {"body": b"\xc1"},
            {"body": b""},
        ],
    )
    def test_is_invalid_after_any_change(self, forged):
        with pytest.raises(RosterError):
            read(replace(self.SIGNED, **forged), Agreement, ABC.id.hash)

    def test_is_invalid_for_another_roster_or_kind(self):
        with pytest.raises(RosterError):
            read(self.SIGNED, Agreement, ABD.id.hash)
        with pytest.raises(RosterError):
            read(self.SIGNED, MembershipVote, ABC.id.hash)

    def test_signature_is_domain_separated(self):
        key = SigningKey(hashlib.sha256(b"identity of a").digest())
        bare = SignedStatement(self.SIGNED.body, self.SIGNED.key, key.sign(self.SIGNED.body).signature)
        with pytest.raises(RosterError):
            read(bare, Agreement, ABC.id.hash)


def test_longest_statement_fits_and_oversized_fields_are_rejected():
    names = [f"{number:02}" + 30 * "m" for number in range(MAX_ROSTER_MEMBERS)]
    before = replace(ABC, members=tuple(map(member, names)), needed=MAX_ROSTER_MEMBERS)
    choice = Choice(2**60, following(before, names, Watermark(AT.hrs, bytes(MAX_SIGN_BYTES)), epoch=bytes(32)))
    agreed = agrees(names, choice)
    said = closes(names[0], before, 2**61, choice.roster.begins, voted=LastVote(choice, agreed))
    decoder = msgspec.msgpack.Decoder(PromiseRecord)
    guard = PromiseRecord(before, voted=LastVote(choice, agreed))
    assert decoder.decode(msgspec.msgpack.encode(guard)) == guard
    assert MAX_BODY_BYTES // 2 < len(said.body) <= MAX_BODY_BYTES
    for voted in (LastVote(choice, agreed * 2), LastVote(choice, (replace(said, body=bytes(MAX_BODY_BYTES + 1)),))):
        with pytest.raises(msgspec.ValidationError):
            decoder.decode(msgspec.msgpack.encode(replace(guard, voted=voted)))


class TestCounting:
    def test_only_members_count_and_each_only_once(self):
        said = (*agrees("aad", CHOICE), replace(agrees("b", CHOICE)[0], signature=bytes(64)))
        assert len(for_choice(said, Agreement, ABC, CHOICE)) == 1

    def test_only_statements_for_this_ballot_and_roster_count(self):
        others = (*agrees("a", Choice(3, ABD)), *agrees("b", Choice(2, ACD)))
        assert not for_choice(others, Agreement, ABC, CHOICE)
        assert len(for_choice((*agrees("ab", CHOICE), *others), Agreement, ABC, CHOICE)) == 2


class TestPromiseStatement:
    def test_includes_watermark_and_last_vote(self):
        voted = LastVote(CHOICE, agrees("ab", CHOICE))
        (said,) = statements([closes("a", ABC, 3, AT, voted=voted)], ABC, 3)
        assert said.member_id == "a"
        assert said.ballot == 3
        assert said.watermark == AT
        assert said.voted == CHOICE
        assert not said.is_replacement

    def test_vote_without_enough_agreements_is_rejected(self):
        for agreed in ("a", "ad", ""):
            voted = LastVote(CHOICE, agrees(agreed, CHOICE))
            assert statements([closes("a", ABC, 3, AT, voted=voted)], ABC, 3) == []

    def test_different_roster_with_the_same_hash_is_rejected(self):
        for false in (replace(ABD, number=99), replace(ABD, begins=None, previous=ABD.link, needed=1)):
            assert false.id.hash == ABD.id.hash
            voted = LastVote(Choice(2, false), agrees("ab", CHOICE))
            assert statements([closes("a", ABC, 3, AT, voted=voted)], ABC, 3) == []

    def test_vote_from_earlier_release_needs_no_agreements(self):
        voted = LastVote(Choice(LEGACY_BALLOT, replace(ABD, begins=None)))
        (said,) = statements([closes("a", ABC, 2, AT, voted=voted)], ABC, 2)
        assert said.voted == voted.choice

    def test_new_guard_file_is_flagged_as_having_lost_its_state(self):
        (said,) = statements([closes("a", ABC, 2, Watermark(NEVER), file=1)], ABC, 2)
        assert said.is_replacement

    def test_replayed_old_statement_has_no_effect(self):
        old = closes("a", ABC, 2, AT, voted=LastVote(CHOICE, agrees("ab", CHOICE)))
        new = closes("a", ABC, 3, AT)
        b = closes("b", ABC, 3, AT)
        with pytest.raises(RosterError):
            derive_successor(ABC, 3, statements([old, b], ABC, 3), ABC.unchanged_plan)
        for said in ([old, new, b], [new, old, b]):
            assert [statement.ballot for statement in statements(said, ABC, 3)] == [3, 3]

    def test_invalid_sign_bytes_block_their_hrs(self):
        for junk in (b"junk", precommit(6), precommit(5, chain="other"), precommit(5) + bytes(200)):
            (said,) = statements([closes("a", ABC, 2, Watermark(AT.hrs, junk))], ABC, 2)
            assert said.watermark == Watermark(AT.hrs)


class TestPromiseRecord:
    GUARD = PromiseRecord(ABC)

    def test_promises_only_higher_ballots(self):
        with pytest.raises(RosterError):
            self.GUARD.promise(7, None).promise(7, None)

    def test_advances_in_bounded_steps_when_far_behind(self):
        guard = self.GUARD
        asked = 0
        far = 2 * MAX_BALLOT_INCREMENT + 10
        while guard.promised < far:
            guard = guard.promise(far, None)
            asked = asked + 1
        assert (guard.promised, asked) == (far, 3)

    def test_agrees_to_one_roster_per_ballot(self):
        guard = self.GUARD.promise(2, None).agree(CHOICE)
        assert guard.agree(CHOICE) == guard
        with pytest.raises(RosterError):
            guard.agree(Choice(2, ACD))
        assert guard.promise(3, None).agree(Choice(3, ACD)).agreed == Choice(3, ACD)

    def test_votes_only_with_a_quorum_of_agreements(self):
        guard = self.GUARD.promise(2, None)
        for too_few in ("a", "ad"):
            with pytest.raises(RosterError):
                guard.vote(CHOICE, agrees(too_few, CHOICE))
        assert guard.vote(CHOICE, agrees("ab", CHOICE)).voted.choice == CHOICE

    def test_rejects_earlier_ballots(self):
        guard = self.GUARD.promise(3, None)
        with pytest.raises(RosterError):
            guard.agree(CHOICE)
        with pytest.raises(RosterError):
            guard.vote(CHOICE, agrees("abc", CHOICE))

    def test_keeps_its_vote_through_later_ballots(self):
        guard = self.GUARD.promise(2, None).vote(CHOICE, agrees("ab", CHOICE)).promise(3, None)
        assert guard.voted.choice == CHOICE


def approved(names, *, by, needed=2, at=NOW, epoch=b"", of=ABC, lowers_to=None, stand=None, join=True):
    """Return a plan that was approved on the replicas in `by`, with a join statement from every new guard."""
    said = Approval(of.id.hash, machines(names), needed, at, lowers_to, stand)
    new = [member for member in members(names) if epoch != of.epoch or not of.has(member)]
    plan = Plan(members(names), needed, epoch, lowers_to)
    return ApprovedPlan(plan, tuple(sign(name)(said) for name in by), joins(of, *new, epoch=epoch) if join else ())


class TestApprovals:
    SHARES = first("abcde", 4, epoch=b"one")

    def check(self, what, of=ABC, now=NOW, stand=AT.hrs):
        check_approved(what, of, now, {"a": stand})

    def refuses(self, why, what, **more):
        with pytest.raises(RosterError, match=why):
            self.check(what, **more)

    def test_one_approval_is_enough_with_whole_keys(self):
        self.check(approved("abd", by="a"))
        self.refuses("0 of 1 approvals", approved("abd", by=""))

    def test_approval_by_non_member_or_for_another_roster_is_ignored(self):
        self.refuses("0 of 1 approvals", approved("abd", by="d"))
        self.refuses("0 of 1 approvals", approved("abd", by="a", of=ABD), of=ABC)

    def test_approval_applies_only_to_the_approved_hosts(self):
        other = approved("acd", by="a")
        self.refuses("0 of 1 approvals", replace(approved("abd", by=""), approvals=other.approvals))

    def test_expired_or_future_approval_is_ignored(self):
        for at in (NOW - APPROVED_SECONDS - 1, NOW + APPROVED_SECONDS + 1):
            self.refuses("0 of 1 approvals", approved("abd", by="a", at=at))
            self.check(approved("abd", by="a", at=at), now=None)

    def test_dealing_shares_to_new_hosts_needs_threshold_of_approvals(self):
        plan = {"needed": 4, "epoch": b"two", "of": self.SHARES}
        self.refuses("3 of 4 approvals", approved("abcdf", by="abc", **plan), of=self.SHARES)
        self.refuses("1 of 4 approvals", approved("abcdf", by="aaaa", **plan), of=self.SHARES)
        self.check(approved("abcdf", by="abcd", **plan), of=self.SHARES)

    def test_one_approval_is_enough_for_same_hosts_unless_threshold_drops(self):
        same = machines("abcde")
        assert approvals_needed(self.SHARES, same, 4, lowers=False) == 1
        assert approvals_needed(self.SHARES, same, 3, lowers=False) == 4

    def test_watermark_reset_needs_every_approval_and_an_unchanged_watermark(self):
        lower = {"lowers_to": NEVER, "stand": AT.hrs}
        self.refuses("2 of 3 approvals", approved("abc", by="ab", **lower))
        self.check(approved("abc", by="abc", **lower))
        self.refuses("2 of 3 approvals", approved("abc", by="abc", **lower), now=None, stand=hrs(6, 0, 3))

    def test_new_guard_needs_a_valid_join_statement(self):
        plan = approved("abd", by="a", join=False)
        self.refuses("d: not ready", plan)
        invented = sign("a")(JoinStatement(ABC.id.hash, member("d")))
        self.refuses("d: not ready", replace(plan, joins=(invented,)))
        self.refuses("d: not ready", replace(plan, joins=joins(ABC, member("d", 1))))
        self.refuses("d: not ready", replace(plan, joins=joins(ABC, member("d"), epoch=b"other")))

    def test_duplicate_replica_id_is_rejected(self):
        d = replace(member("d"), id="b")
        self.refuses(
            "proposed membership is invalid",
            ApprovedPlan(Plan((*members("ab"), d), 2), approved("abd", by="a").approvals),
        )


def elected(roster, before, by="ab", ballot=2):
    return MembershipProof(before, roster, ballot, votes(by, Choice(ballot, roster)))


class TestMembershipProof:
    THIRD = following(ABD, "abd", Watermark(hrs(7, 0, 3), precommit(7)))

    def test_requires_a_quorum_of_votes_in_one_ballot(self):
        elected(ABD, ABC).check(ABC)
        for too_few in ("a", "aa", "ad"):
            with pytest.raises(RosterError, match="too few votes"):
                elected(ABD, ABC, by=too_few).check(ABC)
        mixed = (*votes("a", Choice(2, ABD)), *votes("b", Choice(3, ABD)), *agrees("c", CHOICE))
        with pytest.raises(RosterError, match="too few votes"):
            MembershipProof(ABC, ABD, 2, mixed).check(ABC)

    def test_brings_a_lagging_guard_to_the_latest_roster(self):
        last = elected(self.THIRD, ABD)
        next_one = elected(ABD, ABC)
        assert follow(ABC, [last, next_one]) == (next_one, last)
        above = Watermark(hrs(9, 0, 3), precommit(9))
        assert [watermark_after_install(stand, (ABD, self.THIRD)) for stand in (AT, above)] == [
            self.THIRD.begins,
            above,
        ]

    def test_never_leads_to_an_earlier_or_unrelated_roster(self):
        for known in (self.THIRD, ACD):
            with pytest.raises(RosterError, match="no successor of"):
                follow(known, [elected(ABD, ABC), elected(self.THIRD, ABD)])

    def test_is_checked_against_the_guards_own_roster(self):
        """The hash of an initial roster does not cover the quorum size."""
        alone = replace(ABC, needed=1)
        assert alone.id == ABC.id
        with pytest.raises(RosterError, match="too few votes"):
            follow(ABC, [elected(ABD, alone, by="a")])


def test_statements_of_progress_are_verified_but_not_cached():
    signed = signs(bytes(32))(GuardProgress(b"file", b"boot", 1))
    before = _verify_once.cache_info()
    assert read(signed, GuardProgress, b"file").sequence == 1
    with pytest.raises(RosterError, match="not validly signed"):
        read(replace(signed, signature=bytes(64)), GuardProgress, b"file")
    assert _verify_once.cache_info() == before
