"""Properties of configs/kubernetes that need no cluster, or that a cluster's network plugin may not enforce."""

import shutil
import subprocess

import pytest
import yaml

from tests.support.markdown import repository
from tests.support.packaging.recipes import code_blocks

RECIPE = repository() / "configs" / "kubernetes"

pytestmark = pytest.mark.skipif(shutil.which("kubectl") is None, reason="no kubectl on this machine")


@pytest.fixture(scope="module")
def manifests(tmp_path_factory):
    """The objects that kustomize builds, including the README's policy, by kind and name."""
    site = shutil.copytree(RECIPE, tmp_path_factory.mktemp("recipe") / "site")
    shutil.copy(repository() / "tests/data/signers/priv_validator_key.json", site)
    (policy,) = code_blocks(RECIPE / "README.md", "Protecting the signer port")
    with (site / "validator.yaml").open("a") as file:
        file.write(f"---\n{policy}")
    built = subprocess.check_output(["kubectl", "kustomize", site], text=True)
    return {(one["kind"], one["metadata"]["name"]): one for one in yaml.safe_load_all(built)}


def test_running_pods_keep_their_configuration_and_key_because_the_names_are_hashed(manifests):
    config, key, _ = manifests["StatefulSet", "cmkms"]["spec"]["template"]["spec"]["volumes"]
    assert config["configMap"]["name"].startswith("cmkms-")
    assert key["secret"]["secretName"].startswith("cmkms-")


def test_every_dialed_service_has_a_cluster_ip(manifests):
    specs = {name: one["spec"] for (kind, name), one in manifests.items() if kind == "Service"}
    stable = {name for name, spec in specs.items() if "clusterIP" not in spec}
    assert stable == {"validator", "sentry", "sentry-2", "cmkms-0", "cmkms-1", "cmkms-2"}


@pytest.mark.parametrize(("name", "port"), [("validator", 26659), ("cmkms", 9430)])
def test_policy_opens_the_port_only_to_the_replicas(manifests, name, port):
    policy = manifests["NetworkPolicy", name]["spec"]
    assert policy["podSelector"]["matchLabels"] == manifests["Service", name]["spec"]["selector"]
    (rule,) = (rule for rule in policy["ingress"] if {"port": port} in rule["ports"])
    (source,) = rule["from"]
    assert source["podSelector"] == manifests["StatefulSet", "cmkms"]["spec"]["selector"]
    assert source.get("namespaceSelector") in (None, {"matchLabels": {"kubernetes.io/metadata.name": "validators"}})
