"""An edit to a signing chain changes only what was edited, and a replaced node is served until the new one votes."""

import asyncio
import json
import shutil

import pytest

from cmkms.replica.control.client import call
from cmkms.replica.control.requests import Reload
from judge.errors import RemoteSignerError
from judge.node import SimulatedNode
from tests.support.node_rpc import HEIGHT, sentry
from tests.support.relay_process import accepted_by
from tests.support.replica_processes import eventually
from tests.support.standalone_replica import CHAIN, KEY, OTHER, PATIENCE, precommit, signs, vote


@pytest.fixture
async def new(oracle):
    """The validator's node on another host."""
    async with SimulatedNode("tcp://127.0.0.1:0", CHAIN, witness=oracle) as new:
        new.knows(KEY.pub_key)
        yield new


async def edit(replica, text):
    """Replace config.toml, and wait until the replica has applied it."""
    reloads = len(replica.events("config.toml has changed"))
    (replica.home / "config.toml").write_text(text)
    call(replica.home / "data/@control", Reload())
    await eventually(lambda: len(replica.events("config.toml has changed")) > reloads, lambda: replica.log)


async def list_nodes(replica, *addresses):
    text = (replica.home / "config.toml").read_text()
    await edit(replica, text.replace(json.dumps(replica.chains[CHAIN]), json.dumps(addresses)))
    replica.chains[CHAIN] = addresses


async def shows(replica, holds):
    """Wait until a predicate holds for the text of `cmkms status`, with its lines joined."""
    async with asyncio.timeout(2 * PATIENCE):
        while not holds(" ".join((await replica.invoke("status")).output.split())):  # noqa: ASYNC110 - another process
            await asyncio.sleep(0.1)


async def serves(replica, address):
    """Wait until `address` is served and no previous one is kept, and return the addresses of all nodes."""
    async with asyncio.timeout(2 * PATIENCE):
        while True:
            status = await replica.status()
            nodes = {node["address"]: node["served_by"] for node in status["chains"][0]["nodes"]}
            if nodes.get(address) and not status["troubles"]:
                return [*nodes]
            await asyncio.sleep(0.1)


async def test_no_setting_interrupts_the_node_or_the_guard(replica, node, new):
    await replica.start(never_signed=True)
    assert await signs(node, vote(1))
    good = (replica.home / "config.toml").read_text()
    moved = shutil.copy(replica.key_file(CHAIN), replica.home / "priv" / "moved.json")
    second = f'[[chain]]\nid = "{OTHER}"\nvalidator_addr = "tcp://127.0.0.1:1"\nkey = "{moved}"\n'
    edits = (
        good + 'rpc = "http://127.0.0.1:1"\n',
        good + 'rpc = ["http://127.0.0.1:2", "http://127.0.0.1:1"]\n',
        good + 'on_outage = "refuse"\n',
        good + 'raw_bytes = "celestia"\n',
        good + 'state = "priv/state.json"\n',
        good.replace(f"priv/{CHAIN}/priv_validator_key.json", str(moved)),
        good.replace(f'"{node.address}"', f'"{new.address}", "{node.address}"'),
        good + second,
    )
    for height, text in enumerate(edits, 2):
        await edit(replica, text)
        assert await signs(node, vote(10 * height)), text  # An unverified guard would skip this height.
    assert (node.endpoint.accepted, len(replica.events("the guard is verified"))) == (1, 1)


async def test_new_state_file_is_read_without_reopening_the_guard(replica, node):
    await replica.start(never_signed=True)
    assert await signs(node, vote(1))
    (replica.home / "priv/state.json").write_text('{"height": "50", "round": 0, "step": 3}')
    await edit(replica, (replica.home / "config.toml").read_text() + 'state = "priv/state.json"\n')
    await shows(replica, lambda text: "priv/state.json" in text)
    assert node.endpoint.accepted == 1


async def test_new_sentry_is_consulted_and_the_removed_one_is_forgotten(replica, node):
    await replica.start(never_signed=True)
    assert await signs(node, vote(1))
    good = (replica.home / "config.toml").read_text()
    with sentry([]) as ahead:
        await edit(replica, good + f'rpc = "{ahead}"\n')
        await node.endpoint.hang_up()
        assert not await signs(node, vote(HEIGHT - 2))
        await edit(replica, good)
    assert await signs(node, vote(2))
    assert (await replica.chain_status())["rpc"] == []


async def test_replaced_node_is_served_until_the_new_one_votes_at_the_chains_height(replica, node, new):
    await replica.start(never_signed=True)
    assert await signs(node, vote(10))
    await list_nodes(replica, new.address)
    await new.boot()
    with pytest.raises(RemoteSignerError):
        await new.sign_vote(vote(3))
    await asyncio.sleep(1.5)  # The replica checks once a second.
    await shows(replica, lambda text: "is not requesting votes at the chain's height yet" in text)
    await shows(replica, lambda text: f"only {node.address} is voting, so keep it running" in text)
    assert await signs(node, vote(11))

    assert await signs(new, vote(11))
    await shows(replica, lambda text: node.address not in text)
    assert await signs(new, precommit(11))
    assert (node.endpoint.accepted, new.endpoint.accepted, len(replica.events("the guard is verified"))) == (1, 1, 1)


async def test_status_tells_when_a_node_can_go_and_removing_it_takes_effect_at_once(replica, node, new):
    await replica.start(never_signed=True)
    assert await signs(node, vote(1))
    await list_nodes(replica, node.address, new.address)
    assert await signs(new, vote(1))
    await shows(replica, lambda text: "2 nodes are voting, but" in text)
    await new.stop()
    await shows(replica, lambda text: f"only {node.address} is voting" in text)
    await list_nodes(replica, new.address)
    await shows(replica, lambda text: node.address not in text)


async def test_only_an_id_that_the_relay_does_not_have_closes_its_connection(replica, node, new, relay):
    await replica.start(never_signed=True)
    await accepted_by(node, relay)
    assert await signs(node, vote(1))
    endpoint = relay.address.partition("@")[2]
    for height, addresses in enumerate(([f"tcp://{endpoint}"], [relay.address, new.address]), 2):
        await list_nodes(replica, *addresses)
        await serves(replica, addresses[0])
        assert await signs(node, vote(10 * height))
    assert (relay.logs().count("replica connected"), len(replica.events("the guard is verified"))) == (1, 1)
    await list_nodes(replica, f"tcp://{'0' * 40}@{endpoint}", new.address)
    await replica.logged("but the address specifies")


async def edit_and_hand_over(replica, relay, setting):
    await edit(replica, (replica.home / "config.toml").read_text().replace("[[chain]]", f"[[chain]]\n{setting}"))
    await asyncio.to_thread(relay.hand_over, PATIENCE)


@pytest.mark.slow
async def test_routine_work_neither_verifies_a_restored_guard_nor_interrupts_it_afterward(replica, node, relay):
    await replica.start(never_signed=True)
    await accepted_by(node, relay)
    assert await signs(node, vote(1))
    await replica.stop()
    backup = shutil.copytree(replica.home, replica.folder / "backup")
    await replica.start()
    await replica.logged("validator connected")
    for height in (2, 5):
        assert await signs(node, vote(height))
    await replica.stop()
    shutil.rmtree(replica.home)
    backup.rename(replica.home)
    replica.sign_without_proof()
    await replica.start()
    await replica.logged("validator connected")
    await edit_and_hand_over(replica, relay, 'raw_bytes = "celestia"')
    assert not await signs(node, precommit(5))
    assert await signs(node, vote(6))
    await edit_and_hand_over(replica, relay, 'on_outage = "refuse"')
    assert await signs(node, vote(60))
    assert (node.endpoint.accepted, len(replica.events("the guard is verified"))) == (1, 1)


@pytest.mark.slow
async def test_routine_work_does_not_interrupt_a_key_in_a_store(kms, replica, node, relay):
    config = replica.home / "config.toml"
    config.write_text(f"{config.read_text()}\n{kms.table}")
    config.chmod(0o600)
    await replica.cmkms("key", "move", "--to", "aws-kms:alias/validator", "--backed-up")
    await replica.start(never_signed=True)
    await accepted_by(node, relay)
    assert await signs(node, vote(1))
    await edit_and_hand_over(replica, relay, 'rpc = "http://127.0.0.1:1"')
    before = kms.calls["Sign"]
    assert await signs(node, vote(10))
    assert kms.calls["Sign"] > before
    assert (node.endpoint.accepted, len(replica.events("the guard is verified"))) == (1, 1)


@pytest.mark.slow
@pytest.mark.parametrize("has_relay", [False, True], ids=["directly", "through a relay"])
async def test_another_address_of_the_same_node_takes_over(request, replica, node, has_relay):
    if has_relay:
        request.getfixturevalue("relay")
    await replica.start(never_signed=True)
    assert await signs(node, vote(1))
    (address,) = replica.chains[CHAIN]
    await list_nodes(replica, renamed := address.replace("127.0.0.1", "localhost"))
    async with asyncio.timeout(4 * PATIENCE):
        while not replica.events("leaving the replaced nodes"):
            await node.sign_vote(vote(1))
            await asyncio.sleep(0.2)
    assert await serves(replica, renamed) == [renamed]
    assert await signs(node, precommit(1))
