"""Forwarded requests: which refusals reach the node, which repeats are answered locally, and overload limits."""

import pytest

from cmkms.common.reports import RejectedBecause
from cmkms.keys.state_file import SignState
from cmkms.privval.messages import encode_request
from cmkms.signing.answers import Rejected, Signed
from cmkms.signing.forwarder import MAX_SERVED
from cmkms.signing.messages import NotLeader
from cmkms.signing.pending_votes import hrs_and_sign_bytes
from cmkms.signing.route_types import LocalLeader
from tests.support.votes import KEY, NIL, precommit, prevote, proposal
from tests.unit.signing.routed_signer import FAR, RoutedSigner, answer_to, forward_of

FINAL = {
    RejectedBecause.CONFLICT,
    RejectedBecause.REGRESSION,
    RejectedBecause.BLOCKED,
    RejectedBecause.SPLIT,
    RejectedBecause.TIMESTAMP_DIFFERS,
    RejectedBecause.CEILING,
    RejectedBecause.OTHER_NODE,
}
"""Refusals that the guards decided, which are final and may be passed to a node."""


class TestRefusals:
    """A node never retries a refused request."""

    @pytest.mark.parametrize("because", [reason for reason in RejectedBecause if reason not in FINAL])
    def test_errors_between_replicas_are_retried_and_never_reach_the_node(self, because):
        far = RoutedSigner(FAR)
        asked = far.ask(prevote())
        for _ in range(3):
            far.answer(Rejected(because, "not here"))
            far.clock.advance(0.1)
        assert asked.answers == []
        assert len(far.forwards) == 4
        far.answer(answer_to(prevote()))
        assert isinstance(asked.answer, Signed)

    @pytest.mark.parametrize("because", [reason for reason in RejectedBecause if reason in FINAL])
    def test_refusal_by_the_guards_is_passed_on_immediately(self, because):
        far = RoutedSigner(FAR)
        asked = far.ask(prevote())
        far.answer(Rejected(because, "so the guards say"))
        assert asked.answer == Rejected(because, "so the guards say")

    def test_follower_explains_an_export_without_quoting_the_leader(self):
        far = RoutedSigner(FAR, custody_problem="the key was exported")
        asked = far.ask(prevote(10))
        far.answer(Rejected(RejectedBecause.BLOCKED, '"text from the leader"'))
        assert asked.answer.description == "height 10 is skipped because the key was exported"


class TestRepeats:
    """Requests that repeat the last signature known to this replica."""

    @staticmethod
    def knowing(request):
        routed = RoutedSigner(FAR)
        hrs, sign_bytes = hrs_and_sign_bytes(request)
        routed.signatures.learn(SignState(hrs, sign_bytes, KEY.sign(sign_bytes)))
        return routed

    def test_only_the_leader_signs_an_extension(self):
        """A follower's last signature may be stale, and a new extension must not be signed for a past height."""
        routed = self.knowing(precommit(extension=b"of before"))
        asked = routed.ask(precommit(extension=b"another"))
        assert asked.answers == []
        assert routed.key.signed == []
        assert len(routed.forwards) == 1

    @pytest.mark.parametrize(
        "request_",
        [prevote(), precommit(block=NIL), precommit(extension=b"e", skip=True)],
        ids=["prevote", "nil", "skip"],
    )
    def test_repeated_request_without_extension_is_answered_locally(self, request_):
        routed = self.knowing(request_)
        asked = routed.ask(request_)
        assert isinstance(asked.answer, Signed)
        assert asked.answer.replayed
        assert routed.forwards == []

    @pytest.mark.parametrize("request_", [prevote(), proposal()], ids=["vote", "proposal"])
    def test_signature_that_arrives_while_guards_decide_overrides_their_refusal(self, request_):
        routed = RoutedSigner(LocalLeader())
        asked = routed.ask(request_)
        hrs, sign_bytes = hrs_and_sign_bytes(request_)
        routed.signatures.learn(SignState(hrs, sign_bytes, KEY.sign(sign_bytes)))
        routed.quorum.accept(hrs_and_sign_bytes(prevote(hrs.height + 1))[1])
        routed.quorum.decide()
        assert asked.answer.replayed

    def test_leader_answers_repeated_request_with_extension(self):
        routed = self.knowing(precommit(extension=b"of before"))
        routed.change_route(LocalLeader())
        assert isinstance(routed.ask(precommit(extension=b"another")).answer, Signed)


class TestOverload:
    @pytest.mark.parametrize("before", [0, 10 * MAX_SERVED])
    def test_flood_from_one_replica_does_not_block_another(self, before):
        here = RoutedSigner(LocalLeader())
        for rpc in range(10 * MAX_SERVED + 1):
            if rpc == before:
                here.signer.serve("node-1", forward_of(encode_request(prevote(10)), rpc=7))
            here.signer.serve("node-2", forward_of(encode_request(prevote(10)), rpc=rpc))
        here.quorum.decide()
        (answered,) = [reply.answer for member, reply in here.replies if member == "node-1"]
        assert isinstance(answered, Signed)

    def test_oldest_requests_are_dropped_at_the_limit(self):
        here = RoutedSigner(LocalLeader())
        for rpc in range(MAX_SERVED + 3):
            here.signer.serve("node-2", forward_of(encode_request(prevote(10)), rpc=rpc))
        assert [(reply.rpc, reply.answer) for _, reply in here.replies] == [(n, NotLeader("", 0)) for n in range(3)]
        here.quorum.decide()
        signed = [reply.rpc for _, reply in here.replies if isinstance(reply.answer, Signed)]
        assert signed == list(range(3, MAX_SERVED + 3))
