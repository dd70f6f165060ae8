"""Key store outages (Vault, Vault Transit, PKCS#11) on a standalone replica, at startup and while signing."""

import asyncio
import json
import re
from base64 import b64decode
from contextlib import closing

import pytest

from judge.signer_process import run_cmkms
from tests.support.key_stores import SOFTHSM, OpenBao, make_token
from tests.support.standalone_replica import CHAIN, SECRET, signs, vote


@pytest.fixture
def vault():
    with closing(OpenBao()) as vault:
        vault.allow({"secret/data/validator": ["create", "read"]})
        vault.add_role("cmkms", SECRET)
        yield vault


def move(replica, to, tables, **environment):
    config = replica.home / "config.toml"
    config.write_text(f"{config.read_text()}\n{tables}")
    config.chmod(0o600)
    run_cmkms("key", "move", "--to", to, "--backed-up", "--home", str(replica.home), **environment)


def table(vault):
    return f'[vault]\naddr = "{vault.url}"\nrole_id = "cmkms"\nsecret_id = "{SECRET}"\n'


@pytest.mark.parametrize("named", [True, False])
async def test_store_outage_at_startup_only_holds_votes(replica, node, vault, named):
    """The public key comes either from `config.toml` or from an earlier run."""
    move(replica, "vault:secret/validator", table(vault))
    if not named:
        config = replica.home / "config.toml"
        config.write_text(re.sub("#[0-9a-f]{64}", "", config.read_text()))
    await replica.start(never_signed=True)
    # Once the key is loaded, the store is no longer needed.
    vault.seal()
    assert await signs(node, vote(1))
    await replica.stop()

    await replica.start()
    assert "temporarily unavailable (status 503)" in (await replica.chain_status())["key_notice"]
    held = asyncio.create_task(signs(node, vote(2)))
    await replica.logged("the key store is unavailable, so this replica cannot sign")
    vault.unseal()
    assert await held
    assert not (await replica.chain_status())["key_notice"]


async def test_reload_that_the_store_refuses_keeps_the_key_and_reports_the_reason(replica, node, vault):
    await replica.start(never_signed=True)
    public_key = b64decode(json.loads(replica.key_file(CHAIN).read_text())["pub_key"]["value"])
    key_in_store = f'key = "vault:secret/forbidden#{public_key.hex()}"'
    config = replica.home / "config.toml"
    config.chmod(0o600)
    config.write_text(re.sub("(?m)^key = .*", key_in_store, config.read_text()) + table(vault))

    await replica.logged("still signing with the previous ones")
    status = json.loads(await replica.cmkms("status", "-o", "json"))
    assert "denied (status 403)" in " ".join(status["troubles"])
    assert await signs(node, vote(1))


async def test_fallback_key_signs_and_is_reported(replica, node, vault):
    passphrase = replica.home / "priv" / "passphrase"
    passphrase.write_text(SECRET)
    passphrase.chmod(0o600)
    sealed = '[encrypted-file]\npassphrase = "file:priv/passphrase"\n'
    move(replica, "vault:secret/validator", f'{table(vault)}fallback = "encrypted-file"\n{sealed}')
    await replica.start(never_signed=True)
    await replica.stop()
    # Exercise the fallback copy.
    run_cmkms("key", "check", "--home", str(replica.home))

    # An explicit refusal must not trigger the fallback, because access may have been revoked.
    vault.lock("cmkms")
    await replica.start()
    assert "the role is temporarily locked out" in (await replica.chain_status(CHAIN))["key_notice"]
    await replica.stop()

    vault.seal()
    await replica.start()
    assert await signs(node, vote(1))
    assert "FALL-BACK" in (await replica.chain_status(CHAIN))["key_notice"]


async def test_votes_are_held_while_hsm_is_unavailable(replica, node):
    replica.environment = make_token(replica.folder, SECRET)
    table = f'[pkcs11]\nmodule = "{SOFTHSM}"\ntoken = "cmkms"\npin = "{SECRET}"\n'
    move(replica, "pkcs11:validator", table, **replica.environment)
    assert not list(replica.home.rglob("priv_validator_key.json"))
    await replica.start(never_signed=True)
    assert await signs(node, vote(1))

    tokens = replica.folder / "tokens"
    tokens.rename(replica.folder / "unplugged")
    held = asyncio.create_task(signs(node, vote(2)))
    await replica.logged("the key store is unavailable, so this replica cannot sign")
    (replica.folder / "unplugged").rename(tokens)
    assert await held


@pytest.mark.slow
async def test_export_recreates_lost_signature_with_non_exportable_key(replica, node, vault):
    vault.allow(vault.mount_transit())
    move(replica, "vault-transit:validator", table(vault))
    await replica.start(never_signed=True)
    signature = (await node.sign_vote(vote(1))).reply.vote.signature
    await replica.stop()
    (replica.home / "data" / CHAIN / "last_released.json").unlink()
    await replica.cmkms("state", "export", "--out", str(out := replica.folder / "state.json"))
    assert b64decode(json.loads(out.read_text())["signature"]) == signature
