"""`cmkms state export` on a cluster of real replicas: what it writes, and that a refusal leaves them signing."""

import json
import signal

from cmkms.core.votes.hrs import MAX_ROUND
from tests.process.faults.doubts.starts import CONFIRM, intact, migrated
from tests.process.faults.doubts.uses import REFUSED
from tests.support.node_rpc import HEIGHT
from tests.support.standalone_replica import CHAIN


async def export(replica, *flags):
    """Return the height, round and step of the exported state."""
    state = json.loads((await replica.run("state", "export", *flags)).out)
    return int(state["height"]), state["round"], state["step"]


async def refusal(replica, *flags):
    result = await replica.run("state", "export", *flags, expect=REFUSED)
    assert result.out == ""
    return result.text


async def test_export_is_repeated_only_with_a_bound(site):
    await intact(site)
    first, second, third = site.members
    assert await export(first) == (HEIGHT - 1, 0, 3)
    assert "already been exported" in await refusal(second)
    assert await export(third, "--above", HEIGHT + 5) == (HEIGHT + 5, MAX_ROUND, 3)


async def test_stopped_member_does_not_export_even_with_a_bound(site):
    await intact(site)
    async with site.members[0].stopped():
        for flags in ((), ("--above", HEIGHT)):
            assert "kms-1, kms-2 could go on signing" in await refusal(site.members[0], *flags)
    await site.connected()
    assert await export(site.members[0]) == (HEIGHT - 1, 0, 3)


async def test_confirmation_lets_a_halted_chain_continue_with_the_next_signer(site):
    await migrated(site)
    assert "another signer has had the key" in await refusal(site.members[0])
    await site.members[0].run("chain", "allow-height", CHAIN, HEIGHT, *CONFIRM)
    assert await export(site.members[1]) == (HEIGHT - 1, MAX_ROUND, 3)


async def test_replicas_with_the_doubt_file_of_an_earlier_release_reclaim_the_key(site):
    await intact(site)
    await export(site.members[0])
    await site.stop_all(signal.SIGKILL)
    for replica in site.members:
        (replica.home / "data" / CHAIN / "doubt.json").write_text('{"kind":1,"withheld":9}\n')
    await site.start_all()
    assert "reclaimed the key" in (await site.members[0].run("cluster", "activate", *CONFIRM)).text
