"""Graceful shutdown: a replica exits quickly, resets every connection and keeps its sign state."""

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
"""SIGHUP is included because a process receives it when its terminal closes."""
SOON = within(1.0)
"""Time limit for a shutdown, in seconds."""


@pytest.mark.parametrize("number", STOP_SIGNALS)
async def test_stop_signal_exits_with_code_0_within_a_second(replica, node, number):
    await replica.start(never_signed=True)
    await node.sign_vote(vote(1))
    before = time.monotonic()
    assert await replica.stop(number) == 0
    assert time.monotonic() - before < SOON
    assert [line["level"] for line in replica.events("stopped")] == ["info"]


@pytest.mark.slow
async def test_sighup_is_ignored_under_nohup(replica, node):
    # Bypass the fork server, so that the process inherits the test's ignored signals.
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


async def test_shutdown_resets_connection_with_held_request(replica, listener):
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
async def test_sign_state_survives_restart(replica, node, number):
    await replica.start(never_signed=True)
    first = await node.sign_vote(vote(1))
    await replica.stop(number)
    await replica.start()
    assert (await node.sign_vote(replace(vote(1), time=Time(1_700_000_003)))).reply == first.reply
    with pytest.raises(RemoteSignerError, match="conflicting data"):
        await node.sign_vote(replace(vote(1), block_id=block_id(1, 1)))
