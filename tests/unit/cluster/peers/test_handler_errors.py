"""Exceptions in peer message handlers: the message is dropped, unless the error is in a guard, which is fatal."""

from functools import partial
from types import SimpleNamespace

import pytest

from cmkms.cluster.peers.journal import PeerJournal
from cmkms.core.errors import BrokenInvariantError, DiskError, GuardBugError, GuardInvariantError
from cmkms.core.guard.messages import Peek
from tests.support.peer_replica import cluster, meshed
from tests.support.timeouts import eventually

BAD = Peek(rpc=1, term=1, key_id="testnet-1")
GOOD = Peek(rpc=2, term=1, key_id="testnet-1")


def fail(_member, message, error=ZeroDivisionError):
    if message == BAD:
        raise error


@pytest.mark.parametrize("kind", [ZeroDivisionError, DiskError, BrokenInvariantError])
async def test_failing_message_is_dropped_and_next_one_is_handled(kind):
    one, two = cluster()
    one.answers = partial(fail, error=kind)
    async with meshed(one, two):
        for message in (BAD, GOOD):
            two.net.send(one.me, message)
        await eventually(lambda: (two.me, GOOD) in one.messages)
        assert [(member, type(error)) for member, error in one.dropped] == [(two.me, kind)]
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


@pytest.mark.parametrize("kind", [GuardBugError, GuardInvariantError])
async def test_bug_inside_guard_is_fatal(kind):
    one, two = cluster()
    one.answers = partial(fail, error=kind)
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
