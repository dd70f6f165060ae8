"""Key store outages (Vault, PKCS#11) in a three-replica cluster."""

import asyncio
from contextlib import closing

import pytest

from judge.signer_cluster import CmkmsCluster, HomeSetup
from tests.support.key_stores import SOFTHSM, OpenBao, make_token
from tests.support.replica_processes import CHAIN, READY, eventually, signed, vote, warnings
from tests.support.screens import unwrapped
from tests.support.timeouts import within

SECRET = "a-s3cret-of-the-store"


async def test_replica_without_its_key_counts_toward_quorum_but_does_not_lead(cluster, node):
    with closing(OpenBao()) as vault:
        without, gone, leads = cluster.members
        vault.allow({"secret/data/validator": ["create", "read"]})
        await asyncio.to_thread(move, cluster, without, vault, "vault:secret/validator")
        await signed(node, vote(1))

        for height, trouble in ((2, lambda: vault.lock(without)), (3, vault.seal)):
            trouble()
            cluster.kill(without)
            cluster.start(without)
            await asyncio.to_thread(cluster.wait_ready, READY)
            await signed(node, vote(height))
        cluster.kill(gone)
        await signed(node, vote(4))
        assert cluster.leader() == leads


@pytest.mark.slow
async def test_votes_are_held_after_full_restart_until_vault_is_unsealed(cluster, node):
    with closing(OpenBao()) as vault:
        vault.allow({"secret/data/validator": ["create", "read"]})
        await signed(node, vote(1))
        for member in cluster.members:
            await asyncio.to_thread(move, cluster, member, vault, "vault:secret/validator")
            cluster.kill(member)
        vault.seal()
        cluster.start_all()
        held = asyncio.create_task(signed(node, vote(2)))

        def refused():
            return [warnings(cluster.replica(member), "status 503") for member in cluster.members]

        await eventually(lambda: all(refused()), refused)
        assert not held.done()
        vault.unseal()
        await asyncio.wait_for(held, within(20))


@pytest.mark.slow
async def test_status_on_leader_reports_failed_hsm_of_a_follower(cluster, node, tmp_path, monkeypatch):
    for name, value in make_token(tmp_path, SECRET).items():
        monkeypatch.setenv(name, value)
    await signed(node, vote(1))
    leader = await asyncio.to_thread(cluster.wait_leader, READY)
    dead = next(member for member in cluster.members if member != leader)
    config = cluster.replica(dead).home / "config.toml"
    table = f'[pkcs11]\nmodule = "{SOFTHSM}"\ntoken = "cmkms"\npin = "{SECRET}"\n'
    config.write_text(f"{config.read_text()}\n{table}")
    await asyncio.to_thread(bring, cluster, dead, "pkcs11:validator")
    cluster.kill(dead)
    cluster.start(dead)
    await asyncio.to_thread(cluster.wait_ready, READY)

    (tmp_path / "tokens").rename(tmp_path / "unplugged")

    def shown():
        home = cluster.replica(leader).home
        return unwrapped(cluster.replica(leader).command("status", "--home", str(home)))

    await eventually(lambda: "pkcs11:validator: token 'cmkms'" in shown(), shown, within(60))
    (tmp_path / "unplugged").rename(tmp_path / "tokens")
    await eventually(lambda: "pkcs11:validator" not in shown(), shown)


@pytest.mark.slow
@pytest.mark.timeout(180)
async def test_replicas_with_encrypted_shares_wait_for_a_rejected_credential(tmp_path, node):
    with (
        closing(OpenBao()) as vault,
        CmkmsCluster(tmp_path, CHAIN, [node.address], home_setup=HomeSetup.SHARES) as cluster,
    ):

        async def run(member, *words):
            await asyncio.to_thread(cluster.replica(member).command, *words, "--home", str(cluster.homes[member]))

        def rejected():
            return [(home / "data" / "@rejected-vault").exists() for home in cluster.homes.values()]

        node.knows(await asyncio.to_thread(cluster.initialize))
        vault.allow({"secret/data/*": ["create", "read"]})
        for member in cluster.members:
            configure(cluster, member, vault, [vault.url])
            await run(member, "shares", "seal", "--by", f"vault:secret/{member}")
            vault.do("POST", f"auth/approle/role/{member}/secret-id/destroy", {"secret_id": SECRET})
        cluster.start_all()
        await eventually(lambda: all(rejected()), rejected, READY)
        for member in cluster.members:
            vault.do("POST", f"auth/approle/role/{member}/custom-secret-id", {"secret_id": SECRET})
            await run(member, "key", "check")
        assert not any(rejected())
        await asyncio.to_thread(cluster.wait_ready, READY)
        await signed(node, vote(1))


def move(cluster, member, vault, to):
    """Move one replica's key to Vault."""
    configure(cluster, member, vault, [vault.url])
    bring(cluster, member, to)


def configure(cluster, member, vault, addresses):
    """Create a Vault role for the replica and add it to the replica's configuration."""
    vault.add_role(member, SECRET)
    config = cluster.replica(member).home / "config.toml"
    table = f'[vault]\naddr = {addresses}\nrole_id = "{member}"\nsecret_id = "{SECRET}"\n'
    config.write_text(f"{config.read_text()}\n{table}")


def bring(cluster, member, to):
    home = cluster.replica(member).home
    cluster.replica(member).command("key", "move", "--to", to, "--backed-up", "--home", str(home))
    assert not list(home.rglob("*validator_key*"))
