"""Config reload: adding and removing chains on a running replica does not interrupt the other chains."""

import asyncio
import json
from pathlib import Path

import pytest

from cmkms.daemon.reloader import CONFIG_SECONDS, SETTLE_SECONDS
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.file import write_key_file
from cmkms.replica.control.client import call
from cmkms.replica.control.requests import (
    Reload,
    SetPeers,
)
from judge.signer_process import SignerProcessError
from judge.values import MessageType
from tests.support.standalone_replica import CHAIN, OTHER, PATIENCE, signs, vote


def notes(replica):
    """Return the liveness markers that the process has open, one per guard."""
    opened = (path.resolve() for path in Path(f"/proc/{replica.process.pid}/fd").iterdir())
    return sorted(path.name for path in opened if path.parent == Path("/dev/shm"))  # noqa: S108


async def begin_and_sign(replica, other, height):
    """Activate the second chain and sign. The node asks first, or the command would wait 10 s for a request."""
    asking = asyncio.create_task(signs(other, vote(height)))
    await replica.cmkms("cluster", "activate", OTHER, "--never-signed", "--yes", "--confirm", OTHER)
    assert await asking


async def test_removed_and_readded_chain_resumes_at_its_watermark(replica, node, other):
    await replica.start(never_signed=True)
    key = str(replica.key_file(CHAIN))
    await replica.cmkms("chain", "add", OTHER, "--validator-addr", other.address, "--key", key)
    await begin_and_sign(replica, other, 7)
    assert await signs(node, vote(1))
    assert "can sign" in await replica.cmkms("chain", "list")
    both = notes(replica)
    await replica.cmkms("chain", "remove", OTHER, "--yes")
    assert (len(both), len(notes(replica))) == (2, 1)
    assert OTHER not in await replica.cmkms("chain", "list")
    await replica.cmkms("chain", "add", OTHER, "--validator-addr", other.address)
    assert notes(replica) == both
    assert await signs(other, vote(7, MessageType.PRECOMMIT))
    assert await signs(node, vote(1, MessageType.PRECOMMIT))


async def test_config_error_in_one_chain_does_not_stop_others(replica, node):
    config = replica.home / "config.toml"
    good = config.read_text()
    config.write_text(f'{good}\n[[chain]]\nid = "{OTHER}"\nvalidatr_addr = "tcp://127.0.0.1:1"\n')
    await replica.start(never_signed=True)
    assert await signs(node, vote(1))
    assert "validatr_addr" in await replica.cmkms("chain", "list")
    key = ("--key", str(replica.key_file(CHAIN)))
    await replica.cmkms("chain", "add", "third-1", "--validator-addr", "tcp://127.0.0.1:1", *key)
    assert "third-1  " in await replica.cmkms("chain", "list")
    before = config.read_text()
    with pytest.raises(SignerProcessError, match=r'chain "third-1" has two .* tables'):
        await replica.cmkms("chain", "add", "third-1", "--validator-addr", "tcp://127.0.0.1:2", *key)
    with pytest.raises(SignerProcessError, match="share the validator"):
        await replica.cmkms("chain", "add", "fourth-1", "--validator-addr", "tcp://127.0.0.1:1", "--generate-key")
    assert (config.read_text(), (replica.home / "priv/fourth-1").exists()) == (before, False)
    config.write_text(good)
    async with asyncio.timeout(30):
        while OTHER in await replica.cmkms("chain", "list"):  # noqa: ASYNC110 - a process has no event to await
            await asyncio.sleep(0.2)


KEY_LINE = f'"priv/{OTHER}/priv_validator_key.json"'
REFUSED = {
    "cut off before a chain": lambda text, _: text[: text.rindex("[[chain]]")],
    "cut off within a chain": lambda text, _: text[: text.rindex("validator_addr")],
    "cut off within a line": lambda text, _: text[: text.rindex('"')],
    "empty": lambda *_: "",
    "another chain at the same node": lambda text, _: text.replace(f'id = "{OTHER}"', 'id = "third-1"'),
    "a key that is not there": lambda text, _: text.replace(KEY_LINE, '"priv/none.json"'),
    "a store that is offline": lambda text, _: (
        text.replace(KEY_LINE, '"vault:none/none"') + '[vault]\naddr = "http://127.0.0.1:1"\ntoken = "none"\n'
    ),
    "a key of another validator": lambda text, _: text.replace(KEY_LINE, '"priv/another.json"'),
    "a node that is not there": lambda text, address: text.replace(address, "tcp://127.0.0.1:1"),
}
"""Edits to `config.toml` that would stop a chain from signing if they were applied."""


async def reload_until(replica, *, has_problems):
    """Reload `config.toml`, wait until the status has problems or has none, and return their text."""
    call(replica.home / "data/@control", Reload())
    async with asyncio.timeout(PATIENCE):
        while True:
            problems = json.loads(await replica.cmkms("status", "-o", "json"))["troubles"]
            if bool(problems) == has_problems:
                return " ".join(problems)
            await asyncio.sleep(0.1)


@pytest.fixture
async def linked_config(replica, other):
    """Start the replica with two chains, and return the file to which its `config.toml` is a symlink.

    An editor or a configuration management tool may leave such a link.
    """
    replica.add_chain(OTHER, other.address)
    link = replica.home / "config.toml"
    target = link.rename(replica.folder / "written.toml")
    link.symlink_to(target)
    target.chmod(0o600)
    await replica.start(never_signed=True)
    return target


async def test_bad_config_edit_never_stops_a_signing_chain(replica, node, other, linked_config):
    write_key_file(replica.home / "priv/another.json", Ed25519Key(bytes(32)))
    good = linked_config.read_text()
    for height, (mistake, edit) in enumerate(REFUSED.items(), 1):
        linked_config.write_text(edit(good, other.address))
        assert await reload_until(replica, has_problems=True), mistake
        for chain_node in (node, other):
            signed = await asyncio.wait_for(chain_node.sign_vote(vote(height)), PATIENCE)
            assert signed.reply.vote.signature, mistake
        linked_config.write_text(good)
        await reload_until(replica, has_problems=False)


async def test_chain_deleted_from_the_file_can_be_removed_as_advised_and_added_again(replica, other, linked_config):
    assert await signs(other, vote(1))
    linked_config.write_text(REFUSED["cut off before a chain"](linked_config.read_text(), ""))
    assert f"cmkms chain remove {OTHER}" in await reload_until(replica, has_problems=True)
    await replica.cmkms("chain", "remove", OTHER, "--yes")
    assert OTHER not in await replica.cmkms("chain", "list")

    await replica.cmkms("chain", "add", OTHER, "--validator-addr", other.address, "--key", str(replica.key_file(CHAIN)))
    assert await signs(other, vote(2))


@pytest.mark.slow
async def test_deleted_chain_stops_once_the_file_is_closed_and_keeps_its_guard(replica, node, other, linked_config):
    good = linked_config.read_text()
    with linked_config.open("w") as writer:
        writer.write(REFUSED["cut off before a chain"](good, ""))
        writer.flush()
        await asyncio.sleep(SETTLE_SECONDS + 2 * CONFIG_SECONDS + 1)
        assert await signs(other, vote(7))
    await replica.logged("no longer signing for a chain that was removed")
    assert OTHER not in await replica.cmkms("chain", "list")
    assert await signs(node, vote(1))

    linked_config.write_text(good)
    assert await signs(other, vote(8))
    assert not await signs(other, vote(6))


async def test_command_that_edits_the_config_keeps_its_symlink(replica, linked_config):
    await replica.cmkms("chain", "add", "third-1", "--validator-addr", "tcp://127.0.0.1:1", "--generate-key")
    await replica.cmkms("chain", "remove", OTHER, "--yes")
    assert (replica.home / "config.toml").is_symlink()
    assert ("third-1" in linked_config.read_text(), f'id = "{OTHER}"' in linked_config.read_text()) == (True, False)


async def test_chain_that_failed_to_load_is_retried_automatically(replica, node, other):
    replica.add_chain(OTHER, other.address)
    key = replica.key_file(OTHER)
    away = replica.folder / "away"
    key.rename(away)
    await replica.start(never_signed=True)
    assert "no such file" in await replica.cmkms("chain", "list")
    away.rename(key)
    await replica.logged("config.toml has changed", PATIENCE)
    await begin_and_sign(replica, other, 1)


async def test_peer_list_change_keeps_key_whose_store_is_offline(replica, node):
    await replica.start(never_signed=True)
    assert await signs(node, vote(1))
    replica.key_file(CHAIN).unlink()
    call(replica.home / "data/@control", SetPeers(lines=["node-0=127.0.0.1:9431"]))
    await replica.logged("this replica is loading the new peer list")
    assert await signs(node, vote(2))
