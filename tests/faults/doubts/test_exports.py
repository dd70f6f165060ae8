"""An export from running replicas covers the cluster's doubt, and nothing but that, however often it is repeated."""

import json

import pytest

from tests.faults.doubts.halted_chain import halted_site, next_signer_signs
from tests.faults.doubts.starts import CONFIRM, intact, migrated, rebooted
from tests.support.ports import free_port
from tests.support.sentry_rpc import HEIGHT
from tests.support.standalone_replica import CHAIN, signs, vote


async def export(replica):
    """Return the exported state, and whether the command warned about a doubt."""
    result = await replica.run("state", "export")
    return json.loads(result.out), "WARNING" in result.text


async def export_repeatedly(site):
    """Export on every replica, and once more after all of them have restarted."""
    exports = [await export(replica) for replica in (site.members[0], *site.members)]
    await site.stop_all()
    await site.start_all()
    return [*exports, await export(site.members[-1])]


def is_last_vote(state):
    return (state["height"], state["round"], state["step"]) == (str(HEIGHT - 1), 0, 3)


async def reboot(*replicas):
    for replica in replicas:
        await replica.stop()
        replica.lose_memory()
    for replica in replicas:
        await replica.start()


async def test_one_rebooted_replica_among_two_intact_ones_is_no_doubt(site):
    await intact(site)
    await reboot(site.members[0])
    await site.connected()
    for state, warns in await export_repeatedly(site):
        assert (is_last_vote(state), warns) == (True, False)


async def test_one_intact_replica_cannot_vouch_for_two_rebooted_ones(site):
    await intact(site)
    await reboot(*site.members[1:])
    await site.connected()
    for state, warns in await export_repeatedly(site):
        assert (next_signer_signs(state), warns) == (False, True)


async def test_export_of_a_stopped_intact_replica_can_be_repeated_on_the_running_cluster(site):
    await intact(site)
    await site.stop_all()
    exports = [await export(site.members[0])]
    await site.start_all()
    exports += [await export(replica) for replica in site.members]
    assert [(is_last_vote(state), warns) for state, warns in exports] == [(True, False)] * len(exports)


async def test_skipped_height_stays_covered_although_no_endpoint_shows_it(site):
    site.sentry_url = f"http://127.0.0.1:{free_port()}"
    await rebooted(site)
    assert not await signs(await site.start_node(), vote(HEIGHT + 3))
    await site.stop_node()
    assert {state["height"] for state, _ in await export_repeatedly(site)} == {str(HEIGHT + 3)}


async def test_export_leaves_the_height_open_if_the_chain_needs_the_key(tmp_path):
    async with halted_site(tmp_path, others=0) as site:
        await site.create()
        await rebooted(site)
        for state, warns in await export_repeatedly(site):
            assert (is_last_vote(state), warns) == (True, True)


async def test_advice_for_a_halted_chain_yields_a_state_that_leaves_the_confirmed_height_open(site):
    await migrated(site)
    replica = site.members[0]
    assert not next_signer_signs((await export(replica))[0])
    await replica.run("cluster", "activate", *CONFIRM)
    await replica.run("chain", "allow-height", CHAIN, HEIGHT, *CONFIRM)
    for state, warns in [await export(replica), await export(site.members[1])]:
        assert (is_last_vote(state), warns) == (True, False)


@pytest.mark.slow
async def test_confirmation_of_a_later_height_leaves_the_doubtful_one_blocked(site):
    await rebooted(site)
    await site.members[0].run("chain", "allow-height", CHAIN, HEIGHT + 3, *CONFIRM)
    state, _ = await export(site.members[0])
    assert state["height"] == str(HEIGHT + 2)
