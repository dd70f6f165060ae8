"""`cluster activate --chain-waits` confirms a height in its first run, even if that run also reclaims the key."""

import asyncio

from tests.faults.doubts.halted_chain import halted_site
from tests.faults.doubts.starts import CONFIRM, intact
from tests.support.sentry_rpc import HEIGHT

RECLAIM = ("cluster", "activate", "--chain-waits", *CONFIRM)


async def test_reclaim_confirms_the_height_that_a_connected_node_requests(tmp_path):
    async with halted_site(tmp_path) as site:
        await site.create(1)
        await intact(site)
        (replica,) = site.members
        await replica.run("state", "export")
        assert "no height was confirmed" in (await replica.run(*RECLAIM)).text

        await replica.run("state", "export", "--above", HEIGHT - 1)
        await (await site.start_node()).pub_key()
        reclaim = asyncio.create_task(replica.run(*RECLAIM))
        await site.until(
            lambda: replica.trust == "unproven" and "export" not in replica.chain["waiting_for"], "reclaimed"
        )
        await site.signs_doubtful_vote()
        assert f"can sign height {HEIGHT} and above" in (await reclaim).text
