"""Acceptance tests of node connections: `cmkms start` reconnects, and one stalled node does not block another."""

import asyncio
import time

import pytest
import pytest_asyncio

from judge.chain import ChainPlan, run_chain
from tests.support.attachment import TRANSPORTS, attached, precommit, prevote
from tests.support.timeouts import within

# Time limit from a node's restart to the signer's first reply. The signer redials within half a second.
BACK_SECONDS = within(1.0)


pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(loop_scope="module", scope="module")
async def attachment(tmp_path_factory):
    async with attached(tmp_path_factory.mktemp("connections"), TRANSPORTS["tcp"]) as attachment:
        yield attachment


@pytest_asyncio.fixture(loop_scope="module", scope="module")
async def sentries(tmp_path_factory):
    directory = tmp_path_factory.mktemp("sentries")
    async with attached(directory, TRANSPORTS["tcp"], TRANSPORTS["unix"].format(directory)) as attachment:
        yield attachment


async def test_signer_reconnects_after_node_restart(attachment):
    height = await attachment.next_height()
    await attachment.node.sign_vote(prevote(height))
    await attachment.node.stop()
    await asyncio.sleep(0.3)
    await attachment.node.start()

    begun = time.monotonic()
    assert await attachment.node.boot() == attachment.pub_key
    assert time.monotonic() - begun < BACK_SECONDS
    await attachment.node.sign_vote(precommit(height))


async def test_stalled_node_does_not_block_another(sentries):
    """One node stalls halfway through a request while the other keeps getting signatures."""
    first, second = sentries.nodes
    stuck = asyncio.create_task(first.endpoint.exchange_bytes(b"\x50\x1a"))
    steps = [step async for step in run_chain(second, ChainPlan(await sentries.next_height(), heights=10))]
    stuck.cancel()
    await asyncio.gather(stuck, return_exceptions=True)

    assert max(step.waited for step in steps) < within(1.0)
