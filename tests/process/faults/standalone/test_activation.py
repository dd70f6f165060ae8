"""Choosing the initial watermark in `cmkms cluster activate`, including inputs that could cause a double-sign."""

import asyncio
import json
import os
from functools import partial

import pytest

from cmkms.keys.state_file import SignState, render_state
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.signing.pending_votes import hrs_and_sign_bytes
from judge.signer_process import SignerProcessError
from tests.support import votes as messages
from tests.support.node_rpc import node as rpc_of_a_node
from tests.support.ports import free_port
from tests.support.screens import unwrapped
from tests.support.standalone_replica import CHAIN, KEY, precommit, signs, vote
from tests.support.web_server import web

NEVER_LED = {"height": "0", "round": 0, "step": 0}
"""The state file written by a node with a remote signer, and by a Go CometKMS replica that was never leader."""
TMKMS = {
    "height": "100",
    "round": "0",
    "step": 2,
    "block_id": {"hash": "AB" * 32, "parts": {"total": 1, "hash": "CD" * 32}},
}
"""A tmkms state file. Step 2 is a precommit in tmkms but a prevote in CometBFT."""


async def begin(replica, *words):
    return await replica.cmkms("cluster", "activate", "--yes", *words)


async def confirm(replica, height):
    await replica.cmkms("chain", "allow-height", CHAIN, str(height), "--confirm", CHAIN)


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
    """Wait until the replica has queried the RPC endpoint."""
    await replica.wait_for_status(lambda chain: chain["on_chain"] is not None)


async def test_state_at_height_zero_has_no_effect(replica, node):
    state = write_state(replica.key_file(CHAIN).with_name("priv_validator_state.json"), NEVER_LED)
    await replica.start()
    with pytest.raises(SignerProcessError, match=r"cannot look up what the key"):
        await begin(replica)
    with pytest.raises(SignerProcessError, match="does not show what has been signed"):
        await begin(replica, "--from", state)
    assert await replica.guard_state() == "unborn"
    asking = asyncio.create_task(signs(node, precommit(1)))
    assert "state file at height 0" in await begin(replica, "--never-signed")
    assert await asking


@pytest.mark.slow
async def test_activation_is_refused_while_configured_state_file_is_missing(replica, tmp_path):
    """If the path were mistyped, the operator could otherwise activate the key below its last signature."""
    state = tmp_path / "old-state.json"
    config = replica.home / "config.toml"
    config.write_text(f'{config.read_text()}state = "{state}"\n')
    await replica.start()
    with pytest.raises(SignerProcessError, match=r"old-state\.json does not exist"):
        await begin(replica, "--above", "900", "--timeout", "1")
    write_state(state, {"height": "1000", "round": 0, "step": 3})
    with pytest.raises(SignerProcessError, match="has a record of precommit at 1000/0"):
        await begin(replica, "--above", "900", "--confirm", CHAIN)
    assert "precommit at 1000/0" in await begin(replica, "--confirm", CHAIN)


async def test_votes_signed_by_old_signer_during_prompt_are_included(replica, tmp_path):
    """Operators often stop the old signer only when they see the prompt."""
    state = write_state(tmp_path / "state.json", {"height": "100", "round": 0, "step": 3})
    await replica.start()
    async with replica.begin_at_its_prompt("--from", state, "--confirm", CHAIN) as command:
        write_state(tmp_path / "state.json", {"height": "200", "round": 0, "step": 3})
        output, _ = await command.communicate(b"y\n")
    assert "more votes were signed after you confirmed; signing starts after precommit at 200/0" in output.decode()
    assert (await replica.chain_status())["guard"]["height"] == 200


async def test_tmkms_state_is_imported_exactly(replica, node, tmp_path):
    await replica.start()
    asking = asyncio.create_task(signs(node, precommit(100)))
    assert "precommit at 100/0" in await begin(
        replica, "--from", write_state(tmp_path / "testnet-1-consensus.json", TMKMS)
    )
    assert not await asking
    # The node is asking for the very height in the state file, which proves that the file is current.
    assert await signs(node, vote(101))


async def test_state_file_is_enough_without_a_source_of_blocks(replica, node, tmp_path):
    await replica.start()
    asking = asyncio.create_task(signs(node, precommit(101)))
    state = write_state(tmp_path / "testnet-1-consensus.json", TMKMS)
    ran = await replica.invoke("cluster", "activate", "--yes", "--from", state)
    assert ("starts     after precommit at 100/0" in ran.stdout, 'as in rpc = "http' in ran.stderr) == (True, True)
    assert await asking
    assert await signs(node, precommit(102))


async def test_height_alone_needs_a_confirmation_without_a_source_of_blocks(replica, node):
    await replica.start()
    asking = asyncio.create_task(signs(node, precommit(101)))
    ran = await replica.invoke("cluster", "activate", "--yes", "--above", "100")
    assert (ran.exit_code, "can sign" in ran.stdout, asking.done()) == (0, False, False)
    assert f"`cmkms chain allow-height {CHAIN} 101 " in ran.stderr
    await confirm(replica, 101)
    assert await asking


@pytest.fixture
def node_rpc(replica, node):
    """Return a factory for an RPC server on the default port of a node with its own loopback address."""
    host = f"127.{os.getpid() >> 16 & 255 | 128}.{os.getpid() >> 8 & 255}.{os.getpid() & 255 or 1}"
    replica.chains = {CHAIN: [node.address, f"tcp://{host}:{free_port()}"]}
    replica.configure()
    return partial(rpc_of_a_node, chain=CHAIN, at=(host, 26657))


@pytest.mark.parametrize("others", [0, 2])
async def test_activation_never_halts_a_chain_that_needs_this_validator(replica, node, tmp_path, node_rpc, others):
    """Such a chain could never decide a height that the guards have blocked."""
    state = write_state(tmp_path / "testnet-1-consensus.json", TMKMS)
    with node_rpc(validators=(KEY.address, *(f"{number}A" * 20 for number in range(others)))):
        await replica.start()
        asking = asyncio.create_task(signs(node, precommit(101)))
        with pytest.raises(SignerProcessError, match=r"so it would halt.*use --above 100"):
            await begin(replica, "--above", "101")
        assert await replica.guard_state() == "unborn"
        await begin(replica, "--from", state)
        assert await asking


async def test_activation_is_refused_if_only_old_signer_can_repeat_pending_vote(replica, node, tmp_path, node_rpc):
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


async def test_active_key_is_raised_to_state_of_another_signer(replica, node, tmp_path):
    """If activating again did nothing, the guards would sign the other signer's heights a second time."""
    await replica.start(never_signed=True)
    assert await signs(node, precommit(1))
    assert "continue from there" in await begin(replica, "--from", signed_state(tmp_path, 50))
    assert not await signs(node, precommit(50))
    await confirm(replica, 52)
    assert await signs(node, precommit(52))
    state = write_state(tmp_path / "tmkms.json", TMKMS)
    with pytest.raises(SignerProcessError, match="cmkms state import"):
        await begin(replica, "--from", state)
    await replica.stop()
    await replica.cmkms("state", "import", CHAIN, state)
    await replica.start()
    assert not await signs(node, precommit(100))
    await confirm(replica, 101)
    assert await signs(node, precommit(101))


async def test_state_older_than_on_chain_signatures_is_refused(replica, tmp_path):
    """The state file was copied before the other signer was stopped."""
    with rpc_of_a_node(chain=CHAIN, address=KEY.address, signed=(100,)) as rpc:
        configure_rpc(replica, rpc)
        await replica.start(never_signed=True)
        await on_chain(replica)
        with pytest.raises(SignerProcessError, match="This state is out of date"):
            await begin(replica, "--from", signed_state(tmp_path, 50))


async def test_recreated_home_is_not_activated_from_stale_state(replica, node, oracle):
    write_state(
        replica.key_file(CHAIN).with_name("priv_validator_state.json"), {"height": "100", "round": 0, "step": 3}
    )
    await replica.start()
    asking = asyncio.create_task(signs(node, precommit(300)))
    with pytest.raises(SignerProcessError, match="199 heights ahead"):
        await begin(replica)
    with pytest.raises(SignerProcessError, match="would miss 2701 blocks"):
        await begin(replica, "--above", "3000")
    assert "height 320\nskips      21 blocks" in await begin(replica, "--above", "320")
    assert not await asking
    assert not await signs(node, precommit(320))
    await confirm(replica, 321)
    assert await signs(node, precommit(321))
    assert "is already active" in await begin(replica, "--above", "320")
    assert oracle.violations == []


async def test_rpc_access_denied_is_reported_by_status_doctor_and_activate(replica):
    with web(lambda *_: (403, b"<html>")) as url:
        configure_rpc(replica, NodeRpc(url))
        await replica.start()
        await on_chain(replica)
        expected = f"{url}: /status failed with HTTP 403; check the URL"
        assert expected.partition(";")[0] in unwrapped(await replica.cmkms("status"))
        for command in (partial(replica.cmkms, "doctor"), partial(begin, replica, "--timeout", "2")):
            with pytest.raises(SignerProcessError, match=expected):
                await command()


@pytest.mark.slow
async def test_activation_waits_for_an_endpoint_that_has_just_come_up(replica):
    port = free_port()
    configure_rpc(replica, NodeRpc(f"http://127.0.0.1:{port}"))
    await replica.start()
    await on_chain(replica)
    await asyncio.sleep(2.5)  # Let the polling back off, so that the command sees the failed poll first.
    with rpc_of_a_node(chain=CHAIN, address=KEY.address, validators=("CD" * 20,), at=("127.0.0.1", port)):
        await begin(replica)
        assert await replica.guard_state() != "unborn"
