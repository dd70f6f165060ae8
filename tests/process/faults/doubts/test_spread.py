"""A doubt about another signer reaches every guard that needs it, and no other."""

import shutil

from tests.process.faults.doubts.starts import CONFIRM, imported, intact, reclaimed
from tests.support.node_rpc import HEIGHT
from tests.support.standalone_replica import CHAIN


async def test_import_on_one_stopped_replica_makes_every_guard_unproven(site):
    await imported(site)
    assert not await site.signs_doubtful_vote()


async def test_guards_without_a_doubt_sign_the_vote_that_the_other_tests_request(site):
    await intact(site)
    assert await site.signs_doubtful_vote()


async def test_restart_of_an_unproven_replica_leaves_the_verified_guards_alone(site):
    await reclaimed(site)
    while not await site.signs_doubtful_vote():
        await site.members[0].run("chain", "allow-height", CHAIN, HEIGHT, *CONFIRM)
    await site.until(lambda: all(member.guard["height"] == HEIGHT for member in site.members), "all have the vote")
    # Only a majority is sure to have accepted the vote. The third guard may have copied it, and still be unproven.
    *verified, renewed = sorted(site.members, key=lambda member: member.trust == "unproven")
    assert "unproven" not in [member.trust for member in verified]

    # A new guard adopts the cluster's reclaim, and stays unproven until its first vote.
    async with renewed.stopped():
        renewed.lose_memory()
        shutil.rmtree(renewed.home / "data")
    await site.connected()
    await renewed.run("cluster", "renew-guard", renewed.name, "--yes")
    await site.until(lambda: renewed.trust == "unproven", "the new guard is unproven")
    for _ in range(2):  # By the second restart, the peers have handled everything that the first one sent them.
        async with renewed.stopped():
            pass
        await site.connected()
    assert (renewed.trust, "unproven" in [member.trust for member in verified]) == ("unproven", False)
