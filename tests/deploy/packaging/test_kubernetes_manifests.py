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
    """The objects that kustomize builds, including the README's policy and the second node, by kind and name."""
    site = shutil.copytree(RECIPE, tmp_path_factory.mktemp("recipe") / "site")
    shutil.copy(repository() / "tests/data/signers/priv_validator_key.json", site)
    (policy,) = code_blocks(RECIPE / "README.md", "Protecting the signer port")
    with (site / "validator.yaml").open("a") as file:
        file.write(f"---\n{policy}")
    kustomization = site / "kustomization.yaml"
    kustomization.write_text(kustomization.read_text().replace("resources: [", "resources: [second-node.yaml, "))
    built = subprocess.check_output(["kubectl", "kustomize", site], text=True)
    return {(one["kind"], one["metadata"]["name"]): one for one in yaml.safe_load_all(built)}


def test_running_pods_keep_their_configuration_and_key_because_the_names_are_hashed(manifests):
    config, key, _ = manifests["StatefulSet", "cmkms"]["spec"]["template"]["spec"]["volumes"]
    assert config["configMap"]["name"].startswith("cmkms-")
    assert key["secret"]["secretName"].startswith("cmkms-")


def test_namespace_is_not_ours_to_change_or_delete(manifests):
    assert [name for kind, name in manifests if kind == "Namespace"] == []


def test_replicas_meet_the_restricted_pod_security_standard(manifests):
    pod = manifests["StatefulSet", "cmkms"]["spec"]["template"]["spec"]
    assert (
        pod["securityContext"].items() >= {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}.items()
    )
    for container in (*pod["initContainers"], *pod["containers"]):
        settings = container["securityContext"]
        assert (settings["allowPrivilegeEscalation"], settings["capabilities"]) == (False, {"drop": ["ALL"]})


def test_each_node_has_its_own_service_and_the_budget_covers_both(manifests):
    (expression,) = manifests["PodDisruptionBudget", "cmkms-nodes"]["spec"]["selector"]["matchExpressions"]
    selectors = [manifests["Service", name]["spec"]["selector"] for name in ("validator", "validator-2")]
    assert selectors == [{expression["key"]: pod} for pod in expression["values"]]


def test_every_dialed_service_has_a_cluster_ip(manifests):
    specs = {name: one["spec"] for (kind, name), one in manifests.items() if kind == "Service"}
    stable = {name for name, spec in specs.items() if "clusterIP" not in spec}
    assert stable == {"validator", "validator-2", "sentry", "sentry-2", "cmkms-0", "cmkms-1", "cmkms-2"}


@pytest.mark.parametrize(("name", "port"), [("validator", 26659), ("cmkms", 9430)])
def test_policy_opens_the_port_only_to_the_replicas(manifests, name, port):
    policy = manifests["NetworkPolicy", name]["spec"]
    assert policy["podSelector"]["matchLabels"] == {"app.kubernetes.io/name": name}
    (rule,) = (rule for rule in policy["ingress"] if {"port": port} in rule["ports"])
    (source,) = rule["from"]
    assert source["podSelector"] == manifests["StatefulSet", "cmkms"]["spec"]["selector"]
    assert source.get("namespaceSelector") in (None, {"matchLabels": {"kubernetes.io/metadata.name": "validators"}})


def test_replicas_start_and_find_each_other_while_none_is_ready(manifests):
    """Readiness fails while signing needs an operator, whose commands need running replicas that are connected."""
    dialed = ("cmkms", "cmkms-0", "cmkms-1", "cmkms-2", "validator", "validator-2")
    assert all(manifests["Service", name]["spec"]["publishNotReadyAddresses"] for name in dialed)
    replicas = manifests["StatefulSet", "cmkms"]["spec"]
    assert (replicas["podManagementPolicy"], replicas["updateStrategy"]["type"]) == ("Parallel", "OnDelete")
    (container,) = replicas["template"]["spec"]["containers"]
    assert {container[probe]["httpGet"]["path"] for probe in ("startupProbe", "livenessProbe")} == {"/healthz"}


def test_no_probe_of_a_relay_can_keep_the_node_from_starting():
    pod = yaml.safe_load((RECIPE / "relay-sidecars.yaml").read_text())["spec"]["template"]["spec"]
    for relay in pod["initContainers"]:
        assert relay.get("startupProbe") is None
        assert {relay[probe]["httpGet"]["path"] for probe in ("readinessProbe", "livenessProbe")} == {"/healthz"}
