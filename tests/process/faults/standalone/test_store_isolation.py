"""A replica whose key store is silent or rejects its credential: other chains sign, and no account is locked."""

import asyncio
import json
import os
import threading
from base64 import b64decode, b64encode
from types import SimpleNamespace

import pytest

from cmkms.keys.file import encode_key
from tests.support.standalone_replica import CHAIN, KEY, OTHER, PATIENCE, SECRET, signs, vote
from tests.support.timeouts import eventually
from tests.support.web_server import web


@pytest.fixture
def vault():
    """A fake Vault that has `KEY` under every name, in both engines. It responds only while `responds` is set."""
    vault = SimpleNamespace(secret=SECRET, presented=[], asked=[], is_logged_in=False, responds=threading.Event())

    def answer(_method, path, body):
        vault.asked.append(path)
        vault.responds.wait(PATIENCE)
        if path.endswith("/login"):
            vault.presented.append(json.loads(body)["secret_id"])
            vault.is_logged_in = vault.presented[-1] == vault.secret
            return (200, b'{"auth": {"client_token": "token"}}') if vault.is_logged_in else (400, b"{}")
        data = {"data": json.loads(encode_key(KEY)), "type": "ed25519", "derived": False}
        data["keys"] = {"1": {"public_key": b64encode(KEY.pub_key).decode()}}
        if "/sign/" in path:
            data["signature"] = b64encode(KEY.sign(b64decode(json.loads(body)["input"]))).decode()
        return (200, json.dumps({"data": data}).encode()) if vault.is_logged_in else (403, b"{}")

    vault.responds.set()
    with web(answer) as vault.url:
        yield vault
        vault.responds.set()


def keep_in(replica, vault, places, secret=SECRET):
    """Write a configuration in which each chain in `places` has its key in Vault."""
    replica.configure()
    config = replica.home / "config.toml"
    text = config.read_text() + f'[vault]\naddr = "{vault.url}"\nrole_id = "cmkms"\nsecret_id = "{secret}"\n'
    for chain, place in places.items():
        text = text.replace(f"priv/{chain}/priv_validator_key.json", place)
    config.chmod(0o600)
    config.write_text(text)


async def test_chain_signs_while_another_store_is_silent_whose_chain_then_starts_as_usual(replica, node, other, vault):
    replica.add_chain(OTHER, other.address)
    keep_in(replica, vault, {OTHER: "vault:secret/other"})
    vault.responds.clear()
    await replica.start(never_signed=True)
    assert await signs(node, vote(1))
    assert "its key store is slow to respond" in (await replica.chain_status(OTHER))["waiting_for"]
    assert (await replica.invoke("status", "--check")).exit_code == 1
    vault.responds.set()
    assert await signs(other, vote(1))  # `--never-signed` still applies.


async def test_chain_is_added_while_a_reload_waits_for_a_silent_store(replica, node, other, vault):
    await replica.start(never_signed=True)
    vault.responds.clear()
    replica.add_chain("third-1", "tcp://127.0.0.1:1")
    keep_in(replica, vault, {"third-1": "vault:secret/third"})
    await eventually(lambda: vault.asked)
    await replica.cmkms("chain", "add", OTHER, "--validator-addr", other.address, "--key", str(replica.key_file(CHAIN)))
    assert (await replica.chain_status(OTHER))["address"] == KEY.address
    assert await signs(node, vote(1))
    vault.responds.set()
    await eventually(lambda: any("third-1" in line["chains"] for line in replica.events("config.toml has changed")))


@pytest.mark.parametrize(
    ("place", "remedy"),
    [
        pytest.param(f"vault:secret/validator#{KEY.pub_key.hex()}", "key check", id="key-check"),
        pytest.param("vault:secret/validator", "expiry", id="expiry-without-public-key"),
        pytest.param(f"vault-transit:validator#{KEY.pub_key.hex()}", "expiry", marks=pytest.mark.slow, id="transit"),
        pytest.param("vault-transit:validator", "key check", marks=pytest.mark.slow, id="key-check-without-public-key"),
    ],
)
async def test_replica_stays_up_with_a_rejected_credential_and_later_signs(replica, node, vault, place, remedy):
    keep_in(replica, vault, {CHAIN: place})
    replica.key_file(CHAIN).unlink()
    vault.secret = "not registered yet"
    record = replica.home / "data" / "@rejected-vault"
    await replica.start(never_signed=True)
    assert await replica.stop() == 0
    await replica.start(never_signed=True)
    await replica.logged(f"run `cmkms key check` or delete {record}")
    assert "the AppRole login was rejected" in json.dumps(await replica.chain_status())
    assert (await replica.invoke("status", "--check")).exit_code == 1
    assert (vault.presented, SECRET in replica.log) == ([SECRET], False)
    vault.secret = SECRET
    if remedy == "expiry":
        os.utime(record, (0, 0))
    else:
        await replica.cmkms("key", "check")
    await replica.logged("loaded the consensus key")
    assert await signs(node, vote(1))
    assert ("was rejected" in json.dumps(await replica.chain_status()), record.exists()) == (False, False)


async def test_reloads_do_not_repeat_a_rejected_credential_and_a_corrected_one_is_used(replica, node, other, vault):
    replica.add_chain(OTHER, other.address)
    keep_in(replica, vault, {OTHER: "vault:secret/other"}, "mistyped")
    await replica.start(never_signed=True)
    await replica.cmkms("chain", "add", "third-1", "--validator-addr", "tcp://127.0.0.1:1", "--generate-key")
    assert "the AppRole login was rejected" in (await replica.chain_status(OTHER))["waiting_for"]
    assert (vault.presented, await signs(node, vote(1))) == (["mistyped"], True)
    keep_in(replica, vault, {OTHER: "vault:secret/other"})
    await eventually(lambda: any(OTHER in line["chains"] for line in replica.events("config.toml has changed")))
    assert vault.presented == ["mistyped", SECRET]


async def test_key_switches_to_a_credential_that_was_edited_while_the_old_one_still_worked(replica, node, vault):
    keep_in(replica, vault, {CHAIN: "vault-transit:validator"})
    await replica.start(never_signed=True)
    assert await signs(node, vote(1))
    replica.add_chain(OTHER, "tcp://127.0.0.1:1")
    keep_in(replica, vault, {CHAIN: "vault-transit:validator"}, "renewed")
    await replica.logged("config.toml has changed")
    vault.secret = "renewed"
    vault.is_logged_in = False
    held = asyncio.create_task(signs(node, vote(2)))
    await eventually(lambda: len(replica.events("config.toml has changed")) == 2)
    held.cancel()
    assert await signs(node, vote(3))
    assert vault.presented == [SECRET, SECRET, "renewed"]
