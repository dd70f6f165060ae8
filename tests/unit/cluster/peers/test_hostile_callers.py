"""Unauthenticated callers, port scanners and misbehaving peers are disconnected and logged without causing harm."""

import asyncio
import contextlib
import struct

import pytest
import uvloop
from hypothesis import example, given, settings
from hypothesis import strategies as st

from cmkms.cluster.peers import session
from cmkms.cluster.peers.frames import with_length
from cmkms.cluster.peers.messages import MAX_FRAME_BYTES, Goodbye, RaftMessage, encode
from cmkms.keys.identity import Identity
from tests.support.peer_replica import cluster, identity, running
from tests.support.timeouts import eventually
from tests.unit.cluster.peers.caller import Caller, ConnectionClosedError, issued_by_a_leaf, without_certificate

NO_CERTIFICATE = ("127.0.0.1", "it presented no certificate, so it is not a replica")
NO_MEMBER = (
    "127.0.0.1",
    "its certificate does not match any known identity; it belongs to another cluster, or a fingerprint is wrong",
)


async def drip(caller, data):
    """Send data one byte at a time."""
    with contextlib.suppress(ConnectionClosedError):
        for at in range(len(data)):
            await caller.send(data[at : at + 1])
            await asyncio.sleep(0.01)


async def still_serves(one, two):
    """Assert that the replica still accepts its peer and has hit no internal error."""
    caller = await Caller.greeted(one, two)
    assert two.connected() == {one.me}
    caller.close()
    await eventually(lambda: not two.connected())
    assert two.bugs == []


# ---------------------------------------------------------------------------------------------- unauthenticated callers


async def test_caller_without_certificate_is_refused():
    one, two = cluster()
    async with running(two):
        caller = await Caller.connect(two, without_certificate())
        await caller.wait_closed()
        await eventually(lambda: two.strangers == [NO_CERTIFICATE])
        await still_serves(one, two)


async def test_certificate_not_issued_by_a_member_is_refused():
    one, two = cluster()
    forger = Identity(identity().seed, one.identity.public_key, "")
    async with running(two):
        caller = await Caller.with_identity(forger, two)
        await caller.wait_closed()
        await eventually(lambda: two.strangers == [NO_MEMBER])


async def test_certificate_issued_by_a_leaf_is_refused(tmp_path):
    """A compromised process must not be able to mint certificates for others."""
    one, two = cluster()
    async with running(two):
        caller = await Caller.connect(two, issued_by_a_leaf(one.identity, tmp_path))
        await caller.wait_closed()
        await eventually(lambda: two.strangers == [NO_MEMBER])


@pytest.mark.parametrize("data", [b"GET / HTTP/1.0\r\n\r\n", bytes(1000), b"\x16\x03\x01\xff\xff" + bytes(100)])
async def test_garbage_instead_of_tls_is_refused(data):
    one, two = cluster()
    async with running(two):
        caller = await Caller.connect(two)
        await caller.send(data)
        await caller.wait_closed()
        await eventually(lambda: two.strangers)
        assert two.strangers[0][1].startswith("it does not use TLS 1.3: ")
        await still_serves(one, two)


async def test_authenticated_caller_without_hello_times_out(monkeypatch):
    monkeypatch.setattr(session, "HELLO_SECONDS", 0.2)
    one, two = cluster()
    async with running(two):
        caller = await Caller.with_identity(one.identity, two)
        slowly = asyncio.create_task(drip(caller, with_length(encode(one.hello()))))
        await caller.wait_closed()
        slowly.cancel()
        assert two.has_reported("no hello within 0 s")
        await still_serves(one, two)


# -------------------------------------------------------------------------------------------------- misbehaving members


async def test_oversized_frame_is_refused_from_its_header():
    one, two = cluster()
    async with running(two):
        caller = await Caller.greeted(one, two)
        await caller.send(struct.pack(">I", MAX_FRAME_BYTES + 1))
        await caller.wait_closed()
        assert two.has_reported(f"invalid frame length of {MAX_FRAME_BYTES + 1} bytes")
        await still_serves(one, two)


async def test_message_before_hello_is_refused():
    one, two = cluster()
    async with running(two):
        caller = await Caller.with_identity(one.identity, two)
        await caller.send_message(Goodbye())
        await caller.wait_closed()
        assert two.has_reported("its first message was not a hello")
        assert two.messages == []


async def test_peer_that_stops_reading_is_disconnected_with_bounded_memory():
    one, two = cluster()
    async with running(two):
        caller = await Caller.greeted(one, two)
        sent = 0
        piece = RaftMessage(bytes(1 << 20))
        while two.net.send("node-0", piece):
            sent += 1
            # Send heartbeats, so that the session is closed for unread data rather than for silence.
            await caller.send_message(RaftMessage(b""))
            await asyncio.sleep(0.02)
            assert sent < 64
        caller.close()
        assert two.has_reported("it has stopped reading from the connection")
        await still_serves(one, two)


# -------------------------------------------------------------------------------------------------------------- fuzzing


@settings(max_examples=25)
@given(data=st.binary(min_size=1, max_size=3000))
@example(data=b"\x16\x03\x01\x00\x00")
def test_replica_survives_arbitrary_bytes_instead_of_tls(data):
    async def send_then_connect():
        one, two = cluster()
        async with running(two):
            with contextlib.suppress(ConnectionClosedError, OSError):
                caller = await Caller.connect(two)
                await caller.send(data)
                await asyncio.sleep(0.005)
                caller.close()
            await still_serves(one, two)

    uvloop.run(send_then_connect())
