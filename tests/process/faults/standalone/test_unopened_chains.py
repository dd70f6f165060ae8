"""A command that acts on all chains must refuse, and name the chain, if the replica has not opened one of them."""

import socket

import pytest

from tests.support.standalone_replica import CHAIN, OTHER, signs, vote

ON_ALL_CHAINS = (
    ("cluster", "add", f"node-1=127.0.0.1:1#{'ab' * 32}", "--yes"),
    ("cluster", "remove", "node-1", "--yes"),
    ("cluster", "renew-guard", "node-0", "--yes"),
    ("key", "delete-retired", "--discarded", "--yes"),
)
ON_THE_ONLY_CHAIN = (
    ("cluster", "change", "--yes"),
    ("cluster", "change", "--shares", "--yes"),
    ("cluster", "reset-watermark", "--to", "0", "--yes"),
    ("key", "rotate"),
    ("shares", "renew"),
    ("shares", "threshold", "1"),
    ("shares", "delete-old"),
)


@pytest.fixture
async def broken(replica, node):
    """A replica that signs for one chain, and cannot open another because its key file is missing."""
    replica.add_chain(OTHER, "tcp://127.0.0.1:1")
    replica.key_file(OTHER).unlink()
    await replica.start(never_signed=True)
    assert await signs(node, vote(5))
    return replica


async def test_commands_name_the_chain_and_the_cause(broken):
    for words in (*ON_ALL_CHAINS, *ON_THE_ONLY_CHAIN, ("cluster", "change", OTHER, "--yes")):
        refused = await broken.invoke(*words)
        assert refused.exit_code == 2, words
        assert f"{OTHER} is not open on this replica: {broken.key_file(OTHER)}: no such file" in refused.stderr, words
    assert (await broken.chain_status())["guard"]["height"] == 5


async def test_healthy_chain_can_be_named_and_the_status_still_works(broken):
    assert OTHER in (await broken.invoke("chain", "list")).stdout
    assert (await broken.invoke("cluster", "wait", CHAIN)).exit_code == 0
    assert (await broken.invoke("cluster", "reset-watermark", CHAIN, "--to", "0", "--yes")).exit_code == 0


async def test_chain_with_invalid_settings_is_named(replica):
    config = replica.home / "config.toml"
    config.write_text(f'{config.read_text()}[[chain]]\nid = "{OTHER}"\nvalidatr_addr = "tcp://127.0.0.1:1"\n')
    await replica.start(never_signed=True)
    refused = await replica.invoke("cluster", "renew-guard", "node-0", "--yes")
    assert (refused.exit_code, f"{OTHER} is not open" in refused.stderr) == (2, True)


async def test_chain_that_was_just_added_to_the_file_is_not_skipped(replica):
    await replica.start(never_signed=True)
    replica.add_chain(OTHER, "tcp://127.0.0.1:1")
    replica.key_file(OTHER).unlink()
    refused = await replica.invoke("cluster", "renew-guard", "node-0", "--yes")
    assert (refused.exit_code, f"{OTHER} is not open" in refused.stderr) == (2, True)


async def test_chain_that_is_still_waiting_for_its_key_store_is_named(replica):
    await replica.start(never_signed=True)
    config = replica.home / "config.toml"
    token = replica.home / "priv/token"
    token.touch(0o600)
    token.write_text("a-token")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        chain = f'[[chain]]\nid = "{OTHER}"\nvalidator_addr = ["tcp://127.0.0.1:1"]\nkey = "vault:secret/other"\n'
        vault = f'[vault]\naddr = "http://127.0.0.1:{silent.getsockname()[1]}"\ntoken = "file:priv/token"\n'
        config.write_text(config.read_text() + chain + vault)
        refused = await replica.invoke("cluster", "renew-guard", "node-0", "--yes")
    assert (refused.exit_code, f"{OTHER} is not open" in refused.stderr) == (2, True)
