"""Rotating, moving and splitting the key, and losing volumes afterward, each within a budget of missed blocks."""

import json
import shlex
import sys

import pytest

from tests.deploy.kubernetes.cluster import KUBECTL
from tests.deploy.kubernetes.site import CUTOVER_BLOCKS, LATE_SENTRY_BLOCKS, MEMBERSHIP_CHANGE_BLOCKS, REPLICAS
from tests.support.packaging import kubernetes_readme as readme

KEY_FILE = "priv_validator_key.json"
START_OVER_BLOCKS = 2 * CUTOVER_BLOCKS
"""Replacing the replicas, followed by a cutover."""

pytestmark = [pytest.mark.realnode, pytest.mark.proof, pytest.mark.timeout(1800)]


def read(site, name):
    return (site.cluster.directory / name).read_text()


def share_files(site, pod):
    return site.cluster.run(f"{KUBECTL} exec {pod} -c cmkms -- bash -O nullglob -c 'echo data/*/share-*'").split()


class TestKeyStore:
    @pytest.fixture(autouse=True)
    def deployed(self, site):
        site.set_up()

    def test_key_leaves_the_secret_and_a_lost_volume_is_replaced(self, site, budget):
        key = read(site, KEY_FILE)
        with budget(0):
            (site.cluster.directory / "passphrase").write_text("correct horse battery staple\n")
            site.edit("kustomization.yaml", KEY_FILE, f"{KEY_FILE}, passphrase")
            site.edit("config.toml", r"\Z", '\n[encrypted-file]\npassphrase = "file:/run/secrets/cmkms/passphrase"\n')
            site.cluster.run(readme.APPLY)
            site.restart_in_turn()
            printed = site.cluster.run(readme.MOVE_KEY).splitlines()
            (setting,) = {line for line in printed if line.startswith("key = ")}
            site.edit("config.toml", r"(?m)^key = .*", setting)
            site.cluster.run(readme.REMOVE_KEY)
        assert site.secrets_with(key) == []

        site.cluster.run(f"{KUBECTL} exec cmkms-1 -c cmkms -- cat priv/validator.key >validator.key")
        with budget(MEMBERSHIP_CHANGE_BLOCKS):
            site.discard_volume("cmkms-1")
            assert "priv/validator.key: no such file" in site.cluster.run("./readmit.sh cmkms-1", succeeds=False)
            site.cluster.run(readme.RESTORE_KEY_FILE)
            site.readmit("cmkms-1")


@pytest.fixture(scope="class")
def two_nodes(site):
    site.set_up()
    site.add_second_node()


@pytest.mark.usefixtures("two_nodes")
class TestLifeOfAKey:
    """Each of these tests continues where the one before it has left off."""

    def test_rotation_replaces_the_key_in_the_secret(self, site, budget):
        old_key = read(site, KEY_FILE)
        with budget(0):
            site.cmkms("cmkms-0", "key rotate --yes")
            _, new = json.loads(site.cmkms("cmkms-0", "key show --json"))
            site.cluster.run(f"path={new['file']}; {readme.BACK_UP_NEW_KEY}")
            site.network.rotate_key(new["pub_key"]["value"])
            for pod in REPLICAS:
                site.cluster.wait_until(
                    lambda pod=pod: site.chain_status(pod)["keys"][0]["state"] == "retired", "the old key is retired"
                )
                site.cmkms(pod, "key delete-retired --yes")
            site.cluster.run(readme.PUBLISH_NEW_KEY)
        assert site.secrets_with(old_key) == []

    def test_lost_volume_after_the_rotation(self, site, budget):
        with budget(MEMBERSHIP_CHANGE_BLOCKS):
            site.discard_volume("cmkms-2")
            site.readmit("cmkms-2")

    def test_split_leaves_no_whole_key(self, site, budget):
        key = read(site, KEY_FILE)
        with budget(MEMBERSHIP_CHANGE_BLOCKS):
            site.cluster.run(readme.SPLIT_KEY)
        with budget(0):
            site.cluster.run(readme.SPLIT_KEY)
            (site.cluster.directory / KEY_FILE).unlink()
            site.cluster.run(readme.REMOVE_KEY)
        assert site.secrets_with(key) == []
        for pod in REPLICAS:
            assert "in shares" in site.cmkms(pod, "key check")

    def test_hard_fork_is_prepared_with_shares(self, site, budget):
        with budget(0):
            site.cluster.run(readme.ADD_CHAIN)
            site.cluster.run(readme.ACTIVATE_CHAIN, typed="y\n")

    def test_key_survives_two_lost_volumes_in_a_row(self, site, budget):
        for pod in ("cmkms-0", "cmkms-1"):
            with budget(MEMBERSHIP_CHANGE_BLOCKS):
                site.discard_volume(pod)
                site.readmit(pod)
            assert len(share_files(site, pod)) == 2

    def test_compromised_replica_is_removed_while_it_runs_and_is_replaced(self, site, budget):
        with budget(2 * MEMBERSHIP_CHANGE_BLOCKS):
            site.cluster.run(readme.REMOVE_COMPROMISED)
            assert site.chain_status()["roster"]["members"] == ["cmkms-0", "cmkms-1"]
            site.discard_volume("cmkms-2")
            site.readmit("cmkms-2")

    def test_hard_fork_leaves_no_share_of_the_old_chain(self, site, budget):
        with budget(LATE_SENTRY_BLOCKS, since=1):
            site.network.replace_genesis("testnet-2")
            site.network.resume()
        with budget(0):
            site.cluster.run(readme.REMOVE_CHAIN)  # config.toml still has the chain.
            assert len(share_files(site, "cmkms-0")) == 2
            site.remove_first_chain()
        assert {path.split("/")[1] for pod in REPLICAS for path in share_files(site, pod)} == {"testnet-2"}

    def test_starting_over_with_the_reconstructed_key(self, site, budget):
        assert "Nothing was deleted" in site.cluster.run(readme.REPLACE_ALL_REPLICAS, succeeds=False)
        site.cluster.run(readme.COPY_HOMES)
        combine = f"shares combine cmkms-0 cmkms-1 --chain-id testnet-2 --cmkms --out {KEY_FILE}"
        site.cluster.run(f"{shlex.quote(sys.executable)} -m cmkms {combine}")
        site.edit("kustomization.yaml", r"files: \[]", f"files: [{KEY_FILE}]")
        with budget(START_OVER_BLOCKS):
            site.cluster.run(readme.STOP_NODES)
            site.cluster.run(readme.REPLACE_ALL_REPLICAS)
            site.wait_for_replicas()
            site.cluster.run(readme.PREPARE_RELAY)
            site.network.resume()
            site.cluster.run(readme.ACTIVATE, typed="y\n")
