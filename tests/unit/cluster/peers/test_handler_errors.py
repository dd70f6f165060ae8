"""Exceptions in peer message handlers: the message is dropped, unless the error is in a guard, which is fatal."""

from types import SimpleNamespace

from cmkms.cluster.peers.link_status import PeerJournal
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.rpc import Peek
from tests.support.peer_replica import cluster, meshed
from tests.support.timeouts import eventually

BAD, GOOD = Peek(1, 1, "testnet-1"), Peek(2, 1, "testnet-1")


class _Broken(Guard):
    def __init__(self):
        """Skip initialization, since only `peek` is called."""

    def peek(self):
        raise ZeroDivisionError


def fail(_member, message):
    if message == BAD:
        raise ZeroDivisionError


async def test_failing_message_is_dropped_and_next_one_is_handled():
    one, two = cluster()
    one.answers = fail
    async with meshed(one, two):
        for message in (BAD, GOOD):
            two.net.send(one.me, message)
        await eventually(lambda: (two.me, GOOD) in one.messages)
        assert [(member, type(error)) for member, error in one.dropped] == [(two.me, ZeroDivisionError)]
        assert one.count("up", two.me) == 1


async def test_error_in_hello_starts_no_session():
    one, two = cluster()
    one.peer_up = lambda *_: 1 // 0
    async with meshed(two):
        await one.start()
        await eventually(lambda: one.dropped)
        one.peer_up = type(one).peer_up.__get__(one)
        await eventually(lambda: two.me in one.connected())
        await one.stop()
    assert one.bugs == []


async def test_error_inside_guard_is_fatal():
    one, two = cluster()
    one.answers = lambda _member, message: _Broken().peek() if message == BAD else None
    async with meshed(one, two):
        two.net.send(one.me, BAD)
        await eventually(lambda: one.bugs)
        assert one.dropped == []
        one.bugs.clear()


def test_repeated_bug_is_logged_once_with_its_exception():
    lines = []
    journal = PeerJournal(SimpleNamespace(error=lambda _event, **fields: lines.append(fields)))
    for _ in range(1000):
        try:
            fail("", BAD)
        except ZeroDivisionError as error:
            journal.bug("b", error)
    (fields,) = lines
    assert isinstance(fields["exc_info"], ZeroDivisionError)
