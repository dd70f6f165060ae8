"""Request routing: signing locally, forwarding to the leader directly or via a third replica, or holding."""

import pytest
from msgspec.structs import replace

from cmkms.common.reports import RejectedBecause
from cmkms.core.votes.signbytes import parse_sign_bytes, vote_sign_bytes
from cmkms.signing.answers import Rejected, Signed
from cmkms.signing.route_types import LocalLeader, ViaPeer
from cmkms.signing.signer import HANG_UP_AFTER_SECONDS, REFUSE_AFTER_SECONDS
from tests.support.votes import BLOCK_B, CHAIN, KEY, NIL, at, is_signature, precommit, prevote, proposal
from tests.unit.signing.routed_signer import CUT_OFF, ELECTION, FAR, THIRD, RoutedSigner, answer_to, request_in

NIL_PRECOMMIT = precommit(block=NIL)


@pytest.fixture
def far():
    """A follower whose leader is node-1."""
    return RoutedSigner(FAR)


@pytest.fixture
def here():
    return RoutedSigner(LocalLeader())


@pytest.fixture
def nowhere():
    return RoutedSigner(ELECTION)


class TestLocal:
    def test_wrong_chain_is_refused_without_forwarding(self, far):
        asked = far.ask(prevote(chain="other-1"))
        assert isinstance(asked.answer, Rejected)
        assert asked.answer.because is RejectedBecause.UNKNOWN_CHAIN
        assert far.sent == []


class TestForwarding:
    def test_leader_gets_the_request_unchanged(self, far):
        request = precommit(extension=b"prices")
        far.ask(request)
        ((member, forward),) = far.forwards
        assert (member, forward.target, forward.hops, forward.key_id) == ("node-1", "node-1", 1, CHAIN)
        assert request_in(forward) == request

    def test_signature_is_relayed(self, far):
        asked = far.ask(precommit(extension=b"prices"))
        far.answer(answer_to(precommit(extension=b"prices")))
        assert isinstance(asked.answer, Signed)
        assert asked.answer.sign_bytes == vote_sign_bytes(CHAIN, precommit(extension=b"prices").vote)
        assert is_signature(asked.answer.sign_bytes, asked.answer.signature)
        assert asked.answer.extension_signature

    def test_vote_carries_the_timestamp_that_was_signed(self, far):
        asked = far.ask(prevote(seconds=9))
        far.answer(answer_to(prevote(seconds=1)))
        assert isinstance(asked.answer, Signed)
        assert parse_sign_bytes(asked.answer.sign_bytes).timestamp == at(1)


class TestVerification:
    """A follower verifies the leader's reply before passing it on."""

    FALSE = (
        ("another block", prevote(), answer_to(prevote(block=BLOCK_B))),
        ("nil", prevote(), answer_to(prevote(block=NIL))),
        ("another height", prevote(10), answer_to(prevote(11))),
        ("another round", prevote(10, 0), answer_to(prevote(10, 1))),
        ("another step", prevote(), answer_to(precommit())),
        ("a proposal", prevote(), answer_to(proposal())),
        ("another chain", prevote(), answer_to(prevote(chain="other-1"))),
        ("a proposal at another time", proposal(seconds=1), answer_to(proposal(seconds=2))),
        ("a false signature", prevote(), replace(answer_to(prevote()), signature=bytes(64))),
        ("no signature", prevote(), replace(answer_to(prevote()), signature=b"")),
        ("garbage", prevote(), Signed(b"garbage", KEY.sign(b"garbage"), b"", replayed=False)),
        ("no extension signature, and another block", precommit(extension=b"x"), answer_to(precommit(block=BLOCK_B))),
        ("a false extension signature", precommit(extension=b"x"), answer_to(precommit(extension=b"y"))),
        ("an extension on nil", NIL_PRECOMMIT, replace(answer_to(NIL_PRECOMMIT), extension_signature=bytes(64))),
    )  # fmt: skip

    @pytest.mark.parametrize(("asked_for", "false"), [case[1:] for case in FALSE], ids=[case[0] for case in FALSE])
    def test_invalid_reply_is_ignored_and_a_later_valid_one_is_used(self, asked_for, false):
        routed = RoutedSigner(FAR)
        asked = routed.ask(asked_for)
        routed.answer(false)
        assert asked.answers == []
        assert routed.signatures.last is None
        routed.clock.advance(0.1)
        assert len(routed.forwards) == 2
        routed.answer(answer_to(asked_for))
        assert len(asked.answers) == 1

    def test_follower_signs_the_extension_of_a_precommit_that_the_leader_returned_without_one(self, far):
        asked = far.ask(precommit(extension=b"x"))
        far.answer(answer_to(precommit()))
        assert asked.answers == [answer_to(precommit(extension=b"x"))]

    def test_refusal_that_the_guards_do_not_confirm_is_ignored(self, far):
        """A node treats a refusal as final, so a sole validator would halt permanently."""
        far.barred = False
        asked = far.ask(prevote())
        far.answer(Rejected(RejectedBecause.CONFLICT, "it says"))
        assert asked.answers == []
        far.clock.advance(0.1)
        far.answer(answer_to(prevote()))
        assert len(asked.answers) == 1

    def test_duplicate_reply_is_delivered_once(self, far):
        asked = far.ask(prevote())
        far.answer(answer_to(prevote()))
        far.answer(answer_to(prevote()))
        assert len(asked.answers) == 1


class TestRouteChanges:
    def test_new_leader_gets_the_request_immediately(self, far):
        asked = far.ask(prevote())
        far.change_route(ViaPeer("node-2", "node-2", 4))
        assert [member for member, _ in far.forwards] == ["node-1", "node-2"]
        far.answer(answer_to(prevote()), member="node-2")
        assert len(asked.answers) == 1

    def test_replica_signs_pending_request_when_it_becomes_leader(self, far):
        asked = far.ask(prevote())
        far.change_route(LocalLeader())
        far.quorum.decide()
        assert isinstance(asked.answer, Signed)

    def test_former_leader_does_not_sign_a_vote_granted_after_it_stepped_down(self, here):
        asked = here.ask(prevote())
        here.change_route(FAR)
        here.quorum.decide()
        assert asked.answers == []
        assert here.key.signed == []
        assert here.signer.pending_vote_count == 0


class TestDetour:
    """The leader is connected but not responding."""

    @pytest.fixture
    def late(self, far):
        far.routes.round = THIRD
        far.ask(prevote())
        far.clock.advance(HANG_UP_AFTER_SECONDS)
        return far

    def test_pending_request_is_also_sent_through_a_third_replica(self, late):
        assert [(member, forward.target, forward.hops) for member, forward in late.forwards] == [
            ("node-1", "node-1", 1),
            ("node-2", "node-1", 2),
        ]


class TestNoLeader:
    """A temporary outage must not become a refusal."""

    def test_request_is_held_until_there_is_a_leader(self, nowhere):
        asked = nowhere.ask(prevote())
        nowhere.clock.advance(1000)
        assert asked.answers == []
        assert nowhere.disconnected == []
        nowhere.change_route(FAR)
        nowhere.answer(answer_to(prevote()))
        assert len(asked.answers) == 1


class TestDisconnecting:
    """A partitioned replica disconnects from its node, so that the node tries another replica."""

    def test_disconnects_after_the_timeout(self):
        routed = RoutedSigner(CUT_OFF)
        routed.ask(prevote())
        routed.clock.advance(HANG_UP_AFTER_SECONDS - 0.01)
        assert routed.disconnected == []
        routed.clock.advance(0.1)
        assert routed.disconnected == [prevote()]

    def test_stays_connected_during_an_election(self, nowhere):
        nowhere.ask(prevote())
        nowhere.clock.advance(60)
        assert nowhere.disconnected == []


class TestRefusing:
    """With `on_outage = "refuse"`, a held request fails after 2.5 s."""

    @pytest.mark.parametrize("to", [ELECTION, CUT_OFF])
    def test_error_contains_the_reason(self, to):
        routed = RoutedSigner(to, refuse_after=REFUSE_AFTER_SECONDS)
        asked = routed.ask(prevote())
        routed.clock.advance(2.4)
        assert asked.answers == []
        routed.clock.advance(0.2)
        assert asked.answer == Rejected(RejectedBecause.OUTAGE, str(to.why))
