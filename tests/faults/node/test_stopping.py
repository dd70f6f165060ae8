"""The end of a replica: it is quick, resets every connection, and loses no signature."""

import signal
import time
from dataclasses import replace

import pytest

from judge.chain import block_id
from judge.errors import RemoteSignerError
from judge.values import Time
from judge.wire import SignVoteRequest
from tests.support.standalone_replica import CHAIN, UP, signs, vote
from tests.support.timeouts import within

STOP_SIGNALS = [signal.SIGTERM, signal.SIGINT, signal.SIGHUP]
"""The last one is sent when the terminal of the process closes."""
SOON = within(1.0)
"""The time limit for a stop (s)."""


@pytest.mark.parametrize("number", STOP_SIGNALS)
async def test_sigterm_ends_it_within_a_second_with_exit_code_0(replica, node, number):
    await replica.start(never_signed=True)
    await node.sign_vote(vote(1))
    before = time.monotonic()
    assert await replica.stop(number) == 0
    assert time.monotonic() - before < SOON
    assert [line["level"] for line in replica.events("stopped")] == ["info"]


@pytest.mark.slow
async def test_started_by_nohup_it_outlives_its_terminal(replica, node):
    # So it is no child of the fork server, and ignores the same signals as the tests.
    replica.environment["PYTHONPATH"] = ""
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        replica.spawn(never_signed=True)
    finally:
        signal.signal(signal.SIGHUP, before)
    await replica.logged(UP)
    replica.process.send_signal(signal.SIGHUP)
    assert await signs(node, vote(1))
    assert await replica.stop() == 0


async def test_every_connection_is_reset_also_one_with_a_held_request(replica, listener):
    await replica.start()
    peer = await listener.meet()
    await peer.ask(SignVoteRequest(CHAIN, vote(1)))
    assert not await peer.has_answer(0.2)
    before = time.monotonic()
    replica.process.send_signal(signal.SIGTERM)
    assert await peer.gone()
    assert await replica.ended() == 0
    assert time.monotonic() - before < SOON


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
async def test_signatures_from_before_a_stop_are_known_after_it(replica, node, number):
    await replica.start(never_signed=True)
    first = await node.sign_vote(vote(1))
    await replica.stop(number)
    await replica.start()
    assert (await node.sign_vote(replace(vote(1), time=Time(1_700_000_003)))).reply == first.reply
    with pytest.raises(RemoteSignerError, match="conflicting data"):
        await node.sign_vote(replace(vote(1), block_id=block_id(1, 1)))
