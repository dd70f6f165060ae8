"""Activating several chains with one confirmation, where a problem with one chain does not block the others."""

import asyncio
import re
from contextlib import AsyncExitStack

import pytest

from cmkms.config.home import Home
from cmkms.replica.control.client import call
from cmkms.replica.control.requests import (
    GetKeyHistory,
)
from judge.node import SimulatedNode
from tests.support.standalone_replica import KEY, Replica, precommit, signs

CHAINS = ("alpha-1", "beta-1", "gamma-1")


@pytest.fixture
async def nodes(oracle):
    async with AsyncExitStack() as stack:
        made = {chain: SimulatedNode("tcp://127.0.0.1:0", chain, witness=oracle) for chain in CHAINS}
        for node in made.values():
            node.knows(KEY.pub_key)
            await stack.enter_async_context(node)
        yield made


@pytest.fixture
async def asking(nodes):
    """Yield a function that makes a chain's node request a vote at the given height."""
    tasks = {}

    def ask(chain, height):
        if chain in tasks:
            tasks[chain].cancel()
        tasks[chain] = asyncio.create_task(signs(nodes[chain], precommit(height)))
        return tasks[chain]

    yield ask
    for task in tasks.values():
        task.cancel()
    await asyncio.gather(*tasks.values(), return_exceptions=True)


@pytest.fixture
def replica(tmp_path, nodes):
    replica = Replica(tmp_path, {chain: [node.address] for chain, node in nodes.items()})
    replica.make()
    yield replica
    replica.close()


async def begin(replica, *words):
    return await replica.invoke("cluster", "activate", *words)


async def known(replica, chain):
    return await asyncio.to_thread(call, Home(replica.home).control_socket, GetKeyHistory(chain=chain))


async def states(replica):
    return {chain["chain_id"]: chain["guard"]["state"] for chain in (await replica.status())["chains"]}


async def test_suspicious_or_misconfigured_chains_are_skipped_and_others_are_activated(replica, asking):
    config = replica.home / "config.toml"
    good = config.read_text()
    config.write_text(f'{good}\n[[chain]]\nid = "delta-1"\nvalidatr_addr = "tcp://127.0.0.1:1"\n')
    await replica.start()
    served = [asking("alpha-1", 1), asking("beta-1", 1)]
    left_out = asking("gamma-1", 400)
    ran = await begin(replica, "--never-signed", "--yes")
    assert ran.exit_code == 1
    assert await asyncio.gather(*served) == [True, True]
    assert await states(replica) == {"alpha-1": "armed", "beta-1": "armed", "gamma-1": "unborn", "delta-1": "refused"}
    assert re.findall(r"(?m)^chain +([\w-]+), validator", ran.stdout) == ["alpha-1", "beta-1"]
    assert "skipped: delta-1: " in ran.stderr
    assert "validatr_addr" in ran.stderr
    assert re.search(r"gamma-1: the chain is ahead of .*`cmkms cluster activate gamma-1", ran.stderr)

    assert (await begin(replica, "gamma-1", "--never-signed", "--yes", "--confirm", "gamma-1")).exit_code == 0
    assert await left_out


async def test_change_during_prompt_aborts_only_the_affected_chain(replica, asking):
    await replica.start()
    served = [asking(chain, 1) for chain in CHAINS]
    async with replica.begin_at_its_prompt("--never-signed") as command:
        asking("gamma-1", 400)
        while (await known(replica, "gamma-1")).requested_height != 400:  # noqa: ASYNC110 - a process has no event to await
            await asyncio.sleep(0.05)
        output, why = await command.communicate(b"y\n")
    assert command.returncode == 1
    assert "can sign for alpha-1, beta-1" in output.decode()
    assert re.search("gamma-1: the situation changed after you confirmed: the chain is ahead of ", why.decode())
    assert await asyncio.gather(*served[:2]) == [True, True]
    assert (await states(replica))["gamma-1"] == "unborn"


async def test_single_chain_options_are_refused_for_several_chains(replica, asking, tmp_path):
    state = tmp_path / "state.json"
    state.write_text('{"height": "100", "round": 0, "step": 3}')
    await replica.start()
    for chain in CHAINS:
        asking(chain, 101)
    for words in (("--from", str(state)), ("--above", "100")):
        refused = await begin(replica, *words, "--yes")
        assert (refused.exit_code, "Specify one chain: alpha-1, beta-1, gamma-1" in refused.stderr) == (2, True)
    assert set((await states(replica)).values()) == {"unborn"}
    for chain in CHAINS[:2]:
        assert (await begin(replica, chain, "--from", str(state), "--yes")).exit_code == 0
    # The last inactive chain does not have to be named.
    last = await begin(replica, "--from", str(state), "--yes")
    assert (last.exit_code, "starts     after precommit at 100/0" in last.stdout) == (0, True)
    nothing_left = await begin(replica)
    assert (nothing_left.exit_code, "3 of 3 chains are already active" in nothing_left.stdout) == (0, True)
