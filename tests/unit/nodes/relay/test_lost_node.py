"""A replica learns of a lost node only by losing the relay, so no connection may outlast the node's."""

import asyncio
import os
import socket
from contextlib import suppress

import pytest

from cmkms.nodes.relay import handover
from cmkms.nodes.relay.listener import ListenerConnection
from cmkms.privval.errors import RequestKind
from cmkms.privval.message_reader import delimit
from cmkms.privval.messages import encode_error_response, encode_ping_response, encode_request
from judge.secret_connection import SecretConnection
from judge.wire import PingReply, PingRequest
from tests.support.node_peers import Peer, PeerGoneError
from tests.support.timeouts import eventually, within
from tests.support.votes import CHAIN, prevote
from tests.unit.nodes.relay.running_relays import REPLICA_KEYS, Relays, expect_closed

ENDINGS = pytest.mark.parametrize("end", [Peer.close, Peer.reset])


@pytest.fixture
async def relays(tmp_path, monkeypatch):
    monkeypatch.setattr("cmkms.nodes.link.REDIAL_SECONDS", (0.02, 0.02))
    async with Relays(tmp_path) as relays:
        yield relays


async def request_vote(relays):
    """Request a vote, and wait until the relay has asked every replica for the key that is to sign it."""
    await relays.node.write(delimit(encode_request(prevote())))
    async with asyncio.timeout(within(1)):
        for replica in relays.replicas:
            while CHAIN.encode() not in await replica.answer_bytes():
                await replica.write(delimit(encode_ping_response()))


@ENDINGS
async def test_replicas_are_disconnected_with_the_node(relays, end):
    end(relays.node)
    await expect_closed(*relays.replicas)


@pytest.mark.parametrize("iterations", range(5))
async def test_replica_that_authenticates_just_as_the_node_leaves_is_disconnected(relays, iterations):
    late = await relays.dial(2)
    secret = SecretConnection(REPLICA_KEYS[2])
    hello = secret.hello()
    proof = secret.feed(await late.receive())
    await late.send(hello)
    await late.receive()
    relays.node.reset()
    for _ in range(iterations):
        await asyncio.sleep(0)
    with suppress(PeerGoneError):
        await late.send(proof)
    await expect_closed(late)


async def test_replica_is_kept_waiting_until_the_node_uses_the_relay_again(relays):
    relays.node.close()
    node = await relays.listener.meet()
    replica = await relays.dial(0)
    assert not await replica.has_answer(0.05)
    await node.ask(PingRequest())
    assert await replica.has_answer(within(1))


async def test_replicas_and_node_are_disconnected_if_the_relay_stops_without_a_successor(relays):
    await relays.first.hand_over()
    await relays.stop_first()
    await expect_closed(relays.node, *relays.replicas)


async def test_node_that_has_sent_no_request_is_not_handed_over_as_connected(relays):
    relays.node.close()
    node = await relays.listener.meet()
    assert not await node.has_answer(0.01)
    await relays.start()
    await relays.first.hand_over()
    await expect_closed(node)


async def test_successor_inherits_nothing_from_a_relay_that_crashes_during_the_handover(relays):
    waiting = relays.queue()
    with relays.first._handover.next_successor():
        await relays.stop_first()
    assert await waiting.inherit() == []


@pytest.mark.parametrize("state", ["closing", "unsent data"])
async def test_unfinished_connection_is_not_exported(listener, state):
    listener.take_little()
    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_connection(asyncio.Protocol, listener.where.host, listener.where.port)
    if state == "closing":
        transport.close()
    else:
        transport.write(bytes(1 << 24))
    exported = handover.export(transport, None)
    transport.abort()
    assert exported is None


class TestSuccessor:
    @pytest.fixture(autouse=True)
    async def successor(self, relays):
        return await relays.start()

    async def test_connections_stay_open_while_the_node_does(self, relays):
        await relays.first.hand_over()
        await relays.stop_first()
        with pytest.raises(TimeoutError):
            await relays.listener.accept(0.1)
        await request_vote(relays)
        assert "handed over to another relay" in relays.log

    @ENDINGS
    async def test_node_lost_just_before_the_handover_disconnects_the_replicas(self, relays, end):
        end(relays.node)
        await relays.first.hand_over()
        await expect_closed(*relays.replicas)

    @ENDINGS
    async def test_node_lost_between_the_two_relays_disconnects_the_replicas(self, relays, end):
        await relays.first.hand_over()
        end(relays.node)
        await expect_closed(*relays.replicas)

    @ENDINGS
    async def test_node_lost_after_the_handover_disconnects_the_replicas(self, relays, end):
        await relays.first.hand_over()
        await relays.stop_first()
        await relays.node.ask(PingRequest())
        assert await relays.node.answer() == PingReply()
        end(relays.node)
        await expect_closed(*relays.replicas)

    async def test_node_lost_while_the_handover_awaits_a_vote_disconnects_the_replicas(self, relays):
        await request_vote(relays)
        handing_over = asyncio.create_task(relays.first.hand_over())
        await asyncio.sleep(0.01)
        assert not handing_over.done()
        relays.node.close()
        await expect_closed(*relays.replicas)
        await asyncio.wait_for(handing_over, within(0.5))

    async def test_relay_that_is_still_dialing_the_node_can_hand_over(self, relays):
        relays.listener.close()
        relays.node.close()
        await eventually(lambda: relays.first._link.connection is None, within(1))
        await relays.first.hand_over()
        assert "handed over to another relay" in relays.log

    async def test_pending_vote_is_answered_before_the_handover(self, relays, monkeypatch):
        monkeypatch.setattr("cmkms.nodes.relay.relay.FLUSH_SECONDS", 0)
        await request_vote(relays)
        handing_over = asyncio.create_task(relays.first.hand_over())
        await asyncio.sleep(0.01)
        for replica in relays.replicas:
            await replica.write(delimit(encode_error_response(RequestKind.PUB_KEY, 1, "refused")))
        assert (await relays.node.answer()).description == "refused"
        await asyncio.wait_for(handing_over, within(0.5))
        await request_vote(relays)

    async def test_successor_can_hand_over_in_its_turn(self, relays, successor):
        await relays.first.hand_over()
        await relays.stop_first()
        await relays.node.ask(PingRequest())
        await relays.node.answer()
        await relays.dial(2)  # This waits until the successor is listening.
        await relays.start()
        await successor.hand_over()
        assert relays.log.count("handed over to another relay") == 2

    async def test_successor_that_inherits_nothing_dials_the_node(self, relays):
        await relays.stop_first()
        await expect_closed(relays.node, *relays.replicas)
        await relays.listener.accept()
        assert relays.queue().is_waiting

    async def test_replicas_are_not_handed_over_without_the_node(self, relays, monkeypatch):
        monkeypatch.setattr("cmkms.nodes.relay.relay.MAX_RESPONSE_SECONDS", 0.01)
        await request_vote(relays)
        await relays.first.hand_over()
        await expect_closed(relays.node, *relays.replicas)

    async def test_successor_without_a_node_closes_an_inherited_replica(self, relays, successor):
        """A successor adopts the node first, so this second line of defense can only be reached by hand."""
        former = relays.first._listener.by_name["kms-0"]
        descriptor, state = former.export(0)
        sock = socket.socket(fileno=os.dup(descriptor))
        former.close_descriptor()
        adopted = ListenerConnection(successor._listener, state)
        await asyncio.get_running_loop().connect_accepted_socket(lambda: adopted, sock)
        await expect_closed(relays.replicas[0])


class TestHungSuccessor:
    @pytest.fixture(autouse=True)
    async def hung(self, relays, monkeypatch):
        monkeypatch.setattr(handover, "ACCEPT_SECONDS", 0.01)
        relays.queue()
        await relays.first.hand_over()
        await relays.stop_first()

    async def test_it_keeps_no_connection_open(self, relays):
        await expect_closed(relays.node, *relays.replicas)

    async def test_next_relay_does_not_wait_for_it(self, relays):
        assert not relays.queue().is_waiting

    async def test_failed_handover_is_logged(self, relays):
        assert any("did not take over" in event for event in relays.log)
