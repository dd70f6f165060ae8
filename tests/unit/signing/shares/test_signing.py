"""FROST threshold signing: RFC 9591 vectors, thresholds, faulty signers and single-use nonces."""

import itertools
from copy import copy

import pytest
from nacl import bindings
from nacl.signing import VerifyKey

from cmkms.signing.shares.cosigner import DEALT, Cosigner
from cmkms.signing.shares.frost import Commitment, Signatory, Signing, draw_nonces
from cmkms.signing.shares.group import ED25519
from tests.support.share_holders import Holders, verify

MESSAGE = b"a vote"
OTHER = b"another vote"


def test_signing_matches_rfc_9591_vectors():
    """Appendix E.1, FROST(Ed25519, SHA-512)."""
    key = "15d21ccd7ee42959562fc8aa63224c8851fb3ec85a3faf66040d380fb9738673"
    shares = {
        1: "929dcc590407aae7d388761cddb0c0db6f5627aea8e217f4a033f2ec83d93509",
        3: "d3cb090a075eb154e82fdb4b3cb507f110040905468bb9c46da8bdea643a9a02",
    }
    randomness = {
        1: "0fd2e39e111cdc266f6c0f4d0fd45c947761f1f5d3cb583dfcb9bbaf8d4c9fec"
        "69cd85f631d5f7f2721ed5e40519b1366f340a87c2f6856363dbdcda348a7501",
        3: "86d64a260059e495d0fb4fcc17ea3da7452391baa494d4b00321098ed2a0062f"
        "13e6b25afb2eba51716a9a7d44130c0dbae0004a9ef8d7b5550c8a0e07c61775",
    }
    commitments = {
        1: "b5aa8ab305882a6fc69cbee9327e5a45e54c08af61ae77cb8207be3d2ce13de3"
        "67e98ab55aa310c3120418e5050c9cf76cf387cb20ac9e4b6fdb6f82a469f932",
        3: "cfbdb165bd8aad6eb79deb8d287bcc0ab6658ae57fdcc98ed12c0669e90aec91"
        "7487bc41a6e712eea2f2af24681b58b1cf1da278ea11fe4e8b78398965f13552",
    }
    signature_shares = {
        1: "001719ab5a53ee1a12095cd088fd149702c0720ce5fd2f29dbecf24b7281b603",
        3: "bd86125de990acc5e1f13781d8e32c03a9bbd4c53539bbc106058bfd14326007",
    }
    signature = (
        "36282629c383bb820a88b71cae937d41f2f2adfcc3d02e55507e2fb9e2dd3cbe"
        "bd9d2b0844e49ae0f3fa935161e1419aab7b47d21a37ebeae1f17d4987b3160b"
    )
    secrets = {at: bytes.fromhex(share) for at, share in shares.items()}
    nonces = {}
    for at, share in secrets.items():
        source = iter((bytes.fromhex(randomness[at][:64]), bytes.fromhex(randomness[at][64:])))
        nonces[at] = draw_nonces(share, lambda _size, source=source: next(source))
        assert b"".join(nonces[at].commitment).hex() == commitments[at]
    signing = Signing(bytes.fromhex(key), b"test", tuple(Signatory(at, nonces[at].commitment) for at in nonces))
    made = {at: signing.share(at, nonces[at], secrets[at]) for at in nonces}
    assert {at: share.hex() for at, share in made.items()} == signature_shares
    assert signing.signature(made.values()).hex() == signature


@pytest.mark.parametrize(("count", "threshold"), [(3, 2), (5, 4)])
def test_every_threshold_subset_of_holders_can_sign(count, threshold):
    holders = Holders(count, threshold)
    for members in itertools.combinations(holders.epochs, threshold):
        collection = holders.collect(MESSAGE)
        assert collection.start_attempt(members[1:]) is None
        attempt = collection.start_attempt(members)
        for member in members:
            assert not collection.signatures
            assert collection.add_shares(attempt, member, holders.shares(attempt, member)) == ()
        (signature,) = collection.signatures
        VerifyKey(holders.epoch.group_key).verify(MESSAGE, signature)


def test_too_few_shares_yield_no_valid_signature():
    holders = Holders(3, 2)
    nonces = draw_nonces(holders.epoch.secret_share)
    signing = Signing(holders.epoch.group_key, MESSAGE, (Signatory(1, nonces.commitment),))
    alone = signing.signature([signing.share(1, nonces, holders.epoch.secret_share)])
    assert not verify(holders.epoch)(MESSAGE, alone)


def test_invalid_share_is_blamed_on_its_replica_and_others_sign():
    holders = Holders(3, 2)
    strange = Holders(3, 2)
    collection = holders.collect(MESSAGE)
    attempt = collection.start_attempt("abc")
    collection.add_shares(attempt, "a", holders.shares(attempt, "a"))
    assert collection.add_shares(attempt, "b", holders.shares(attempt, "b", strange.epochs)) == ("b",)
    other = collection.start_attempt("abc")
    assert other.members == ("a", "c")
    for member in other.members:
        collection.add_shares(other, member, holders.shares(other, member))
    assert collection.signatures


ORDER_OF_TWO = b"\xec" + b"\xff" * 30 + b"\x7f"
"""The curve point (0, -1), which is its own negative."""


@pytest.mark.parametrize(
    "hiding",
    [
        bytes(32),
        ORDER_OF_TWO,
        bindings.crypto_core_ed25519_add(ED25519.base(ED25519.scalar(9)), ORDER_OF_TWO),
    ],
    ids=["order 4", "order 2", "partly of order 2"],
)
def test_commitment_not_of_prime_order_is_blamed_on_its_replica(hiding):
    holders = Holders(3, 2)
    holders.stock.forget("b")
    holders.stock.add("b", [Commitment(hiding, ED25519.base(ED25519.scalar(5)))])
    collection = holders.collect(MESSAGE)
    attempt = collection.start_attempt("abc")
    assert holders.shares(attempt, "a") == ()
    assert collection.add_shares(attempt, "a", ()) == ("b",)
    assert {*collection.start_attempt("abc").members} == {"a", "c"}


def test_unresponsive_replica_is_replaced_by_another():
    holders = Holders(3, 2)
    collection = holders.collect(MESSAGE)
    first = collection.start_attempt("abc")
    collection.add_shares(first, "a", holders.shares(first, "a"))
    second = collection.start_attempt("abc")
    assert (first.members, second.members) == (("a", "b"), ("a", "c"))
    assert collection.start_attempt("abc") is None
    # A late share still completes the attempt that it belongs to.
    collection.add_shares(first, "b", holders.shares(first, "b"))
    assert collection.signatures


class TestNonces:
    def test_repeated_request_gets_the_same_shares(self):
        holders = Holders(3, 2)
        attempt = holders.collect(MESSAGE, OTHER).start_attempt("ab")
        first = holders.shares(attempt, "b")
        assert len(first) == 2
        assert holders.shares(attempt, "b") == first

    def test_nonce_pair_is_bound_to_one_message_and_signer_list(self):
        holders = Holders(3, 2)
        attempt = holders.collect(MESSAGE).start_attempt("ab")
        assert holders.shares(attempt, "b")
        (signatories,) = attempt.signatories
        other_list = (Signatory(1, holders.stock.take("a")), signatories[1])
        for signing in (
            Signing(holders.epoch.group_key, OTHER, signatories),
            Signing(holders.epoch.group_key, MESSAGE, other_list),
        ):
            assert holders.cosigners["b"].shares("a", holders.epochs["b"], [signing]) == ()

    def test_nonce_pair_cannot_sign_two_messages_in_one_request(self):
        holders = Holders(3, 2)
        (signatories,) = holders.collect(MESSAGE).start_attempt("ab").signatories
        both = [Signing(holders.epoch.group_key, message, signatories) for message in (MESSAGE, OTHER)]
        assert holders.cosigners["b"].shares("a", holders.epochs["b"], both) == ()

    def test_nonces_are_bound_to_one_leader_and_session(self):
        holders = Holders(3, 2)
        attempt = holders.collect(MESSAGE).start_attempt("ab")
        cosigner = holders.cosigners["b"]
        epoch = holders.epochs["b"]
        cosigner.deal("c", epoch)
        assert cosigner.shares("c", epoch, attempt.signings) == ()
        cosigner.forget("a")
        cosigner.deal("a", epoch)
        assert cosigner.shares("a", epoch, attempt.signings) == ()

    def test_pregenerated_nonces_are_discarded_when_a_session_ends(self):
        epoch = Holders(3, 2).epoch
        cosigner = Cosigner()
        cosigner.draw_ahead(epoch)
        before = copy(cosigner._pregenerated)
        cosigner.forget("c")
        assert not {nonces.commitment for nonces in before} & {*cosigner.deal("a", epoch)}

    def test_used_nonces_are_replaced(self):
        holders = Holders(3, 2)
        cosigner = holders.cosigners["b"]
        epoch = holders.epochs["b"]
        assert cosigner.deal("a", epoch) == ()
        holders.shares(holders.collect(MESSAGE, OTHER).start_attempt("ab"), "b")
        assert len(cosigner.deal("a", epoch)) == 2
        assert len(cosigner.deal("c", epoch)) == DEALT

    def test_nonces_are_hidden_in_repr(self):
        epoch = Holders(3, 2).epoch
        assert repr(draw_nonces(epoch.secret_share)) == "Nonces()"
