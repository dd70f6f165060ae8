"""Closing node connections: timeouts, and withdrawing and logging a pending request."""

import asyncio
from contextlib import suppress

import pytest

from cmkms.nodes import connection
from cmkms.nodes.connection_errors import ConnectionProblemKind
from judge.chain import block_id
from judge.values import MessageType, Time, Vote
from judge.wire import PingReply, PingRequest, PubKeyRequest, SignVoteRequest, VoteReply
from tests.support.node_peers import Listener, PeerGoneError
from tests.support.timeouts import eventually
from tests.support.votes import CHAIN

VOTE = SignVoteRequest(CHAIN, Vote(MessageType.PREVOTE, 10, 0, block_id(10, 0), Time(1_700_000_000), bytes(20)))


@pytest.fixture(params=["tcp", "unix"])
def listener(request, tmp_path):
    with Listener() if request.param == "tcp" else Listener.unix(tmp_path / "node.sock") as listener:
        yield listener


async def ask_for_a_vote_that_waits(seat, peer):
    seat.quorum.at_once = False
    await peer.ask(VOTE)
    await eventually(lambda: seat.signer.pending_vote_count == 1)


@pytest.mark.parametrize("reset", [False, True], ids=["in order", "by reset"])
async def test_pending_request_is_withdrawn_when_node_disconnects(seat, peer, *, reset):
    await ask_for_a_vote_that_waits(seat, peer)
    peer.reset() if reset else peer.close()
    event = await seat.sign_event()
    assert (event.result, event.reason, event.height) == ("gone", "", 10)
    assert seat.signer.pending_vote_count == 0


async def test_late_reply_is_dropped_and_the_retry_is_answered(seat, listener, peer):
    await ask_for_a_vote_that_waits(seat, peer)
    peer.close()
    second = await listener.meet()
    await eventually(lambda: seat.signer.pending_vote_count == 0)
    seat.quorum.decide()
    assert not await second.has_answer(0.2)
    await second.ask(VOTE)
    await eventually(lambda: seat.quorum.pending)
    seat.quorum.decide()
    assert isinstance(await second.answer(), VoteReply)
    await asyncio.sleep(0)  # The event is emitted after the reply.
    assert [event.result for event in seat.signs] == ["gone", "signed"]


async def test_silent_connection_is_closed(seat, monkeypatch):
    monkeypatch.setattr(connection, "SILENCE_SECONDS", 0.3)
    with Listener() as listener:
        async with seat.dialling(listener.address):
            peer = await listener.meet()
            await peer.ask(PingRequest())
            assert await peer.answer() == PingReply()
            assert "ping" in (await seat.trouble(ConnectionProblemKind.SILENT)).detail
            assert await peer.gone()


async def test_node_that_never_reads_is_disconnected(seat, listener):
    listener.take_little()
    async with seat.dialling(listener.address):
        peer = await listener.meet()
        with suppress(PeerGoneError):
            for _ in range(5000):
                await peer.ask(PubKeyRequest(CHAIN))
                await asyncio.sleep(0.0005)
        await seat.trouble(ConnectionProblemKind.NOT_READING)
    assert seat.troubles[0] == "not_reading"


@pytest.mark.parametrize("turns", range(6))
async def test_canceling_a_dial_at_any_point_leaks_no_connection(seat, listener, turns):
    async with seat.dialling(listener.address):
        for _ in range(turns):
            await asyncio.sleep(0)
    try:
        peer = await listener.accept(0.1)
    except TimeoutError:
        return  # canceled before it connected
    await peer.gone()


async def test_bug_while_closing_a_connection_is_fatal(seat, listener, peer):
    """By default, the event loop would only log an error in a callback."""
    seat.signed = lambda _event: 1 // 0
    await ask_for_a_vote_that_waits(seat, peer)
    peer.close()
    await eventually(lambda: seat.bugs)
    assert seat.signer.pending_vote_count == 0
    await listener.meet()
    assert [type(bug) for bug in seat.bugs] == [ZeroDivisionError]
    seat.bugs.clear()
