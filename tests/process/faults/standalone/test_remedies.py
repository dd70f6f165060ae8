"""Check the remedies in docs/reference/TROUBLESHOOTING.md that need only one replica.

Each test causes a problem, checks that it is reported as documented, and fixes it with the documented command.
"""

import asyncio
import json
import re
import shutil
from base64 import b64decode
from dataclasses import replace

import pytest

from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.file import write_key_file
from judge.signer_process import run_cmkms
from tests.support.node_rpc import HEIGHT, sentry
from tests.support.relay_process import accepted_by
from tests.support.replica_processes import eventually
from tests.support.screens import unwrapped
from tests.support.standalone_replica import CHAIN, KEY, OTHER, PATIENCE, signs, vote


async def status_shows(replica, text, *, is_shown=True):
    """Wait until `text` appears in the output of `cmkms status`, or disappears from it."""

    def status():
        return unwrapped(run_cmkms("status", "--home", str(replica.home)))

    await eventually(lambda: (text in status()) == is_shown, status, 2 * PATIENCE)


@pytest.mark.slow
async def test_missing_home_is_created_by_init(replica, node):
    shutil.rmtree(replica.home)
    assert "there is no home directory at" in (await replica.invoke("start")).stderr

    addresses = ("--validator-addr", node.address, "--raft-addr", replica.raft_addr, "--http-addr", "127.0.0.1:0")
    await replica.cmkms("init", "--standalone", "--chain-id", CHAIN, *addresses)
    write_key_file(replica.home / "priv/priv_validator_key.json", KEY)
    await replica.start(never_signed=True)
    assert await signs(node, vote(1))


async def test_new_replica_signs_once_it_is_activated(replica, node):
    await replica.start()
    asking = asyncio.create_task(signs(node, vote(1)))
    await status_shows(replica, "this cluster has not been activated")

    await replica.cmkms("cluster", "activate", "--never-signed", "--yes")
    assert await asking


@pytest.mark.slow
async def test_exported_key_signs_once_it_is_activated_again(replica, node):
    await replica.start(never_signed=True)
    assert await signs(node, vote(1))
    await replica.stop()
    await replica.cmkms("state", "export", CHAIN)
    replica.sign_without_proof()
    await replica.start()
    await status_shows(replica, "key was exported to another signer")

    await replica.cmkms("cluster", "activate", CHAIN, "--confirm", CHAIN)
    assert not await signs(node, vote(2))  # The other signer may have voted at this height.
    assert await signs(node, vote(3))


async def test_fork_with_another_key_is_reported_until_it_is_removed(replica, node):
    replica.add_chain(OTHER, node.address)
    replica.key_file(OTHER).unlink()
    write_key_file(replica.key_file(OTHER), Ed25519Key(b"f" * 32))
    await replica.start(never_signed=True)
    assert await signs(node, vote(1))
    problem = f"it shares its node with chain {CHAIN}, but has a different key"
    await status_shows(replica, problem)

    await replica.cmkms("chain", "remove", OTHER, "--yes")
    await status_shows(replica, problem, is_shown=False)
    assert await signs(node, vote(2))


@pytest.mark.slow
async def test_wrong_relay_id_is_corrected_with_the_line_that_the_relay_prints(replica, node, relay):
    config = replica.home / "config.toml"
    setting = re.compile(r"^validator_addr = .+$", re.MULTILINE)
    config.write_text(re.sub(r"\w{40}@", f"{'0' * 40}@", config.read_text()))
    await replica.start(never_signed=True)
    await replica.logged("wrong_id")

    printed = await asyncio.to_thread(run_cmkms, "relay", "--save", "--home", str(relay.home))
    config.write_text(setting.sub(setting.search(printed)[0], config.read_text()))
    await replica.logged("validator connected")
    await accepted_by(node, relay)
    assert await signs(node, vote(1))


@pytest.mark.slow
async def test_relay_with_a_new_identity_is_served_once_the_old_one_is_forgotten(replica, node, relay):
    address = re.sub(r"\w{40}@", "", relay.address)
    replica.chains = {CHAIN: [address]}
    replica.configure()
    await replica.start(never_signed=True)
    await replica.logged("saved the relay's ID")
    relay.kill_9()
    (relay.home / "identity_key.json").unlink()
    relay.start()
    await status_shows(replica, f"cmkms identity forget {address}")

    await replica.cmkms("identity", "forget", address)
    await status_shows(replica, "identity forget", is_shown=False)
    assert await signs(node, vote(1))


@pytest.fixture
async def rotating(replica):
    """A running replica with a sentry and a pending key."""
    with sentry([]) as url:
        config = replica.home / "config.toml"
        config.write_text(f'{config.read_text()}rpc = "{url}"\n')
        await replica.start(never_signed=True)
        await replica.cmkms("key", "rotate")
        yield replica


async def rotate_and_vote(replica, node):
    """Run `cmkms key rotate`, and return True if the key that it prints signs a vote."""
    key = json.loads(await replica.cmkms("key", "rotate", "--output", "json"))
    node.knows(b64decode(key["pub_key"]["key"]))
    return await signs(node, replace(vote(HEIGHT), validator_address=bytes.fromhex(key["address"])))


@pytest.mark.slow
async def test_discarded_key_is_replaced_by_rotating_again(rotating, node):
    await rotating.cmkms("key", "rotate", "--abort", "--yes")
    await rotating.logged("the pending key is discarded")
    assert await rotate_and_vote(rotating, node)


@pytest.mark.slow
async def test_rotation_that_waits_for_an_endpoint_is_finished_by_rotating_again(rotating, node):
    config = rotating.home / "config.toml"
    with_sentry = config.read_text()
    config.write_text(with_sentry.partition("rpc = ")[0])
    await status_shows(rotating, "the pending key is not ready")

    config.write_text(with_sentry)
    await status_shows(rotating, "the pending key is not ready", is_shown=False)
    assert await rotate_and_vote(rotating, node)
