"""Real processes on a halted chain: the warning before a vote is held, the confirmation, and what follows it."""

import asyncio
import re
import time
from contextlib import suppress

import pytest

from cmkms.core.guard.liveness_marker import FOLDER
from judge.errors import NodeSideError
from tests.support.node_rpc import HEIGHT, sentry
from tests.support.releases import PREVIOUS, command_of
from tests.support.standalone_replica import CHAIN, KEY, OTHER, precommit, signs, vote

CONFIRM = ("chain", "allow-height", CHAIN, str(HEIGHT))
SUGGESTED = f"`cmkms {' '.join(CONFIRM)}"


@pytest.fixture
def halted():
    """Yield the URL of a sentry, and the validators whose prevotes it shows. The chain does not need our key."""
    with sentry(voters := [], has_time=True, others=9) as url:
        yield url, voters


async def stop_at_the_halt(replica, node, url, *, reboots=True):
    """Sign the chain's last block, stop the replica and add the sentry to its configuration."""
    await replica.start(never_signed=True)
    assert await signs(node, precommit(HEIGHT - 1))
    file_id = (await replica.chain_status())["guard"]["nonce"]
    await replica.stop()
    with (replica.home / "config.toml").open("a") as config:
        config.write(f'rpc = "{url}"\n')
    if reboots:
        (FOLDER / f"cmkms-{file_id}").unlink()


async def keep_asking(node):
    while True:
        with suppress(NodeSideError):
            return await signs(node, vote(HEIGHT))


def has_heard_sentry(chain):
    return "confirmation-needed" in chain["warnings"] and "last block" in str(chain["proof"]["endpoints"])


async def test_upgrade_during_a_halt_needs_no_operator(replica, node, halted, tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(replica, "command", command_of(PREVIOUS, tmp_path))
        await stop_at_the_halt(replica, node, halted[0], reboots=False)
    await replica.start()
    assert (await replica.chain_status())["guard"]["verification"]["trust"] == "intact"
    assert await signs(node, vote(HEIGHT))


async def test_only_validator_needs_no_operator_although_identifying_its_node_is_slow(replica, node):
    def is_own():
        time.sleep(0.3)  # Sixteen such replies outlast the wait for a sentry.
        return True

    with sentry([], has_time=True, is_own=is_own) as url:
        await stop_at_the_halt(replica, node, url)
        await replica.start()
        assert await keep_asking(node)


async def test_checks_fail_before_the_first_vote_and_name_the_command(replica, node, halted):
    await stop_at_the_halt(replica, node, halted[0])
    await replica.start()
    await node.pub_key()
    await replica.wait_for_status(has_heard_sentry)
    commands = ("cluster wait --timeout 0", "status --check", "doctor", "status")
    waited, *_, status = results = [await replica.invoke(*words.split()) for words in commands]
    assert [(SUGGESTED in result.output, result.exit_code) for result in results] == [(True, 1)] * 3 + [(True, 0)]
    assert "can sign" not in waited.output
    assert "ready" not in status.output


async def test_prompt_after_a_reboot_shows_the_evidence_and_states_the_condition(replica, node, halted):
    await stop_at_the_halt(replica, node, halted[0])
    await replica.start()
    await replica.wait_for_status(has_heard_sentry)
    asked = await replica.invoke(*CONFIRM)
    assert asked.exit_code == 1
    for expected in (
        "as after a reboot",
        "host booted",
        "precommit at 8/0, 20",
        "last block 8",
        "at height 9 or above",
    ):
        assert expected in asked.stderr


async def test_round_with_a_lost_vote_is_confirmed_only_once_the_guard_has_that_vote(replica, node, halted, tmp_path):
    url, voters = halted
    await stop_at_the_halt(replica, node, url)
    voters.append(KEY.address)
    await replica.start()
    chain = await replica.wait_for_status(lambda chain: f"{CHAIN} {HEIGHT + 1}" in str(chain["warnings"]))
    refused = await replica.invoke(*CONFIRM, "--confirm", CHAIN)
    assert (chain["proof"]["unknown_vote"], refused.exit_code) == ("prevote at 9/0", 2)
    assert "no guard has recorded" in refused.stderr

    await replica.stop()
    (state := tmp_path / "state.json").write_text(
        f'{{"height": "{HEIGHT}", "round": "0", "step": 1, "block_id": null}}'
    )
    await replica.cmkms("state", "import", CHAIN, str(state))
    await replica.start()
    await replica.cmkms(*CONFIRM, "--confirm", CHAIN)
    assert [await signs(node, vote(HEIGHT)), await signs(node, precommit(HEIGHT))] == [False, True]


async def test_confirmation_is_recorded_in_the_log_and_the_history(replica, node, halted):
    await stop_at_the_halt(replica, node, halted[0])
    await replica.start()
    await replica.cmkms(*CONFIRM, "--confirm", CHAIN)
    await replica.stop()
    assert "an operator confirmed that a height is unsigned" in replica.log_file.read_text()
    assert f"confirmed height {HEIGHT} of {CHAIN}" in await replica.cmkms("history")


async def test_node_that_is_still_asking_gets_its_signature_after_the_confirmation(replica, node, halted):
    await stop_at_the_halt(replica, node, halted[0])
    await replica.start()
    asking = asyncio.create_task(keep_asking(node))
    await replica.wait_for_status(lambda chain: chain["verdict"]["outcome"] == "cannot-sign")
    confirmed = await replica.invoke(*CONFIRM, "--confirm", CHAIN)
    assert (confirmed.exit_code, await asking) == (0, True)


async def test_node_that_gave_up_is_reported_until_it_asks_again(replica, node):
    """Without a sentry that responds, the vote is refused, which is final for a node."""
    await stop_at_the_halt(replica, node, "http://127.0.0.1:9")
    await replica.start()
    assert not await signs(node, vote(HEIGHT))
    confirmed = await replica.invoke(*CONFIRM, "--confirm", CHAIN)
    assert confirmed.exit_code == 0
    await replica.wait_for_status(lambda chain: "node-gave-up" in str(chain))
    assert (await replica.invoke("cluster", "wait", "--timeout", "0")).exit_code == 1
    assert await replica.gauges("cmkms_can_sign", "cmkms_signing_overdue") == [0, 1]
    assert await signs(node, vote(HEIGHT))
    assert await replica.gauges("cmkms_can_sign") == [1]


async def test_only_the_halted_one_of_two_chains_needs_a_confirmation(replica, node, other, halted):
    replica.chains = {OTHER: [other.address]} | replica.chains
    replica.make_key(OTHER)
    replica.configure()
    await stop_at_the_halt(replica, node, halted[0])
    await replica.start()
    assert await signs(other, vote(1))
    await replica.wait_for_status(has_heard_sentry)
    shown = (await replica.invoke("status")).stdout
    assert (shown.startswith("CAN SIGN for 1 of 2 chains"), SUGGESTED in shown) == (True, True)
    assert re.search(rf"^{CHAIN} +CONFIRMATION NEEDED  ", shown, re.MULTILINE)

    assert (await replica.invoke(*CONFIRM, "--confirm", CHAIN)).exit_code == 0
    assert await signs(node, vote(HEIGHT))
