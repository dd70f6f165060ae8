"""The ways in which guards come to doubt that `HEIGHT` is unsigned. Each leaves the replicas running without a node."""

from cmkms.core.votes.hrs import HRS, Step
from cmkms.core.votes.signbytes import vote_sign_bytes
from cmkms.keys.state_file import SignState, render_state
from tests.support import votes
from tests.support.node_rpc import HEIGHT
from tests.support.standalone_replica import CHAIN, KEY, precommit, signs

CONFIRM = ("--confirm", CHAIN)


def state_file(site, height=HEIGHT - 1):
    """Write the state of another signer whose last recorded vote is the precommit at `height`."""
    sign_bytes = vote_sign_bytes(CHAIN, votes.precommit(height).vote)
    path = site.inputs / f"state-{height}.json"
    path.write_bytes(render_state(SignState(HRS(height, 0, Step.PRECOMMIT), sign_bytes, KEY.sign(sign_bytes))))
    return path


async def _sign_and_stop(site, height=HEIGHT - 1):
    """Sign a precommit with every guard, stop the replicas and list the sentry."""
    await site.start_all("--never-signed", CHAIN)
    assert await signs(await site.start_node(), precommit(height))
    await site.until(lambda: all(replica.guard["height"] == height for replica in site.members), "all have the vote")
    await site.stop_node()
    await site.stop_all()
    site.list_sentry()


async def intact(site):
    """No doubt: the replicas were merely restarted."""
    await _sign_and_stop(site)
    await site.start_all()


async def rebooted(site):
    """Every host was rebooted, which no guard can tell from a restore."""
    await _sign_and_stop(site)
    for replica in site.members:
        replica.lose_memory()
    await site.start_all()


async def migrated(site):
    """The key has just moved to cmkms."""
    site.list_sentry()
    await site.start_all()
    await site.members[0].run("cluster", "activate", "--from", state_file(site), "--yes", *CONFIRM)
    await _all_unproven(site)


async def reclaimed(site):
    """The key was exported without a doubt, and has been taken back."""
    await intact(site)
    # This file belongs to the starting point, and rightly leaves `HEIGHT` open.
    await site.members[0].run("state", "export", "--out", site.inputs / "exported.json")
    await site.members[0].run("cluster", "activate", *CONFIRM)
    await _all_unproven(site)


async def imported(site):
    """One replica has imported another signer's later state while it was stopped."""
    await _sign_and_stop(site, HEIGHT - 2)
    await site.members[-1].run("state", "import", CHAIN, state_file(site))
    await site.start_all()
    await _all_unproven(site)


async def _all_unproven(site):
    await site.until(lambda: set(site.trusts) == {"unproven"}, "every guard is unproven")


TRUST_AFTER = {rebooted: "maybe-restored", migrated: "unproven", reclaimed: "unproven", imported: "unproven"}
"""Each starting point that has a doubt, with the trust state of its guards."""
