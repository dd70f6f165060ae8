"""Seeded bugs in responding to nodes: who receives which response, and what its signature covers."""

from functools import partial

from cmkms.common.reports import RejectedBecause
from cmkms.core.votes.values import SignedMsgType
from cmkms.privval.messages import SignVoteRequest
from cmkms.signing import answers, last_signature, pending_votes, signer
from cmkms.signing.answers import Rejected
from cmkms.signing.signer import Signer
from cmkms.signing.signing_key import UnsharedKey
from tests.sim.mutations.bug import seeds


@seeds("a response goes only to its own request and connection")
def answer_on_another_connection(product):
    """The response to one pending request is sent to another."""
    conclude = Signer._respond

    def to_the_first(signer, pending, answer):
        first = next(iter(signer._pending), pending)
        pending.answer, first.answer = first.answer, pending.answer
        conclude(signer, pending, answer)

    product.setattr(Signer, "_respond", to_the_first)


@seeds("a vote extension is signed only with a non-nil precommit")
def sign_an_extension_for_nil(product):
    """A vote extension is signed for a nil precommit."""

    def wants(request):
        return isinstance(request, SignVoteRequest) and request.vote.type is SignedMsgType.PRECOMMIT

    product.setattr(signer, "wants_extension", wants)
    product.setattr(answers, "wants_extension", wants)


@seeds("each requester's own extension is signed")
def share_an_extension(product):
    """All requests for the same vote receive the first request's extension signature."""
    extend = UnsharedKey.sign_extension
    made = {}

    def shared(key, request, granted, signature, take):
        extend(key, request, granted, signature, lambda own: take(made.setdefault(granted, own)))

    product.setattr(UnsharedKey, "sign_extension", shared)


@seeds("after STORED, the stored timestamp is signed and returned")
def sign_what_was_asked(product):
    """The requested bytes are signed instead of the bytes that the guards granted."""

    def asked(signer, vote, granted):
        # Also bypass the second line of defense: the key's own check of the guards' replies.
        signer._key._key._sign(vote.requested_bytes, partial(signer._issue, vote, granted.sign_bytes))

    product.setattr(Signer, "_sign", asked)


@seeds("only a repeat of the same vote receives the last signature")
def match_a_repeat_by_hrs_only(product):
    """Any request at the last signed HRS receives that HRS's signature."""
    known = last_signature.Signatures.signed_variant

    def by_place(signatures, hrs, sign_bytes):
        last = signatures.last
        return (last.sign_bytes or b"") if last is not None and last.hrs == hrs else known(signatures, hrs, sign_bytes)

    product.setattr(last_signature.Signatures, "signed_variant", by_place)


@seeds("a proposal is repeated only if its bytes, including the timestamp, are identical")
def merge_different_proposals(product):
    """A proposal receives the signature of a proposal with a different timestamp."""
    product.setattr(pending_votes.PendingVote, "may_differ_in_timestamp", True)


@seeds("by default, a transient outage holds a request instead of refusing it")
def tell_a_node_of_an_outage(product):
    """A request that cannot be routed immediately is refused."""
    place = Signer._route_request

    def refuse(signer, pending):
        place(signer, pending)
        if pending in signer._pending and pending.vote is None and pending.route is None:
            signer._respond(pending, Rejected(RejectedBecause.OUTAGE, "no majority answers"))

    product.setattr(Signer, "_route_request", refuse)
