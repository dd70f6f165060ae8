"""Disk failure under a running replica: its guard is disabled, and it stays up but stops signing for good."""

import resource

import pytest

from judge.wire import SignVoteRequest, VoteReply
from tests.support.standalone_replica import CHAIN, OTHER, vote

HALF_A_GUARD_FILE = 8192
"""A file size limit that excludes the guard's second slot."""


def request(height):
    return SignVoteRequest(CHAIN, vote(height))


@pytest.fixture
async def peer(replica, listener):
    """A connection to a replica that signed height 1 before its disk failed."""
    await replica.start(never_signed=True)
    peer = await listener.meet()
    await peer.ask(request(1))
    assert isinstance(await peer.answer(), VoteReply)
    await break_disk(replica, peer)
    return peer


async def break_disk(replica, peer):
    """Make every other guard write fail, and send requests until one does."""
    resource.prlimit(replica.process.pid, resource.RLIMIT_FSIZE, (HALF_A_GUARD_FILE, HALF_A_GUARD_FILE))
    await peer.ask(request(2), request(3))
    await replica.logged("GUARD DISABLED")


async def test_status_reports_disabled_guard(replica, peer):
    status = await replica.chain_status()
    assert status["guard"]["state"] == "fused"
    assert status["guard"]["fuse"]["reason"]
    assert status["guard"]["height"] in {1, 2}
    assert "this guard is disabled" in status["waiting_for"]


async def test_guard_stays_disabled_after_restart(replica, peer, listener):
    peer.close()
    await replica.stop()
    await replica.start()
    again = await listener.meet()
    await again.ask(request(3), request(4))
    assert not await again.has_answer(1.0)
    assert await replica.guard_state() == "fused"
    assert "cmkms guard replace" in replica.log


@pytest.mark.slow
async def test_disk_failure_disables_guards_of_other_chains_too(replica, listener, other):
    replica.add_chain(OTHER, other.address)
    await replica.start(never_signed=True)
    peer = await listener.meet()
    await break_disk(replica, peer)
    assert await replica.guard_state(OTHER) == "fused"
