"""Signatures in quick succession are recorded in batches, but no reader misses one."""

from dataclasses import replace

import pytest

from judge.chain import block_id
from judge.errors import RemoteSignerError
from tests.support.standalone_replica import CHAIN, vote

HEIGHTS = range(1, 6)


async def test_burst_is_complete_and_in_order_for_every_reader(replica, node):
    async def burst(first):
        for height in HEIGHTS:
            await node.sign_vote(vote(first + height))

    await replica.start(never_signed=True)
    await burst(0)
    _, metrics = await replica.get("/metrics")
    assert f'cmkms_sign_requests_total{{chain_id="{CHAIN}",result="signed",type="prevote"}} 5.0' in metrics

    await burst(10)
    await replica.logged('"height":15')  # Nothing reads the backlog this time.

    await burst(20)
    with pytest.raises(RemoteSignerError):
        await node.sign_vote(replace(vote(25), block_id=block_id(25, 7)))
    await replica.logged('"refused"')
    assert replica.log.index('"height":25') < replica.log.index('"refused"')

    await burst(30)
    assert await replica.stop() == 0
    logged = [line["height"] for line in replica.events("signed")]
    assert logged == [first + height for first in (0, 10, 20, 30) for height in HEIGHTS]
