"""How a replica reports node problems (no connection, wrong chain, height too far ahead) and maintenance."""

import asyncio
from itertools import count

import pytest

from cmkms.config.home import Home
from cmkms.nodes.rpc.validator import MAX_LAG_BLOCKS
from cmkms.replica.control.client import call
from cmkms.replica.control.requests import GetKeyHistory
from judge.errors import RemoteSignerError
from tests.support.node_rpc import HEIGHT, sentry
from tests.support.screens import unwrapped
from tests.support.standalone_replica import CHAIN, vote


async def test_activation_without_connected_node_requires_confirmation(replica, listener, monkeypatch):
    """The listener never responds, like a node that is using another signer.

    A node that retries on another replica briefly looks the same, so only the replica can tell when to stop waiting.
    """
    monkeypatch.setattr("cmkms.cli.commands.cluster.activate.ASKING_SECONDS", 0.5)
    begin = ("cluster", "activate", "--never-signed", "--yes")
    await replica.start()
    refused = await replica.invoke(*begin)
    assert refused.exit_code == 2
    assert f"the node at {listener.where} is not connected to any replica" in refused.stderr
    assert not call(Home(replica.home).control_socket, GetKeyHistory(chain=CHAIN)).may_be_retrying
    assert await replica.guard_state() == "unborn"
    assert (await replica.invoke(*begin, "--confirm", CHAIN)).exit_code == 0


async def test_node_far_ahead_is_reported_and_served_once_its_height_is_imported(replica, node, tmp_path):
    await replica.start(never_signed=True)
    await node.sign_vote(vote(1))
    await replica.stop()
    await replica.start()
    with pytest.raises(RemoteSignerError):
        await node.sign_vote(vote(20_000_000))
    status = await replica.chain_status()
    assert not status["can_sign"]
    assert "docs/INCIDENTS.md#large-height-jump" in status["waiting_for"]

    await replica.stop()
    (state := tmp_path / "state.json").write_text('{"height": "19999999", "round": 0, "step": 3}')
    await replica.cmkms("state", "import", CHAIN, str(state))
    await replica.start()
    await replica.cmkms("chain", "allow-height", CHAIN, "20000000", "--confirm", CHAIN)
    await node.sign_vote(vote(20_000_000))


async def test_node_of_wrong_chain_is_reported_by_every_command(replica, node):
    """The node already has the public key and keeps requesting votes."""
    replica.chains = {"other-1": replica.chains[CHAIN]}
    replica.make_key("other-1")
    replica.configure()
    await replica.start()
    why = f"the node is asking for chain '{CHAIN}'"
    with pytest.raises(RemoteSignerError):
        await node.sign_vote(vote(1))
    assert (await replica.invoke("cluster", "activate", "--never-signed", "--yes")).exit_code == 0
    for words in (("status",), ("status", "--check"), ("doctor",)):
        assert why in unwrapped((await replica.invoke(*words)).output), words


async def test_promotion_of_the_only_sentry_is_a_warning_that_fails_no_check(replica, node):
    """The node is well ahead from the start, since the check fails if a sentry that is in sync shows no precommit."""
    is_promoted = False
    heights = count(HEIGHT + MAX_LAG_BLOCKS)

    async def keep_voting():
        for height in heights:
            await node.sign_vote(vote(height))
            await asyncio.sleep(0.2)

    def is_up_to_date(chain):
        return ("no-sentry" in chain["warnings"]) == is_promoted

    with sentry((), is_own=lambda: is_promoted) as url:
        config = replica.home / "config.toml"
        config.write_text(config.read_text() + f'rpc = "{url}"\n')
        await replica.start(never_signed=True)
        await node.sign_vote(vote(next(heights)))
        async with asyncio.TaskGroup() as tasks:
            voting = tasks.create_task(keep_voting())
            for is_promoted in (False, True, False):
                await replica.wait_for_status(is_up_to_date)
                assert ("lists no sentry" in (await replica.invoke("status")).output) == is_promoted
                for words in (("status", "--check"), ("cluster", "wait")):
                    checked = await replica.invoke(*words)
                    assert checked.exit_code == 0, checked.output
            voting.cancel()


async def test_status_says_beforehand_that_a_reboot_would_halt_the_chain(replica, node):
    with sentry((), others=1, is_own=lambda: True) as url:
        config = replica.home / "config.toml"
        config.write_text(config.read_text() + f'rpc = "{url}"\n')
        await replica.start(never_signed=True)
        await node.sign_vote(vote(HEIGHT + MAX_LAG_BLOCKS))
        await replica.wait_for_status(lambda chain: "the chain will halt" in chain["warnings"].get("no-sentry", ""))


async def test_maintenance_window_is_validated_and_shown_in_status(replica):
    await replica.start(never_signed=True)
    assert (await replica.invoke("maintenance", "on", "--for", "25h")).exit_code == 2
    assert (await replica.invoke("maintenance", "on", "--for", "0s")).exit_code == 2
    assert "maintenance window ends at" in (await replica.invoke("maintenance", "on", "--for", "30m")).stdout
    assert (await replica.status())["maintenance"]
    assert (await replica.invoke("maintenance", "off")).exit_code == 0
    assert not (await replica.status())["maintenance"]


async def test_height_can_be_confirmed_in_advance_only_if_a_guard_may_have_lost_votes(replica, node):
    await replica.start(never_signed=True)
    await node.sign_vote(vote(1))
    needless = await replica.invoke("chain", "allow-height", CHAIN, "5")
    assert (needless.exit_code, "skipping no height" in needless.stderr) == (2, True)

    await replica.stop()
    assert (await replica.invoke("guard", "replace", CHAIN, "--above", "3", "--confirm", CHAIN)).exit_code == 0
    await replica.start()
    assert (await replica.invoke("chain", "allow-height", CHAIN, "5", "--confirm", CHAIN)).exit_code == 0
    await node.sign_vote(vote(5))


async def test_skipped_height_can_be_confirmed_but_its_refusal_does_not_suggest_that(replica, node):
    await replica.start(never_signed=True)
    await node.sign_vote(vote(1))
    await replica.stop()
    await replica.start()
    with pytest.raises(RemoteSignerError, match=r"height 5 is skipped because this key may already have signed it$"):
        await node.sign_vote(vote(5))
    other_height = await replica.invoke("chain", "allow-height", CHAIN, "60000000", "--confirm", CHAIN)
    assert (other_height.exit_code, "the last vote is at height 1" in other_height.stderr) == (2, True)
    unconfirmed = await replica.invoke("chain", "allow-height", CHAIN, "5")
    assert (unconfirmed.exit_code, "lift the hold on height 5" in unconfirmed.stderr) == (1, True)

    assert (await replica.invoke("chain", "allow-height", CHAIN, "5", "--confirm", CHAIN)).exit_code == 0
    await node.sign_vote(vote(5))


async def test_lost_relay_ends_the_steady_period(replica, node, relay):
    await replica.start(never_signed=True)
    await node.sign_vote(vote(1))
    before = await replica.chain_status()

    relay.kill_9()
    await replica.wait_for_status(lambda chain: not chain["steady_since"])
    assert (await replica.chain_status())["verdict"]["outcome"] == "no-node"

    relay.start()
    await replica.wait_for_status(lambda chain: chain["steady_since"] > before["steady_since"] > "")
    assert (await replica.chain_status())["since"] == before["since"]
