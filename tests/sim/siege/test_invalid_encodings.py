"""Check that no message or file can bring an invalid scalar or point into a computation.

Each test draws fresh valid values, and replaces one with every class of invalid encoding in turn.
`test_recovery_key.py` does the same for deposits.
"""

import json
from base64 import b64decode, b64encode
from dataclasses import replace
from functools import reduce

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import structs
from nacl.public import PublicKey, SealedBox

from cmkms.cli.migration.keys import public_key_of
from cmkms.cli.migration.signers import ForeignChain
from cmkms.config.home import Home
from cmkms.secrets.curve import G2, agree, agreed, fits, key_part
from cmkms.signing.shares import dkg
from cmkms.signing.shares.dkg import DealingSession, Failed, plan_first, plan_next
from cmkms.signing.shares.epoch import split_key
from cmkms.signing.shares.frost import Signatory, Signing, draw_nonces
from cmkms.signing.shares.group import ED25519
from cmkms.signing.shares.shamir import value_at
from cmkms.signing.shares.store import KeyMarker, ShareStore
from tests.sim.siege.invalid_values import ORDERS, invalid_points, invalid_scalars
from tests.support.guard_records import SIGNERS
from tests.support.share_holders import Holders
from tests.support.sharing_cluster import CHAIN, SharingCluster

MESSAGE = b"a vote"
NOT_A_SCALAR = "not a scalar"
NOT_AN_ELEMENT = "not an element of the group"
each_group = pytest.mark.parametrize("group", [ED25519, G2], ids=["Ed25519", "BLS12-381"])


class TestDecoders:
    @each_group
    @settings(max_examples=10)
    @given(data=st.data())
    def test_only_the_canonical_encoding_is_accepted(self, group, data):
        order, endianness = ORDERS[group]
        scalar = data.draw(st.integers(1, order - 1)).to_bytes(32, endianness)
        point = group.base(group.decode_scalar(scalar))
        assert group.decode_element(point) == point
        for invalid in invalid_scalars(group, scalar):
            with pytest.raises(ValueError, match=NOT_A_SCALAR):
                group.decode_scalar(invalid)
        for invalid in invalid_points(group, point):
            with pytest.raises(ValueError, match=NOT_AN_ELEMENT):
                group.decode_element(invalid)

    @given(st.binary(min_size=32, max_size=32))
    def test_decoding_within_a_multiplication_is_as_strict(self, data):
        def outcome(function):
            try:
                return function()
            except ValueError:
                return None

        factor = ED25519.hash_to_scalar(data)
        separately = outcome(lambda: ED25519.scale(factor, ED25519.decode_element(data)))
        assert outcome(lambda: ED25519.decode_and_scale(factor, data)) == separately

    @each_group
    def test_no_operation_yields_the_identity(self, group):
        zero = group.scalar(0)
        one = group.scalar(1)
        point = group.base(one)
        negative = group.base(group.subtract(zero, one))
        for operation, *operands in ((group.base, zero), (group.scale, zero, point), (group.combine, point, negative)):
            with pytest.raises(ValueError, match=NOT_AN_ELEMENT):
                operation(*operands)


class TestFiles:
    @staticmethod
    def reopen(folder, group, epoch):
        """Store an epoch, whose checksum then matches whatever it contains, and open the store again."""
        home = Home(folder)
        home.data_dir.mkdir(mode=0o700, exist_ok=True)
        ShareStore(home, CHAIN, KeyMarker(), group=group).stage(epoch)
        return ShareStore(home, CHAIN, KeyMarker(), group=group)

    @each_group
    @pytest.mark.parametrize(("field", "invalid"), [("secret_share", invalid_scalars), ("group_key", invalid_points)])
    def test_share_file_with_invalid_value_is_corrupt(self, tmp_path, group, field, invalid):
        epoch = split_key(group, group.random_scalar(), 2, "abc")["a"]
        for value in invalid(group, getattr(epoch, field)):
            store = self.reopen(tmp_path, group, replace(epoch, **{field: value}))
            assert (store.epochs, len(store.damage)) == ((), 1)

    @each_group
    def test_invalid_public_share_of_a_peer_does_not_cost_the_local_share(self, tmp_path, group):
        epoch = split_key(group, group.random_scalar(), 2, "abc")["a"]
        valid = {index: epoch.public_shares[index] for index in (1, 2)}
        for value in invalid_points(group, epoch.public_shares[3]):
            store = self.reopen(tmp_path, group, replace(epoch, public_shares=valid | {3: value}))
            assert store.epochs == (replace(epoch, public_shares=valid),)

    def test_horcrux_share_with_invalid_scalar_is_unreadable(self, tmp_path):
        original = min((SIGNERS / "horcrux-2of3").rglob("*_shard.json"))
        document = json.loads(original.read_text())
        file = tmp_path / "shard.json"
        chain = ForeignChain("Horcrux", tmp_path, key_type="ed25519")
        assert public_key_of(original, chain, bytes(32))
        for value in invalid_scalars(ED25519, b64decode(document["privateShard"])):
            file.write_text(json.dumps(document | {"privateShard": b64encode(value).decode()}))
            assert public_key_of(file, chain, bytes(32)) is None


def sessions_of(group, names, *, is_resharing):
    if not is_resharing:
        return {name: DealingSession(group, plan_first(bytes(32), 0, names, 2), name) for name in names}
    old = split_key(group, group.random_scalar(), 2, names)
    plan = plan_next(bytes(32), 0, old["a"], 2, names, names, 2)
    return {name: DealingSession(group, plan, name, old[name]) for name in names}


def deliver(sessions, step):
    """Deliver each sender's message for one step of the protocol, counting from 0."""
    for sender, session in sessions.items():
        for to, outbox in session.outbox.items():
            sessions[to].receive(sender, outbox[step])


def in_proof(field):
    return lambda message, value: structs.replace(message, proof=structs.replace(message.proof, **{field: value}))


def in_commitments(at):
    def put(deal, value):
        return structs.replace(deal, commitments=(*deal.commitments[:at], value, *deal.commitments[at + 1 :]))

    return put


def in_box(deal, value):
    return structs.replace(deal, sealed=SealedBox(PublicKey(deal.box)).encrypt(value))


DEAL = 1
CONFIRMATION = 2
SESSION_FIELDS = {
    "constant term": (DEAL, invalid_points, lambda deal, _: deal.commitments[0], in_commitments(0)),
    "coefficient": (DEAL, invalid_points, lambda deal, _: deal.commitments[1], in_commitments(1)),
    "share": (DEAL, invalid_scalars, lambda deal, to: SealedBox(to._decryption_key).decrypt(deal.sealed), in_box),
    "dealer's nonce": (DEAL, invalid_points, lambda deal, _: deal.proof.commitment, in_proof("commitment")),
    "dealer's response": (DEAL, invalid_scalars, lambda deal, _: deal.proof.response, in_proof("response")),
    "member's nonce": (CONFIRMATION, invalid_points, lambda said, _: said.proof.commitment, in_proof("commitment")),
    "member's response": (CONFIRMATION, invalid_scalars, lambda said, _: said.proof.response, in_proof("response")),
}
"""For each value: the step that carries it, its invalid encodings, and how to read and replace it."""


class TestDealing:
    @pytest.mark.parametrize("group", [ED25519, pytest.param(G2, marks=pytest.mark.slow)], ids=["Ed25519", "BLS12-381"])
    @pytest.mark.parametrize("is_resharing", [False, True], ids=["DKG", "resharing"])
    @pytest.mark.parametrize("field", SESSION_FIELDS)
    def test_invalid_value_is_blamed_on_its_sender(self, group, is_resharing, field):
        step, invalid, get, put = SESSION_FIELDS[field]
        is_scalar = invalid is invalid_scalars
        for number in range(len(invalid(group, group.scalar(1) if is_scalar else group.base(group.scalar(1))))):
            sessions = sessions_of(group, "ab", is_resharing=is_resharing)
            for earlier in range(step):
                deliver(sessions, earlier)
            message = dkg._MESSAGES.unpack(sessions["b"].outbox["a"][step])
            forged = put(message, invalid(group, get(message, sessions["a"]))[number])
            sessions["a"].receive("b", dkg._MESSAGES.write(forged))
            assert sessions["a"].result == Failed("b", NOT_A_SCALAR if is_scalar else NOT_AN_ELEMENT, "a")

    @each_group
    def test_dealer_that_deals_itself_zero_is_blamed(self, group):
        """Every value that it sends is valid, but its commitments add up to the identity at its own index."""
        sessions = sessions_of(group, "abc", is_resharing=True)
        secret = sessions["c"]._coefficients[0]
        index = group.scalar(3)
        sessions["c"]._coefficients[1] = group.multiply(group.subtract(group.scalar(0), secret), group.invert(index))
        deliver(sessions, 0)
        sessions["a"].receive("b", sessions["b"].outbox["a"][DEAL])
        sessions["a"].receive("c", sessions["c"].outbox["a"][DEAL])
        assert sessions["a"].result == Failed("c", NOT_AN_ELEMENT, "a")

    @each_group
    def test_last_dealer_cannot_make_the_identity_its_public_share(self, group):
        sessions = sessions_of(group, "abc", is_resharing=False)
        # The attacker learns these two values by waiting for the other dealers.
        received = [value_at(group, sessions[name]._coefficients, 3) for name in "ab"]
        total = reduce(group.add, received, sessions["c"]._coefficients[0])
        slope = group.multiply(group.subtract(group.scalar(0), total), group.invert(group.scalar(3)))
        sessions["c"]._coefficients[1] = slope
        deliver(sessions, 0)
        for dealer in "bc":
            sessions["a"].receive(dealer, sessions[dealer].outbox["a"][DEAL])
        assert sessions["a"].result == Failed("", "the new shares do not belong to this key", "a")

    def test_plan_with_invalid_point_is_refused(self, tmp_path):
        sharing = SharingCluster(tmp_path, "abc").up().live["a"]
        plan = plan_next(bytes(32), since=0, old=sharing.current, number=2, dealers="abc", members="abc", threshold=2)
        assert sharing.review(plan) is None
        *others, last = plan.dealers
        for key in invalid_points(ED25519, plan.group_key):
            assert sharing.review(structs.replace(plan, group_key=key))
        for share in invalid_points(ED25519, last.public_share):
            assert sharing.review(structs.replace(plan, dealers=(*others, structs.replace(last, public_share=share))))


class TestSigning:
    def test_invalid_signature_share_is_blamed_on_its_replica(self):
        for number in range(len(invalid_scalars(ED25519, ED25519.scalar(1)))):
            holders = Holders(3, 2)
            collection = holders.collect(MESSAGE)
            attempt = collection.start_attempt("ab")
            collection.add_shares(attempt, "a", holders.shares(attempt, "a"))
            (share,) = holders.shares(attempt, "b")
            assert collection.add_shares(attempt, "b", (invalid_scalars(ED25519, share)[number],)) == ("b",)
            assert not collection.signatures

    @pytest.mark.parametrize("field", ["hiding", "binding"])
    def test_invalid_commitment_from_a_cosigner_is_blamed_on_it(self, field):
        holders = Holders(3, 2)
        valid = holders.stock.take("b")
        for point in invalid_points(ED25519, getattr(valid, field)):
            holders.stock.forget("b")
            holders.stock.add("b", [valid._replace(**{field: point})])
            holders.stock.add("a", holders.cosigners["a"].deal("a", holders.epoch))
            collection = holders.collect(MESSAGE)
            attempt = collection.start_attempt("ab")
            assert collection.add_shares(attempt, "a", holders.shares(attempt, "a")) == ("b",)

    @pytest.mark.parametrize("field", ["hiding", "binding"])
    def test_invalid_commitment_from_a_leader_gets_no_share(self, field):
        holders = Holders(3, 2)
        epoch = holders.epochs["b"]
        cosigner = holders.cosigners["b"]
        valid = draw_nonces(bytes(32)).commitment

        def shares(commitment):
            cosigner.forget("a")
            signatories = Signatory(1, commitment), Signatory(2, cosigner.deal("a", epoch)[0])
            return cosigner.shares("a", epoch, [Signing(epoch.group_key, MESSAGE, signatories)])

        assert shares(valid)
        for point in invalid_points(ED25519, getattr(valid, field)):
            assert shares(valid._replace(**{field: point})) == ()


class TestApplicationSecrets:
    def test_invalid_partial_key_or_public_share_does_not_verify(self):
        share = G2.random_scalar()
        part = key_part(share, "app")
        public = G2.base(share)
        assert fits(part, "app", public)
        assert not any(fits(point, "app", public) for point in invalid_points(G2, part))
        assert not any(fits(part, "app", point) for point in invalid_points(G2, public))

    def test_invalid_master_key_or_ciphertext_point_is_rejected(self):
        master = G2.random_scalar()
        for point in invalid_points(G2, G2.base(master)):
            with pytest.raises(ValueError, match=NOT_AN_ELEMENT):
                agree("app", point)
            with pytest.raises(ValueError, match=NOT_AN_ELEMENT):
                agreed(key_part(master, "app"), point)
