"""The Noise transport (`noise://`), tested against a recording of a real node and against invalid peers."""

from hashlib import sha256

import pytest

from cmkms.privval.errors import CipherError, HandshakeError, WrongNodeError
from cmkms.privval.noise import parse_peer_id, peer_id
from tests.support.noise_vectors import MESSAGE_2, NODE, RECORDED, signer, started


@pytest.mark.parametrize("piece", [1, 10_000], ids=["byte by byte", "whole"])
def test_recorded_connection_is_reproduced_exactly(piece):
    ours = signer()
    assert ours.start() == bytes.fromhex(RECORDED["message1"])
    for start in range(0, len(MESSAGE_2), piece):
        assert ours.receive(MESSAGE_2[start : start + piece]) == b""
    assert (ours.take_outgoing(), ours.take_outgoing()) == (bytes.fromhex(RECORDED["message3"]), b"")
    for recorded in RECORDED["frames"]:
        frame = bytes.fromhex(recorded["frame"])
        plaintext = bytes.fromhex(recorded["plaintext"])
        if recorded["from"] == "signer":
            assert ours.seal(plaintext) == frame
        else:
            assert b"".join(ours.receive(frame[at : at + piece]) for at in range(0, len(frame), piece)) == plaintext


def test_node_can_be_identified_by_its_hex_node_id():
    """This is the only ID that Cosmos SDK 0.55 chains print."""
    ours = started()
    ours.receive(MESSAGE_2)
    usual = sha256(ours.remote_public_key).hexdigest()[:40]
    other = started(parse_peer_id(usual.upper()))
    assert (other.receive(MESSAGE_2), other.remote_id) == (b"", usual)


def test_wrong_node_id_is_detected_before_our_identity_is_sent():
    ours = started(RECORDED["signer_id"])
    with pytest.raises(WrongNodeError, match=NODE):
        ours.receive(MESSAGE_2)
    assert ours.take_outgoing() == b""


@pytest.mark.parametrize("at", range(2, len(MESSAGE_2), 9))
def test_tampered_handshake_fails(at):
    with pytest.raises(HandshakeError):
        started().receive(MESSAGE_2[:at] + bytes([MESSAGE_2[at] ^ 1]) + MESSAGE_2[at + 1 :])


def test_node_using_tcp_is_recognized():
    with pytest.raises(HandshakeError, match="the node is using tcp:// at that address"):
        started().receive(bytes.fromhex("220a20") + bytes(32))


def test_tampered_or_replayed_frame_is_rejected():
    first = bytes.fromhex(RECORDED["frames"][0]["frame"])
    for then in (first[:-1] + b"\0", first + first):
        ours = started()
        ours.receive(MESSAGE_2)
        with pytest.raises(CipherError):
            ours.receive(then)


def test_low_order_key_is_rejected():
    with pytest.raises(HandshakeError, match="low-order"):
        started().receive(MESSAGE_2[:2] + bytes(32) + MESSAGE_2[34:])


def test_peer_ids_match_libp2p():
    # The Ed25519 test vector from libp2p's specs/peer-ids.
    public = bytes.fromhex("1ed1e8fae2c4a144b8be8fd4b47bf3d3b34b871c3cacf6010f0e42d474fce27e")
    assert peer_id(public) == parse_peer_id(peer_id(public)) == "12D3KooWBtg3aaRMjxwedh83aGiUkwSxDwUZkzuJcfaqUmo7R3pq"


@pytest.mark.parametrize(
    "text", ["", "12D3KooW", NODE[:-1], NODE + "1", NODE[:-1] + "0", "1" + NODE, "z" * 52, "ab" * 19 + "xy", "é" * 52]
)
def test_invalid_peer_id_is_rejected(text):
    with pytest.raises(ValueError, match="as printed by its `show-node-id` command"):
        parse_peer_id(text)
