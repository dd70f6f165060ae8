"""Which processes a relay hands its connections to, and in what state."""

import os
from contextlib import closing, contextmanager
from types import SimpleNamespace

import pytest

from cmkms.nodes.relay.handover import Handover
from cmkms.privval.message_reader import delimit
from cmkms.privval.messages import PingRequest, encode_request
from cmkms.privval.secret_connection import SecretConnection
from cmkms.privval.session import ValidatorSession

NOBODY = 65534
PING = delimit(encode_request(PingRequest()))


def handover(tmp_path, **changes):
    config = SimpleNamespace(**{"node": "unix:///run/privval.sock", "listen": ":9440"} | changes)
    return closing(Handover(config, f"{os.getpid()}{tmp_path}"))


@contextmanager
def as_another_user():
    if os.geteuid():
        pytest.skip("changing the user requires root")
    os.seteuid(NOBODY)
    try:
        yield
    finally:
        os.seteuid(0)


@pytest.mark.parametrize(("changes", "waits"), [({}, True), ({"node": "tcp://a:1"}, False), ({"listen": ":1"}, False)])
def test_only_a_relay_with_the_same_addresses_is_a_successor(tmp_path, changes, waits):
    with handover(tmp_path) as first, handover(tmp_path, **changes) as second:
        successor = first.next_successor()
        assert (second.is_waiting, successor is not None) == (waits, waits)
        if successor:
            successor.close()


def test_another_user_is_neither_a_successor_nor_a_predecessor(tmp_path):
    with handover(tmp_path) as ours:
        with as_another_user():
            theirs = handover(tmp_path)
        with theirs as other:
            assert (other.is_waiting, ours.next_successor()) == (False, None)


def test_session_is_exported_only_between_messages_and_continues_where_it_was():
    node = SecretConnection(bytes(32))
    first = ValidatorSession(SecretConnection(b"r" * 32))
    node.receive(first.start())
    assert first.export() is None
    node.receive(b"".join(getattr(event, "data", b"") for event in first.receive(node.start() + node.take_outgoing())))
    frame = node.seal(PING[:1])
    for part in (frame[:9], frame[9:]):  # Partway through a frame, and then through a message.
        first.receive(part)
        assert first.export() is None
    assert first.receive(node.seal(PING[1:])) == [PingRequest()]
    node.receive(first.reply(b"first"))

    second = ValidatorSession(SecretConnection(b"r" * 32))
    state = first.export()
    second.resume(state)
    assert second.receive(node.seal(PING)) == [PingRequest()]
    assert node.receive(second.reply(b"second")) == delimit(b"second")
    assert repr(state.keys.sending[0]) not in repr(state)
