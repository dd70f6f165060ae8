"""SecretConnection: conformance with the Go implementation's vectors, and invalid handshakes and frames."""

from hashlib import sha256

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from cmkms.privval.errors import CipherError, HandshakeError
from cmkms.privval.message_reader import delimit
from cmkms.privval.pb import conn_pb2, types_pb2
from cmkms.privval.secret_connection import (
    DATA_BYTES,
    MAX_FRAMES,
    SEALED_FRAME_BYTES,
    FrameOpener,
    FrameSealer,
    SecretConnection,
    derive_session_keys,
)
from tests.support.privval_vectors import HANDSHAKE, HKDF, NODE_SEED, SIGNER_SEED

KEY = bytes(range(32))
NODE_KEY = Ed25519PrivateKey.from_private_bytes(NODE_SEED)
NODE_PUBLIC_KEY = NODE_KEY.public_key().public_bytes_raw()


def shake_hands():
    """Return both sides of a completed handshake."""
    ours = SecretConnection(SIGNER_SEED)
    theirs = SecretConnection(NODE_SEED)
    our_start = ours.start()
    their_start = theirs.start()
    assert ours.receive(their_start) == theirs.receive(our_start) == b""
    our_proof = ours.take_outgoing()
    their_proof = theirs.take_outgoing()
    assert ours.receive(their_proof) == theirs.receive(our_proof) == b""
    return ours, theirs


class HalfwayNode:
    """A node that has exchanged ephemeral keys and can send an arbitrary authentication message."""

    def __init__(self):
        self.victim = SecretConnection(SIGNER_SEED, ephemeral_seed=HANDSHAKE["ephemeral_seed_a"])
        self.victim.start()
        self.victim.receive(b"\x22\x0a\x20" + HANDSHAKE["ephemeral_b"])
        # The vectors name the keys from A's side, so this node sends with A's receive key.
        self.sealer = FrameSealer(HANDSHAKE["receive_a"])

    def prove(self, proof):
        self.victim.receive(self.sealer.seal(delimit(proof)))


def proof(public_key=None, signature=None):
    """Return the node's authentication message for the vectors' challenge, with optional substitutions."""
    return conn_pb2.AuthSigMessage(
        pub_key=types_pb2.PublicKey(ed25519=NODE_PUBLIC_KEY) if public_key is None else public_key,
        sig=NODE_KEY.sign(HANDSHAKE["challenge"]) if signature is None else signature,
    ).SerializeToString()


# --------------------------------------------------------------------------------------------------------- Go's vectors


@pytest.mark.parametrize("line", HKDF, ids=["least", "not least"])
def test_key_derivation_matches_go(line):
    keys = derive_session_keys(bytes.fromhex(line["shared_secret"]), local_is_least=bool(line["local_is_least"]))

    assert [key.hex() for key in keys] == [line["receive"], line["send"]]


def test_first_bytes_and_proof_match_go():
    connection = SecretConnection(HANDSHAKE["identity_seed_a"], ephemeral_seed=HANDSHAKE["ephemeral_seed_a"])
    assert connection.start() == bytes.fromhex("220a20") + HANDSHAKE["ephemeral_a"]
    connection.receive(bytes.fromhex("220a20") + HANDSHAKE["ephemeral_b"])

    frame = connection.take_outgoing()

    assert len(frame) == SEALED_FRAME_BYTES == 1044
    assert frame[:32] == HANDSHAKE["proof_frame_a_begins"]
    assert frame[-16:] == HANDSHAKE["proof_frame_a_tag"]
    assert sha256(frame).digest() == HANDSHAKE["proof_frame_a_sha256"]


# ------------------------------------------------------------------------------------------------------------ handshake


def test_data_in_the_same_frame_as_the_proof_is_received():
    node = HalfwayNode()

    assert node.victim.receive(node.sealer.seal(delimit(proof()) + b"and more")) == b"and more"
    assert node.victim.remote_public_key == NODE_PUBLIC_KEY


@pytest.mark.parametrize(
    "opening",
    [
        b"HTTP/1.1 400 Bad Request\r\n",
        b"\x21\x0a\x1f" + bytes(31),
        b"\x23\x0a\x21" + bytes(33),
        b"\x22\x12\x20" + bytes(32),
        b"\x02\x3a\x00",
        b"\xff",
    ],
    ids=["http", "31 bytes", "33 bytes", "another field", "a plain node's ping", "garbage"],
)
def test_invalid_first_message_is_rejected(opening):
    connection = SecretConnection(SIGNER_SEED)
    connection.start()

    with pytest.raises(HandshakeError, match="priv_validator_laddr"):
        connection.receive(opening)


LOW_ORDER_POINTS = [
    "0000000000000000000000000000000000000000000000000000000000000000",
    "0100000000000000000000000000000000000000000000000000000000000000",
    "e0eb7a7c3b41b8ae1656e3faf19fc46ada098deb9c32b1fd866205165f49b800",
    "5f9c95bca3508c24b1d0b1559c83ef5b04445cc4581c8e86d8224eddd09f1157",
    "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    "edffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    "eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
]


@pytest.mark.parametrize("point", LOW_ORDER_POINTS)
def test_low_order_ephemeral_key_is_rejected(point):
    connection = SecretConnection(SIGNER_SEED)
    connection.start()

    with pytest.raises(HandshakeError, match="low-order"):
        connection.receive(bytes.fromhex("220a20" + point))


def test_reflected_ephemeral_key_is_rejected():
    connection = SecretConnection(SIGNER_SEED)

    with pytest.raises(HandshakeError, match="our own"):
        connection.receive(connection.start())


@pytest.mark.parametrize(
    "wrong",
    [
        pytest.param(proof(signature=b"s" * 64), id="a wrong signature"),
        pytest.param(proof(signature=b""), id="no signature"),
        pytest.param(proof(signature=b"s" * 63), id="a short signature"),
        pytest.param(proof(types_pb2.PublicKey(ed25519=b"k" * 32)), id="another's key"),
        pytest.param(proof(types_pb2.PublicKey(ed25519=b"\xff" * 32)), id="a key that is no point"),
        pytest.param(proof(types_pb2.PublicKey(ed25519=b"k" * 33)), id="a long key"),
        pytest.param(proof(types_pb2.PublicKey(secp256k1=b"k" * 33)), id="a key of another kind"),
        pytest.param(proof(types_pb2.PublicKey()), id="no key"),
        pytest.param(b"\x0a", id="no protobuf"),
        pytest.param(b"", id="nothing"),
    ],
)
def test_invalid_proof_is_rejected(wrong):
    node = HalfwayNode()

    with pytest.raises(HandshakeError, match="identity"):
        node.prove(wrong)
    assert node.victim.remote_public_key is None


# --------------------------------------------------------------------------------------------------------------- frames


def hand_sealed(plaintext, frame=0):
    """Encrypt arbitrary plaintext as a frame."""
    return ChaCha20Poly1305(KEY).encrypt(bytes(4) + frame.to_bytes(8, "little"), plaintext, None)


@pytest.mark.parametrize("announced", [DATA_BYTES + 1, 0xFFFF_FFFF])
def test_frame_with_oversized_length_is_rejected(announced):
    with pytest.raises(CipherError, match=str(announced)):
        FrameOpener(KEY).open(hand_sealed(announced.to_bytes(4, "little") + bytes(1024)))


@pytest.mark.parametrize("position", [0, 3, 500, 1027, 1028, 1043])
def test_tampered_frame_is_rejected(position):
    sealed = bytearray(FrameSealer(KEY).seal(b"abc"))
    sealed[position] ^= 0x80

    with pytest.raises(CipherError, match="cannot decrypt a frame"):
        FrameOpener(KEY).open(bytes(sealed))


def test_frames_may_be_split_or_coalesced():
    ours, theirs = shake_hands()
    wire = theirs.seal(b"a") + theirs.seal(b"b" * 2000) + theirs.seal(b"c")

    assert ours.receive(wire[:1000]) == b""
    assert ours.receive(wire[1000:3000]) == b"a" + b"b" * 1024
    assert ours.receive(wire[3000:]) == b"b" * 976 + b"c"


def test_connection_fails_before_a_nonce_repeats():
    sealer = FrameSealer(KEY, frames_so_far=MAX_FRAMES - 1)
    opener = FrameOpener(KEY, frames_so_far=MAX_FRAMES - 1)
    assert opener.open(sealer.seal(b"the last")) == b"the last"

    with pytest.raises(CipherError, match="nonces"):
        sealer.seal(b"one more")
    with pytest.raises(CipherError, match="nonces"):
        opener.open(bytes(SEALED_FRAME_BYTES))
