"""Tests for sharing the event loop between peers, and for the work that connections and contacts can cause."""

import hashlib
from collections import deque
from contextlib import suppress

import pytest

from cmkms.cluster.peers import trust_on_first_use
from cmkms.cluster.peers.frames import with_length
from cmkms.cluster.peers.messages import MAX_FRAME_BYTES, Contact, Contacts, Goodbye, PeerList, Shares, encode
from cmkms.cluster.peers.session import MAX_BACKLOG_FRAMES
from cmkms.cluster.peers.turns import MAX_BALANCE_SECONDS, Turns
from tests.support.peer_replica import cluster, meshed, running
from tests.support.timeouts import eventually
from tests.support.votes import CHAIN
from tests.unit.cluster.peers.caller import Caller, ConnectionClosedError

WRITE_SECONDS = 1 / 64


class Loop:
    """An event loop whose clock advances only while a callback is working."""

    def __init__(self):
        self.now = 0.0
        self.ready = deque()
        self.done = []

    def backlog(self, turns, name, messages):
        """Deliver messages that each cost a write."""
        left = deque(range(messages))

        def step():
            self.now += WRITE_SECONDS
            self.done.append((name, left.popleft()))
            return bool(left)

        turns.run(step, self.ready.append)

    def turns(self):
        return Turns(lambda: self.now)

    def run(self, until=lambda: False):
        while self.ready and not until():
            self.ready.popleft()()

    def count(self, name):
        return sum(who == name for who, _ in self.done)


def test_short_backlog_is_handled_without_yielding():
    loop = Loop()
    loop.backlog(loop.turns(), "a", 5)
    assert (loop.count("a"), len(loop.ready)) == (5, 0)


def test_long_backlog_yields_and_keeps_its_order():
    loop = Loop()
    loop.backlog(loop.turns(), "a", 500)
    assert loop.now <= MAX_BALANCE_SECONDS + WRITE_SECONDS
    loop.run()
    assert loop.done == [("a", number) for number in range(500)]


def test_more_connections_do_not_give_peer_more_time():
    loop = Loop()
    greedy = loop.turns()
    for _ in range(16):
        loop.backlog(greedy, "greedy", 100)
    loop.backlog(loop.turns(), "honest", 100)
    loop.run(until=lambda: loop.count("honest") == 100)
    assert 80 <= loop.count("greedy") <= 120


def test_local_work_does_not_starve_peer():
    loop = Loop()

    def activate():
        loop.now += 6 * WRITE_SECONDS
        loop.ready.append(activate)

    loop.ready.append(activate)
    loop.backlog(loop.turns(), "a", 100)
    loop.run(until=lambda: loop.count("a") == 100)
    assert loop.now <= 2 * 100 * WRITE_SECONDS


def slow_down(replica, seconds):
    """Make each message from a peer appear to take this long."""
    clock = replica.net.clock
    replica.net.clock = lambda: clock() + seconds * len(replica.messages)


async def test_backlog_is_handled_before_disconnection():
    other, listener = cluster()
    messages = [*(Shares(CHAIN, bytes([number])) for number in range(50)), Goodbye()]
    async with running(listener):
        slow_down(listener, MAX_BALANCE_SECONDS)
        caller = await Caller.greeted(other, listener)
        await caller.send(b"".join(with_length(encode(message)) for message in messages))
        caller._writer.close()
        await eventually(lambda: listener.count("down", other.me))
    assert [message for _, message in listener.messages] == messages
    assert listener.has_reported("shut down gracefully")


async def test_backlog_is_bounded():
    other, listener = cluster()
    megabyte = with_length(encode(Shares(CHAIN, b"x"))) * (1 << 16)
    async with running(listener):
        slow_down(listener, MAX_BALANCE_SECONDS)
        caller = await Caller.greeted(other, listener)
        with suppress(ConnectionClosedError):
            for _ in range(2 * MAX_BACKLOG_FRAMES * MAX_FRAME_BYTES // len(megabyte)):
                await caller.send(megabyte)
        await caller.wait_closed()
    assert listener.has_reported("faster than this replica can handle")


@pytest.fixture
def writes(monkeypatch):
    """The files that the peer network has written."""
    paths = []
    write = trust_on_first_use.write_durably
    monkeypatch.setattr(trust_on_first_use, "write_durably", lambda path, data: (paths.append(path), write(path, data)))
    return paths


def roster_of(*replicas):
    return {replica.me: frozenset({hashlib.sha256(replica.identity.public_key).digest()}) for replica in replicas}


async def test_reconnection_costs_no_write(writes):
    one, two = cluster(pinned=False)
    async with meshed(one, two):
        for replica in (one, two):
            replica.net.set_signers(roster_of(one, two))
        writes.clear()
        for connections in range(2, 5):
            one.net._links[two.me].session.end("a test")
            await eventually(lambda expected=connections: two.count("up", one.me) == expected and one.connected())
    assert writes == []


async def test_changing_contacts_cause_bounded_writes_and_last_one_applies(writes):
    other, listener = cluster()

    def contact_at(number):
        return Contact(other.me, f"127.0.1.{number}", other.address.port, other.identity.public_key)

    async with running(listener):
        now = 0.0
        listener.net.clock = lambda: now
        listener.net.set_signers(roster_of(other, listener))
        caller = await Caller.greeted(other, listener)
        await caller.send_message(Contacts((contact_at(200),)))
        await caller.send_message(PeerList(()))
        await eventually(lambda: listener.messages)
        await listener.net.set_peers(listener.peers[1:], frozenset(), ())  # Now only announcements give its address.
        for number in range(200):
            await caller.send_message(Contacts((contact_at(number),)))
        await caller.send_message(Goodbye())
        await eventually(lambda: listener.messages[-1] == (other.me, Goodbye()))
        assert len(writes) <= 100
        now += 1
        listener.net.settle_contacts()
        assert contact_at(199) in listener.net.contacts
        caller.close()
