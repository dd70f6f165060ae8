"""How a replica treats its sentry after `guard replace --lower`."""

import asyncio
import subprocess

from tests.support.node_rpc import HEIGHT, sentry
from tests.support.releases import NOW
from tests.support.standalone_replica import CHAIN, KEY, signs, vote


async def reset(replica, node, above, url):
    """Sign at a great height, reset the watermark, and start again with the sentry at `url`."""
    await replica.start(never_signed=True)
    assert await signs(node, vote(100))
    await replica.stop()
    words = ("guard", "replace", "--lower", "--above", str(above), "--confirm", CHAIN, CHAIN, "--home", replica.home)
    await asyncio.to_thread(subprocess.run, [*NOW, *words], check=True, capture_output=True)
    config = replica.home / "config.toml"
    config.write_text(f'{config.read_text()}rpc = "{url}"\n')
    await replica.start()


async def test_vote_that_the_sentry_shows_is_not_signed_again(replica, node):
    with sentry([KEY.address], has_time=True) as url:
        await reset(replica, node, HEIGHT - 1, url)
        assert not await signs(node, vote(HEIGHT))


async def test_reset_confirms_the_first_vote_although_the_sentry_is_on_the_old_chain(replica, node):
    with sentry([KEY.address], has_time=True) as url:
        await reset(replica, node, 0, url)
        assert await signs(node, vote(1))
