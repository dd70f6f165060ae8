"""How a replica treats its sentry after `guard replace --lower`, whichever release ran that command."""

import asyncio
import subprocess

import pytest

from tests.support.releases import NOW, Build, command_of
from tests.support.sentry_rpc import HEIGHT, sentry
from tests.support.standalone_replica import CHAIN, KEY, signs, vote


@pytest.fixture(scope="module", params=[None, Build.WITHOUT_CUSTODY_COUNTER], ids=["this release", "undated reset"])
def program(request, tmp_path_factory):
    """This checkout, and the last build that did not record the time of a standalone replica's reset."""
    return command_of(request.param, tmp_path_factory.mktemp("released")) if request.param else NOW


async def reset(replica, node, program, above, url):
    """Sign at a great height, reset the watermark with `program`, and start again with the sentry at `url`."""
    await replica.start(never_signed=True)
    assert await signs(node, vote(100))
    await replica.stop()
    words = ("guard", "replace", "--lower", "--above", str(above), "--confirm", CHAIN, CHAIN, "--home", replica.home)
    await asyncio.to_thread(subprocess.run, [*program, *words], check=True, capture_output=True)
    config = replica.home / "config.toml"
    config.write_text(f'{config.read_text()}rpc = "{url}"\n')
    await replica.start()


async def test_vote_that_the_sentry_shows_is_not_signed_again(replica, node, program):
    with sentry([KEY.address], has_time=True) as url:
        await reset(replica, node, program, HEIGHT - 1, url)
        assert not await signs(node, vote(HEIGHT))


async def test_reset_confirms_the_first_vote_although_the_sentry_is_on_the_old_chain(replica, node, program):
    with sentry([KEY.address], has_time=True) as url:
        await reset(replica, node, program, 0, url)
        if program != NOW:  # That release left nothing that tells its reset from a restore.
            assert not await signs(node, vote(1))
            assert (await replica.invoke("chain", "allow-height", CHAIN, "1", "--confirm", CHAIN)).exit_code == 0
        assert await signs(node, vote(1))
