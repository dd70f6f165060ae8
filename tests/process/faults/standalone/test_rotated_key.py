"""Key rotation on a running replica: checking a new key's first vote, `#2` key IDs and aborted rotations."""

import io
import json
from contextlib import nullcontext
from dataclasses import replace

import pytest
import typer

from cmkms.cli.commands.key_rotation import confirm_further_key
from cmkms.common.reports import KeyState
from cmkms.config.home import Home
from cmkms.config.rotated_keys import RotatedKey, read_rotated_keys, write_rotated_key
from cmkms.keys.types import address_of
from cmkms.replica.control.replies import RotationPlan
from judge.errors import RemoteSignerError
from judge.node import SimulatedNode
from tests.support.node_rpc import HEIGHT, sentry
from tests.support.raw_bytes import message
from tests.support.standalone_replica import CHAIN, KEY, signs, vote


async def test_first_vote_of_new_key_is_refused_if_sentry_shows_it_has_voted(replica, node):
    """This is what the process sees after being restored from a snapshot that included its memory."""
    voters = []
    with sentry(voters) as url:
        config = replica.home / "config.toml"
        config.write_text(f'{config.read_text()}rpc = "{url}"\n')
        await replica.start(never_signed=True)
        voters.append(json.loads(await replica.cmkms("key", "rotate", "--output", "json"))["address"])
        with pytest.raises(RemoteSignerError, match=f"height {HEIGHT} is skipped"):
            await node.sign_vote(replace(vote(HEIGHT), validator_address=bytes.fromhex(voters[0])))
        with pytest.raises(RemoteSignerError, match="a different chain"):
            await node.sign_vote(replace(vote(1), validator_address=bytes.fromhex(voters[0])), chain_id=f"{CHAIN}#2")


async def test_new_key_uses_the_store_that_current_key_was_just_moved_to(replica):
    with sentry([]) as url:
        config = replica.home / "config.toml"
        (replica.home / "priv/passphrase").touch(0o600)
        (replica.home / "priv/passphrase").write_text("correct horse battery staple")
        config.write_text(f'{config.read_text()}rpc = "{url}"\n[encrypted-file]\npassphrase = "file:priv/passphrase"\n')
        await replica.start(never_signed=True)
        await replica.cmkms("key", "move", "--to", "encrypted-file:priv/validator.key")
        await replica.cmkms("key", "rotate")
    assert read_rotated_keys(Home(replica.home))[f"{CHAIN}#2"].key.startswith("encrypted-file:")


@pytest.mark.parametrize(("chain", "other"), [("net#2", "net"), ("net", "net#2")])
async def test_configured_id_with_key_number_signs_for_the_chain_its_node_runs(replica, chain, other):
    async with SimulatedNode("tcp://127.0.0.1:0", chain) as node:
        replica.chains = {}
        replica.add_chain("net#2", node.address)
        await replica.start(never_signed=True)
        assert await node.boot() == KEY.pub_key
        assert await signs(node, vote(1))
        with pytest.raises(RemoteSignerError):
            await node.sign_vote(vote(2), chain_id=other)


async def test_chain_that_collides_with_a_key_id_is_reported_and_can_be_removed(replica, node):
    replica.add_chain(f"{CHAIN}#2", "tcp://127.0.0.1:1")
    await replica.start()
    assert "look like two keys" in replica.log
    assert "done" in await replica.cmkms("chain", "remove", f"{CHAIN}#2", "--yes")
    assert await node.boot() == KEY.pub_key


async def test_rotated_key_signs_raw_bytes_only_for_its_chain(replica, node):
    with sentry([]) as url:
        config = replica.home / "config.toml"
        config.write_text(f'{config.read_text()}rpc = "{url}"\nraw_bytes = "celestia"\n')
        await replica.start(never_signed=True)
        await replica.cmkms("key", "rotate")
        await replica.stop()
        write_rotated_key(Home(replica.home), CHAIN, RotatedKey(pub_key=KEY.pub_key.hex()))  # Retire the first key.
        await replica.start()
        await node.pub_key()  # Unlike `raw`, this retries until the new process has connected.
        # `raw` adds the length prefix itself.
        replies = [await node.raw(message(chain)[1:]) for chain in (CHAIN, f"{CHAIN}#2")]
    assert [b"a different chain" in reply for reply in replies] == [False, True]


async def test_aborted_key_is_kept_until_it_is_deleted_and_never_offered_again(replica):
    async def rotate(*options):
        return json.loads(await replica.cmkms("key", "rotate", "--output", "json", *options))["address"]

    async def states():
        return {
            key["address"]: key["state"] for key in json.loads(await replica.cmkms("key", "show", "--output", "json"))
        }

    with sentry([]) as url:
        config = replica.home / "config.toml"
        config.write_text(f'{config.read_text()}rpc = "{url}"\n')
        await replica.start(never_signed=True)
        aborted = await rotate()
        assert await rotate() == aborted
        await replica.cmkms("key", "rotate", "--abort", "--yes")
        pending = await rotate()
        assert await states() == {KEY.address: "signing", aborted: "discarded", pending: "pending"}
        await replica.cmkms("key", "delete-retired", "--discarded", "--yes")
        assert [path.stem for path in (replica.home / "priv/keys").iterdir()] == [pending]
        assert await states() == {KEY.address: "signing", pending: "pending"}


@pytest.fixture
def in_set():
    """The address that the sentry shows in the validator set, as the only item of a list."""
    return [KEY.address]


@pytest.fixture
async def discarded(replica, in_set):
    """The file of a key whose rotation was aborted on the running replica."""
    with sentry([], lambda: in_set[0]) as url:
        config = replica.home / "config.toml"
        config.write_text(f'{config.read_text()}rpc = "{url}"\n')
        await replica.start(never_signed=True)
        address = json.loads(await replica.cmkms("key", "rotate", "--output", "json"))["address"]
        await replica.cmkms("key", "rotate", "--abort", "--yes")
        yield replica.home / "priv/keys" / f"{address}.json"


DELETE = ("key", "delete-retired", "--discarded", "--yes")


async def test_discarded_key_in_the_validator_set_is_kept_and_still_served(replica, node, discarded, in_set):
    in_set[0] = discarded.stem
    refused = await replica.invoke(*DELETE, "--confirm", CHAIN)
    assert (refused.exit_code, "transaction has reached the chain" in refused.stderr) == (2, True)
    assert discarded.exists()
    assert not read_rotated_keys(Home(replica.home))[f"{CHAIN}#2"].has_ended
    assert address_of((await node.pub_key()).reply.pub_key) == discarded.stem


async def test_discarded_key_needs_the_chain_id_while_the_validator_is_outside_the_set(replica, discarded, in_set):
    in_set[0] = "11" * 20
    assert "none of this validator's keys" in (await replica.invoke(*DELETE)).stderr
    assert discarded.exists()
    assert (await replica.invoke(*DELETE, "--confirm", CHAIN)).exit_code == 0
    assert not discarded.exists()


async def test_discarded_key_that_fails_to_load_blocks_changes_until_it_is_deleted(replica, discarded):
    await replica.stop()
    discarded.unlink()
    await replica.start()
    change = ("cluster", "reset-watermark", CHAIN, "--to", "0", "--yes")
    assert f"{CHAIN}#2 is not open" in (await replica.invoke(*change)).stderr
    assert f"--confirm {CHAIN}" in (await replica.invoke(*DELETE)).stderr
    assert (await replica.invoke(*DELETE, "--confirm", CHAIN)).exit_code == 0
    await replica.stop()
    await replica.start()
    assert "nothing to reset" in (await replica.invoke(*change)).stderr


@pytest.mark.parametrize(
    ("old", "is_asked"), [(KeyState.RETIRED, True), (KeyState.SIGNING, True), (KeyState.DELETED, False)]
)
def test_further_rotation_needs_yes_flag_until_previous_one_is_finished(monkeypatch, old, is_asked):
    monkeypatch.setattr("sys.stdin", io.StringIO())
    plan = RotationPlan("a#3", False, "a#2", KEY.address, 9, (), {"a": old, "a#2": KeyState.SIGNING})  # noqa: FBT003
    confirm_further_key(plan, yes=True)
    with pytest.raises(typer.Exit) if is_asked else nullcontext():
        confirm_further_key(plan, yes=False)
