"""The peer connection lifecycle: connecting, ordered delivery, graceful shutdown, timeouts and reconnection."""

import hashlib
import socket
import time
from contextlib import closing
from functools import partial

import pytest
from msgspec.structs import replace

from cmkms.cluster.peers import network
from cmkms.cluster.peers.journal import LinkState
from cmkms.cluster.peers.messages import Goodbye, RaftMessage
from cmkms.common.dns import look_up
from cmkms.config.syntax import parse_listen_addr
from cmkms.core.errors import PeerError
from tests.support.dns import fake_dns
from tests.support.peer_replica import cluster, meshed, running
from tests.support.tcp_proxy import TcpProxy
from tests.support.timeouts import eventually, within


async def test_three_members_are_fully_meshed():
    replicas = cluster(3)
    async with meshed(*replicas):
        for replica in replicas:
            others = {other.me for other in replicas if other is not replica}
            assert {member for event, member in replica.events if event == "up"} == others
            assert not replica.strangers


async def test_peer_identity_comes_from_tls():
    one, two = cluster()
    async with meshed(one, two):
        [(member, proven, hello)] = one.hellos
        assert (member, hello) == ("node-1", two.hello())
        assert proven == hashlib.sha256(two.identity.public_key).digest()


async def test_all_messages_arrive_in_order():
    one, two = cluster()
    async with meshed(one, two):
        for number in range(500):
            assert one.net.send("node-1", RaftMessage(bytes(number)))
        await eventually(lambda: len(two.messages) == 500)
        assert two.messages == [("node-0", RaftMessage(bytes(number))) for number in range(500)]


async def test_invalid_message_is_ignored():
    one, two, three = cluster(3)

    def refuse(_member, _message):
        raise PeerError("term 5 does not follow term 6")

    three.answers = refuse
    async with meshed(one, two, three):
        one.net.send("node-2", RaftMessage(b""))
        await eventually(lambda: three.has_reported("term 5 does not follow term 6"))
        three.answers = lambda _member, _message: None
        one.net.send("node-2", RaftMessage(b"next"))
        await eventually(lambda: three.messages[-1] == ("node-0", RaftMessage(b"next")))
        assert three.count("down", "node-0") == 0


async def test_shutdown_is_quick_and_sends_goodbye():
    one, two, three = cluster(3)
    async with meshed(one, two, three):
        before = time.monotonic()
        await three.stop()
        assert time.monotonic() - before < within(0.2)
        for other in (one, two):
            await eventually(partial(other.count, "down", "node-2"))
            assert ("node-2", LinkState.LEFT, "shut down gracefully") in other.connections
            assert ("node-2", Goodbye()) in other.messages


@pytest.mark.parametrize("leaver", [0, 1])
async def test_restarted_peer_reconnects(leaver):
    replicas = cluster()
    left = replicas[1 - leaver]
    async with meshed(*replicas):
        await replicas[leaver].stop()
        await eventually(lambda: not left.connected())
        back = replicas[leaver].restarted()
        async with running(back):
            await eventually(lambda: back.connected() and left.connected())
            assert left.hellos[-1][2].boot == back.boot


@pytest.mark.parametrize("call_back_after", [0.1, 0.18])
async def test_crossed_connections_on_a_slow_link_leave_one_session(monkeypatch, call_back_after):
    """A handshake takes longer than the second replica waits before it dials the first."""
    monkeypatch.setattr(network, "CALL_BACK_SECONDS", call_back_after)
    replicas = one, two = cluster()
    signers = {replica.me: frozenset({hashlib.sha256(replica.identity.public_key).digest()}) for replica in replicas}
    with closing(TcpProxy(str(one.address))) as to_one, closing(TcpProxy(str(two.address))) as to_two:
        to_one.to_target = to_one.from_target = to_two.to_target = to_two.from_target = 0.1
        one.peers = (one.peers[0], replace(one.peers[1], addr=parse_listen_addr(to_two.address)))
        two.peers = (replace(two.peers[0], addr=parse_listen_addr(to_one.address)), two.peers[1])
        async with running(two, one):
            for replica in replicas:
                replica.net.set_signers(signers)
            await eventually(
                lambda: all(any(session.round_trip for session in each.net.sessions.values()) for each in replicas)
            )
            # The call back may be complete first, and is then replaced.
            assert max(one.count("down", two.me), two.count("down", one.me)) <= 1


async def test_silent_peer_is_disconnected(monkeypatch):
    one, two = cluster()
    async with meshed(one, two):
        before = time.monotonic()
        monkeypatch.setattr(two.net._links["node-0"].session, "write", lambda _frame: True)
        await eventually(lambda: one.count("down", "node-1"))
        assert 0.5 < time.monotonic() - before < within(2.0)
        assert one.has_reported("silent: nothing received for 1.0 s")


async def test_listening_is_retried_while_port_is_in_use(monkeypatch):
    monkeypatch.setattr(network, "LISTEN_AGAIN_SECONDS", 0.05)
    one, two = cluster()
    another = socket.create_server((two.address.host, two.address.port))
    async with running(one, two):
        await eventually(lambda: two.has_reported("another process is listening on it"))
        assert not one.connected()
        another.close()
        await eventually(lambda: one.connected() and two.connected())


@pytest.mark.parametrize("pinned", [True, False])
async def test_peers_connect_at_the_address_of_a_removed_name(pinned):
    with fake_dns("127.0.0.1") as dns:
        look_up(dns.name)
        dns.answer = []
        one, two = cluster(pinned=pinned, host=dns.name)
        async with running(one, two):
            await eventually(lambda: one.connected() and two.connected())
