"""A second node, and the procedures for a halted, reset or forked chain, each within a budget of missed blocks."""

import json
from contextlib import ExitStack

import pytest

from tests.deploy.kubernetes.cluster import KUBECTL
from tests.deploy.kubernetes.site import LATE_SENTRY_BLOCKS, RELAYS, REPLICAS
from tests.support.packaging import kubernetes_readme as readme

NODES = ("validator", "validator-2")

pytestmark = [pytest.mark.realnode, pytest.mark.proof, pytest.mark.timeout(1800)]


@pytest.fixture(scope="class")
def first_node(site):
    """Follow the README's setup, and return the height and the node's pod before adding the second node."""
    site.set_up()
    before = site.network.height(), site.pod_ids(("validator-0",))
    site.add_second_node()
    return before


def host_of(site, pod):
    return site.cluster.get(f"pods/{pod}")["spec"]["nodeName"]


def drain(site, host, maintenance, *options, succeeds=True):
    maintenance.callback(site.cluster.run, f"node={host}; {readme.UNCORDON}")
    return site.cluster.run(" ".join([f"node={host};", readme.DRAIN.strip(), *options]), succeeds=succeeds)


@pytest.mark.usefixtures("first_node")
class TestTwoNodes:
    """These tests share a deployment, and each leaves it healthy. The last four change it for good."""

    def test_adding_a_node_misses_no_block_and_leaves_the_first_running(self, site, budget, first_node):
        height, pod_ids = first_node
        with budget(0, since=height):
            assert "2 nodes are voting" in site.cmkms("cmkms-0", "status")
        assert site.pod_ids(("validator-0",)) == pod_ids
        assert len({node["id"] for node in site.chain_status()["nodes"]}) == 2

    def test_repeating_the_recipe_changes_nothing(self, site, budget):
        deployed = f"cat *.toml *.yaml; {KUBECTL} get statefulset -o 'jsonpath={{..generation}}'"
        before = site.cluster.run(deployed)
        with budget(0):
            site.cluster.run(readme.DIAL_SECOND_NODE)
            site.cluster.run(readme.ADD_SECOND_SIDECARS)
        assert site.cluster.run(deployed) == before

    @pytest.mark.parametrize(
        "selector",
        [
            {"matchLabels": {"app.kubernetes.io/name": "validator"}},
            {
                "matchExpressions": [
                    {"key": "app.kubernetes.io/name", "operator": "In", "values": ["indexer", "validator"]},
                    {"key": "canary", "operator": "DoesNotExist"},
                ]
            },
        ],
        ids=["labels", "expressions"],
    )
    def test_budget_is_not_added_beside_the_operators_own(self, site, selector):
        own = {"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "own"}}
        site.cluster.apply(own | {"spec": {"maxUnavailable": 1, "selector": selector}})
        site.cluster.run(f"{KUBECTL} delete poddisruptionbudget cmkms-nodes")
        refusal = site.cluster.run(readme.APPLY, succeeds=False)
        site.cluster.run(f"{KUBECTL} delete poddisruptionbudget own && {readme.APPLY}")
        assert "own and cmkms-nodes both select validator-0" in refusal

    def test_pods_are_kept_apart_and_the_operators_rule_is_kept(self, site):
        rules = site.cluster.get("pods/validator-2-0")["spec"]["affinity"]["podAntiAffinity"]
        terms = rules["requiredDuringSchedulingIgnoredDuringExecution"]
        assert [[*term["labelSelector"]["matchLabels"].values()] for term in terms] == [["indexer"], ["validator-0"]]

    def test_restarting_the_nodes_back_to_back_misses_no_block(self, site, budget):
        with budget(0):
            for node in NODES:
                site.cluster.run(readme.RESTART_NODE.replace("validator", node))
            # Kubernetes restarts a pod without the script's checks.
            site.cluster.run(f"{KUBECTL} delete pod validator-0")

    def test_only_voting_node_is_not_restarted(self, site, budget):
        before = site.pod_ids(("validator-0",))
        with budget(0):
            site.network.stop("validator-2")
            refusal = site.cluster.run(f"TIMEOUT_SECONDS=5 {readme.RESTART_NODE}", succeeds=False)
            site.network.start("validator-2")
        assert "Gave up waiting until validator may be stopped" in refusal
        assert site.pod_ids(("validator-0",)) == before

    @pytest.mark.parametrize("order", [NODES, NODES[::-1]], ids=NODES)
    def test_drain_misses_no_block_and_cannot_evict_the_other_node(self, site, budget, order):
        first, second = order
        with budget(0), ExitStack() as maintenance:
            drain(site, site.network.hosts[first], maintenance)
            only_node = f"--pod-selector=app.kubernetes.io/name={second}"
            refusal = drain(site, site.network.hosts[second], maintenance, only_node, "--timeout=5s", succeeds=False)
            assert "disruption budget" in refusal

    def test_drain_cannot_evict_a_second_replica(self, site, budget):
        hosts = (host_of(site, pod) for pod in REPLICAS)
        first, second, *_ = (host for host in hosts if host != site.network.hosts["sentry"])
        with budget(0), ExitStack() as maintenance:
            drain(site, first, maintenance)
            site.cluster.wait_until(lambda: not any(map(site.cluster.is_ready, REPLICAS)), "every replica is unready")
            only_replica = "--pod-selector=app.kubernetes.io/name=cmkms"
            assert "disruption budget" in drain(site, second, maintenance, only_replica, "--timeout=5s", succeeds=False)

    def test_node_that_lost_its_volume_needs_no_change_in_cmkms(self, site, budget):
        with budget(0):
            site.cluster.run(f"{KUBECTL} delete pvc data-validator-2-0 --wait=false")
            site.cluster.run(f"{KUBECTL} delete pod validator-2-0")

    def test_relays_of_both_nodes_are_upgraded(self, site, budget):
        with budget(0):
            site.name_image("previous")
            site.cluster.run(readme.APPLY)
            site.cluster.run(readme.UPGRADE_RELAYS)
            for node in NODES:
                containers = site.cluster.containers(f"{node}-0")
                assert [containers[relay]["restartCount"] for relay in RELAYS] == [1, 1]
            site.name_image("test")
            site.cluster.run(readme.APPLY)
            site.cluster.run(readme.UPGRADE_RELAYS)

    def test_replicas_restart_during_a_halt(self, site, budget):
        with budget(LATE_SENTRY_BLOCKS):
            site.network.halt()
            site.restart_in_turn()
            # Unlike a restart of all three, this has left the guards in no doubt.
            assert site.chain_status()["proof"] is None
            site.network.resume()

    def test_confirmation_after_all_replicas_restart_during_a_halt(self, site, budget):
        with budget(LATE_SENTRY_BLOCKS):
            site.network.stop("sentry-2")
            site.cluster.run(readme.STOP_NODES)
            site.cluster.run(readme.RESTART_TOGETHER)
            site.wait_for_replicas()
            site.cluster.wait_until(lambda: site.chain_status()["proof"], "the guards need proof")
            site.cmkms("cmkms-0", f"chain allow-height testnet-1 {site.network.height() + 2} --confirm testnet-1")
            site.network.resume()

    def test_testnet_reset(self, site, budget):
        with budget(LATE_SENTRY_BLOCKS, since=1):
            site.network.replace_genesis("testnet-1")
            reset = "cmkms cluster reset-watermark --to 0 testnet-1 --confirm testnet-1"
            site.cluster.run(f"printf '%s\\n' {' '.join(REPLICAS)} | xargs -P3 -I POD {KUBECTL} exec POD -- {reset}")
            site.network.resume()

    def test_hard_fork_that_is_prepared_during_the_halt(self, site, budget):
        with budget(LATE_SENTRY_BLOCKS, since=1):
            site.network.replace_genesis("testnet-2")
            for _ in range(2):
                site.cluster.run(readme.ADD_CHAIN)
            site.cluster.run(readme.ACTIVATE_CHAIN, typed="y\n")
            site.network.resume()
        with budget(0):
            site.remove_first_chain()

    def test_moving_to_the_second_node_misses_no_block(self, site, budget):
        with budget(0):
            site.edit("config.toml", r'"tcp://\w+@validator:26659", ', "")
            site.edit("second-node.yaml", r"(?s)---.*", "")
            site.cluster.run(readme.REMOVE_FIRST_NODE)
            site.network.validators.remove("validator")

    def test_migrating_back_leaves_a_node_without_relays_and_no_budget(self, site):
        site.network.stop("validator-2")
        site.cluster.run(readme.EXPORT.replace("testnet-1", "testnet-2"))
        site.cluster.run(readme.REMOVE_SIDECARS)
        state = json.loads((site.cluster.directory / "testnet-2-consensus.json").read_text())
        assert int(state["height"]) > 0
        assert site.cluster.run(f"{KUBECTL} get poddisruptionbudget -o name") == ""
        assert "relay-1" not in site.cluster.run(f"{KUBECTL} get statefulset validator -o 'jsonpath={{.spec}}'")
