"""Bugs on the way back: who is told what, and what a signature is said to be over."""

from cmkms.core.votes.values import SignedMsgType
from cmkms.privval.messages import SignVoteRequest
from cmkms.signing import answers, pending_votes, released_signatures, signer
from cmkms.signing.answers import Rejected, RejectedBecause
from cmkms.signing.keys import UnsharedKey
from cmkms.signing.signer import Signer
from tests.sim.mutations.bug import seeds


@seeds("a late result is never sent on another request or connection")
def answer_on_another_connection(product):
    """The reply for one waiter goes to another."""
    conclude = Signer._respond

    def to_the_first(signer, pending, answer):
        first = next(iter(signer._pending), pending)
        pending.answer, first.answer = first.answer, pending.answer
        conclude(signer, pending, answer)

    product.setattr(Signer, "_respond", to_the_first)


@seeds("vote extensions only after the non-nil precommit was released")
def sign_an_extension_for_nil(product):
    """The extension of a nil precommit is signed."""

    def wants(request):
        return isinstance(request, SignVoteRequest) and request.vote.type is SignedMsgType.PRECOMMIT

    product.setattr(signer, "wants_extension", wants)
    product.setattr(answers, "wants_extension", wants)


@seeds("sign the requester's own extension")
def share_an_extension(product):
    """Whoever shares a vote gets the first one's extension signature."""
    extend, made = UnsharedKey.sign_extension, {}

    def shared(key, request, granted, signature, take):
        extend(key, request, granted, signature, lambda own: take(made.setdefault(granted, own)))

    product.setattr(UnsharedKey, "sign_extension", shared)


@seeds("HELD: answer with the stored timestamp")
def sign_what_was_asked(product):
    """The bytes that were asked for are signed, and not those that were granted."""

    def asked(signer, wanted, granted):
        # The second lock is open, too: the key itself asks for the answers of the guards.
        signer._key._key._sign(wanted.asked, lambda signature: signer._release(wanted, granted.sign_bytes, signature))

    product.setattr(Signer, "_sign", asked)


@seeds("a byte-identical repeat is answered from it")
def know_a_repeat_by_its_place(product):
    """What is asked at the last released place is answered with its signature."""
    known = released_signatures.Signatures.same_vote

    def by_place(signatures, hrs, sign_bytes):
        last = signatures.last
        return (last.sign_bytes or b"") if last is not None and last.hrs == hrs else known(signatures, hrs, sign_bytes)

    product.setattr(released_signatures.Signatures, "same_vote", by_place)


@seeds("for proposals: identical bytes are answered, another timestamp is an error")
def let_proposals_share_a_flight(product):
    """A proposal is answered with the signature of one with another time."""
    product.setattr(pending_votes.PendingVote, "may_differ_in_timestamp", True)


@seeds("transient trouble is never answered with an error by default")
def tell_a_node_of_an_outage(product):
    """A request that has no way now is refused."""
    place = Signer._route_request

    def refuse(signer, pending):
        place(signer, pending)
        if pending in signer._pending and pending.vote is None and pending.route is None:
            signer._respond(pending, Rejected(RejectedBecause.OUTAGE, "no majority answers"))

    product.setattr(Signer, "_route_request", refuse)
