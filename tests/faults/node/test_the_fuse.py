"""A disk that fails under a running replica. The replica keeps running, answers without its guard, and never signs
again.
"""

import resource

import pytest

from judge.wire import SignVoteRequest, VoteReply
from tests.support.standalone_replica import CHAIN, OTHER, vote

HALF_A_GUARD_FILE = 8192
"""A limit on the size of files. The second slot of a guard is above it."""


def request(height):
    return SignVoteRequest(CHAIN, vote(height))


@pytest.fixture
async def peer(replica, listener):
    """A validator whose signer signed height 1, and then could not write any more."""
    await replica.start(never_signed=True)
    peer = await listener.meet()
    await peer.ask(request(1))
    assert isinstance(await peer.answer(), VoteReply)
    await break_disk(replica, peer)
    return peer


async def break_disk(replica, peer):
    """From now on, one of any two writes of a guard fails. Send requests until one did."""
    resource.prlimit(replica.process.pid, resource.RLIMIT_FSIZE, (HALF_A_GUARD_FILE, HALF_A_GUARD_FILE))
    await peer.ask(request(2), request(3))
    await replica.logged("GUARD DISABLED")


async def test_the_status_reports_a_disabled_guard(replica, peer):
    status = await replica.chain_status()
    assert status["guard"]["state"] == "fused"
    assert status["guard"]["fuse"]["reason"]
    assert status["guard"]["height"] in {1, 2}
    assert "this guard is disabled" in status["waiting_for"]


async def test_a_restart_does_not_clear_it(replica, peer, listener):
    peer.close()
    await replica.stop()
    await replica.start()
    again = await listener.meet()
    await again.ask(request(3), request(4))
    assert not await again.has_answer(1.0)
    assert await replica.guard_state() == "fused"
    assert "cmkms guard replace" in replica.log


@pytest.mark.slow
async def test_the_other_chains_of_the_disk_are_not_signed_for_either(replica, listener, other):
    replica.add_chain(OTHER, other.address)
    await replica.start(never_signed=True)
    peer = await listener.meet()
    await break_disk(replica, peer)
    assert await replica.guard_state(OTHER) == "fused"
