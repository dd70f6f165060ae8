"""The starting height by an operator's answer, with files that could cause a double signature."""

import asyncio
import json
import os
from functools import partial

import pytest

from cmkms.keys.state_file import SignState, render_state
from cmkms.nodes.rpc.client import NodeRpc
from cmkms.signing.pending_votes import hrs_and_sign_bytes
from judge.signer_process import SignerProcessError
from tests.support import votes as messages
from tests.support.node_rpc import node as rpc_of_a_node
from tests.support.ports import free_port
from tests.support.standalone_replica import CHAIN, KEY, PATIENCE, precommit, signs, vote
from tests.support.web_server import web

NEVER_LED = {"height": "0", "round": 0, "step": 0}
"""The state that a node with a remote signer writes for itself, as does every Go CometKMS replica that never led."""
TMKMS = {
    "height": "100",
    "round": "0",
    "step": 2,
    "block_id": {"hash": "AB" * 32, "parts": {"total": 1, "hash": "CD" * 32}},
}
"""Step 2 of tmkms is a precommit, and that of CometBFT is a prevote."""


async def begin(replica, *words):
    return await replica.cmkms("cluster", "begin", "--yes", *words)


def signed_state(folder, height):
    hrs, sign_bytes = hrs_and_sign_bytes(messages.precommit(height))
    (folder / "state.json").write_bytes(render_state(SignState(hrs, sign_bytes, KEY.sign(sign_bytes))))
    return str(folder / "state.json")


def write_state(path, state):
    path.write_text(json.dumps(state))
    path.chmod(0o600)
    return str(path)


def configure_rpc(replica, rpc):
    config = replica.home / "config.toml"
    config.write_text(config.read_text() + f'rpc = "{rpc.name}"\n')


async def on_chain(replica):
    """Wait for a request to the RPC."""
    async with asyncio.timeout(PATIENCE):
        while (await replica.chain_status())["on_chain"] is None:  # noqa: ASYNC110 - a process sets no event
            await asyncio.sleep(0.05)


async def test_a_state_at_height_zero_has_no_effect(replica, node):
    state = write_state(replica.key_file(CHAIN).with_name("priv_validator_state.json"), NEVER_LED)
    await replica.start()
    with pytest.raises(SignerProcessError, match="cannot look up what the key"):
        await begin(replica)
    with pytest.raises(SignerProcessError, match="does not show what has been signed"):
        await begin(replica, "--from", state)
    assert await replica.guard_state() == "unborn"
    asking = asyncio.create_task(signs(node, precommit(1)))
    await begin(replica, "--never-signed")
    assert await asking


@pytest.mark.slow
async def test_no_key_starts_while_its_state_file_is_missing(replica, tmp_path):
    """With a mistyped path, the operator's answer could start the key below its signatures."""
    state, config = tmp_path / "old-state.json", replica.home / "config.toml"
    config.write_text(f'{config.read_text()}state = "{state}"\n')
    await replica.start()
    with pytest.raises(SignerProcessError, match=r"old-state\.json: no such file"):
        await begin(replica, "--above", "900", "--timeout", "1")
    write_state(state, {"height": "1000", "round": 0, "step": 3})
    with pytest.raises(SignerProcessError, match="knows of precommit at 1000/0"):
        await begin(replica, "--above", "900", "--confirm", CHAIN)
    assert "precommit at 1000/0" in await begin(replica, "--confirm", CHAIN)


async def test_signatures_of_the_old_signer_during_the_prompt_count(replica, tmp_path):
    """The old signer is often stopped only then."""
    state = write_state(tmp_path / "state.json", {"height": "100", "round": 0, "step": 3})
    await replica.start()
    async with replica.begin_at_its_prompt("--from", state, "--confirm", CHAIN) as command:
        write_state(tmp_path / "state.json", {"height": "200", "round": 0, "step": 3})
        output, _ = await command.communicate(b"y\n")
    assert "more votes were signed after you confirmed; signing starts after precommit at 200/0" in output.decode()
    assert (await replica.chain_status())["guard"]["height"] == 200


@pytest.mark.parametrize("sync", [{}, {"catching_up": True}])
async def test_no_rpc_answer_starts_a_key(replica, node, sync):
    """The node and the clock here may both be late. A node that requests signatures starts it."""
    with rpc_of_a_node(chain=CHAIN, address=KEY.address, signed=(100,), sync=sync) as rpc:
        configure_rpc(replica, rpc)
        await replica.start()
        await on_chain(replica)
        with pytest.raises(SignerProcessError, match="timed out after 1 s"):
            await begin(replica, "--above", "now", "--timeout", "1")
        assert await replica.guard_state() == "unborn"


async def test_a_state_of_tmkms_is_used_exactly(replica, node, tmp_path):
    await replica.start()
    asking = asyncio.create_task(signs(node, precommit(100)))
    assert "precommit at 100/0" in await begin(
        replica, "--from", write_state(tmp_path / "testnet-1-consensus.json", TMKMS)
    )
    assert not await asking
    # It is the newest state, because the node waits for that very height.
    assert await signs(node, vote(101))


async def test_a_chain_that_needs_this_validator_continues_at_its_present_height(replica, node, tmp_path):
    await replica.start()
    asking = asyncio.create_task(signs(node, precommit(101)))
    state = write_state(tmp_path / "testnet-1-consensus.json", TMKMS)
    output = await begin(replica, "--from", state, "--chain-waits", "--confirm", CHAIN)
    assert "starts     after precommit at 100/0" in output
    assert await asking
    assert await signs(node, precommit(102))


@pytest.fixture
def node_rpc(replica, node):
    """Serve the RPC at the port of a node, on an address of its own."""
    host = f"127.{os.getpid() >> 16 & 255 | 128}.{os.getpid() >> 8 & 255}.{os.getpid() & 255 or 1}"
    replica.chains = {CHAIN: [node.address, f"tcp://{host}:{free_port()}"]}
    replica.configure()
    return partial(rpc_of_a_node, chain=CHAIN, at=(host, 26657))


@pytest.mark.parametrize("others", [0, 2])
async def test_a_chain_that_needs_this_validator_is_not_left_waiting(replica, node, tmp_path, node_rpc, others):
    """Otherwise the height that a new signer skips would never be decided."""
    state = write_state(tmp_path / "testnet-1-consensus.json", TMKMS)
    with node_rpc(validators=(KEY.address, *(f"{number}A" * 20 for number in range(others)))):
        await replica.start()
        asking = asyncio.create_task(signs(node, precommit(101)))
        for words, why in (
            (("--from", state), f"waiting for it at height 101, so signing will start there.*--confirm {CHAIN}"),
            (("--above", "now"), "so it would halt.*use --above 100"),
        ):
            with pytest.raises(SignerProcessError, match=why):
                await begin(replica, *words)
        assert await replica.guard_state() == "unborn"
        await begin(replica, "--from", state, "--confirm", CHAIN)
        assert await asking


async def test_a_vote_that_only_the_old_signer_can_repeat_is_refused(replica, node, tmp_path, node_rpc):
    state = write_state(tmp_path / "testnet-1-consensus.json", TMKMS)
    with node_rpc(validators=(KEY.address,)):
        await replica.start()
        asking = asyncio.create_task(signs(node, precommit(100)))
        with pytest.raises(SignerProcessError, match="run the previous signer until the next block"):
            await begin(replica, "--from", state, "--confirm", CHAIN)
        assert await replica.guard_state() == "unborn"
        write_state(tmp_path / "testnet-1-consensus.json", TMKMS | {"step": 1})
        await begin(replica, "--from", state)
        assert await asking


async def test_a_chain_with_enough_other_validators_misses_only_the_first_height(replica, node, tmp_path, node_rpc):
    with node_rpc(validators=(KEY.address, *(f"{number}A" * 20 for number in range(3)))):
        await replica.start()
        asking = asyncio.create_task(signs(node, precommit(101)))
        await begin(replica, "--from", write_state(tmp_path / "testnet-1-consensus.json", TMKMS))
        assert not await asking


async def test_a_key_continues_from_the_state_of_another_signer(replica, node, tmp_path):
    """With the same steps as the first time, the guards would not know those heights, and sign them again."""
    await replica.start(never_signed=True)
    assert await signs(node, precommit(1))
    assert "continue from there" in await begin(replica, "--from", signed_state(tmp_path, 50))
    assert not await signs(node, precommit(50))
    assert not await signs(node, precommit(51))
    assert await signs(node, precommit(52))
    state = write_state(tmp_path / "tmkms.json", TMKMS)
    with pytest.raises(SignerProcessError, match="cmkms state import"):
        await begin(replica, "--from", state)
    await replica.stop()
    await replica.cmkms("state", "import", CHAIN, state)
    await replica.start()
    assert not await signs(node, precommit(101))
    assert await signs(node, precommit(102))


async def test_a_state_older_than_the_keys_signatures_is_refused(replica, tmp_path):
    """It was copied before the other signer was stopped."""
    with rpc_of_a_node(chain=CHAIN, address=KEY.address, signed=(100,)) as rpc:
        configure_rpc(replica, rpc)
        await replica.start(never_signed=True)
        await on_chain(replica)
        with pytest.raises(SignerProcessError, match="This state is out of date"):
            await begin(replica, "--from", signed_state(tmp_path, 50))


async def test_homes_that_were_made_again_do_not_start_at_the_old_state(replica, node, oracle):
    write_state(
        replica.key_file(CHAIN).with_name("priv_validator_state.json"), {"height": "100", "round": 0, "step": 3}
    )
    await replica.start()
    asking = asyncio.create_task(signs(node, precommit(300)))
    with pytest.raises(SignerProcessError, match="199 heights ahead"):
        await begin(replica)
    with pytest.raises(SignerProcessError, match="would miss 2701 blocks"):
        await begin(replica, "--above", "3000")
    # The node has waited for a while, on a busy machine for a long time.
    assert "height 320" in await begin(replica, "--above", "now", "--confirm", CHAIN)
    assert not await asking
    assert not await signs(node, precommit(320))
    assert await signs(node, precommit(321))
    assert "is already active" in await begin(replica, "--above", "now")
    assert oracle.violations == []


async def test_rpc_that_refuses_is_named_by_status_doctor_and_begin(replica):
    with web(lambda *_: (403, b"<html>")) as url:
        configure_rpc(replica, NodeRpc(url))
        await replica.start()
        await on_chain(replica)
        expected = f"{url}: /status failed with HTTP 403: access was denied; allow this host"
        assert expected in await replica.cmkms("status")
        for command in (partial(replica.cmkms, "doctor"), partial(begin, replica)):
            with pytest.raises(SignerProcessError, match=expected):
                await command()
