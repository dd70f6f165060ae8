"""Setup, restarts and upgrades with one node, each within a budget of missed blocks."""

import re
from contextlib import ExitStack

import pytest

from tests.deploy.kubernetes.cluster import KUBECTL, Cluster
from tests.deploy.kubernetes.site import (
    CUTOVER_BLOCKS,
    MEMBERSHIP_CHANGE_BLOCKS,
    POD_RESTART_BLOCKS,
    RELAYS,
    REPLICAS,
)
from tests.support.packaging import kubernetes_readme as readme

TYPO = ("config.toml", "http_addr", "http_adr")
IMPATIENT = "TIMEOUT_SECONDS=25"

pytestmark = [pytest.mark.realnode, pytest.mark.proof, pytest.mark.timeout(1800)]


@pytest.fixture(scope="class")
def setup_height(site):
    """Follow the README's setup, and return the height at which it began."""
    height = site.network.height()
    site.set_up()
    return height


def assert_recommended_setup(site):
    status = site.cmkms("cmkms-0", "status")
    assert status.startswith("CAN SIGN, and 1 more replica can fail")
    assert site.replicas_at_relay() == set(REPLICAS)
    assert re.search(r"tcp://[0-9a-f]{40}@validator:", site.cmkms("cmkms-0", "config show"))
    services = site.cluster.get("services")["items"]
    assert [one["metadata"]["name"] for one in services if one["spec"]["clusterIP"] == "None"] == ["cmkms"]


@pytest.mark.usefixtures("setup_height")
class TestNewDeployment:
    """These tests share a deployment, and each leaves it healthy."""

    def test_setup_ends_with_a_pinned_relay(self, site, budget, setup_height):
        with budget(CUTOVER_BLOCKS, since=setup_height):
            assert_recommended_setup(site)

    def test_setup_leaves_the_rules_for_other_pods_alone(self, site, budget):
        assert [*site.cluster.get("")["metadata"]["labels"]] == ["kubernetes.io/metadata.name"]
        assert "already exists" in site.cluster.run(readme.CHECK_NAMES, succeeds=False)
        with budget(0):
            site.cluster.run(f"{KUBECTL} delete pod sentry-2-0")

    @pytest.mark.parametrize(
        ("change", "undo", "reason"),
        [
            pytest.param(
                "kubectl label namespace validators pod-security.kubernetes.io/enforce=restricted",
                "kubectl label namespace validators pod-security.kubernetes.io/enforce-",
                "violates PodSecurity",
                id="policy",
            ),
            pytest.param(
                "sed -i.bak 's/name: node$/name: nod/' relay-sidecars.yaml",
                "mv relay-sidecars.yaml.bak relay-sidecars.yaml",
                "image: Required value",
                id="container",
            ),
            pytest.param(
                f"{KUBECTL} delete configmap cmkms-relay", readme.APPLY, "Run ./init-relay.sh", id="relay settings"
            ),
            pytest.param(
                f"{KUBECTL} scale statefulset validator --replicas=2",
                f"{KUBECTL} scale statefulset validator --replicas=1",
                "would share an identity",
                id="two pods",
            ),
        ],
    )
    def test_node_is_not_touched_unless_its_pod_would_work(self, site, budget, change, undo, reason):
        deployed = f"{KUBECTL} get statefulset/validator pod/validator-0 -o 'jsonpath={{..generation}} {{..uid}}'"
        with budget(0), ExitStack() as cleanup:
            site.cluster.run(change)
            cleanup.callback(site.cluster.run, undo)
            before = site.cluster.run(deployed)
            assert reason in site.cluster.run(readme.ADD_SIDECARS, succeeds=False)
            assert site.cluster.run(deployed) == before

    def test_rolling_restart_misses_no_block(self, site, budget):
        with budget(0):
            site.restart_in_turn()

    def test_image_rollback_and_upgrade_miss_no_block(self, site, budget):
        versions = set()
        for tag in ("previous", "test"):
            with budget(0):
                site.name_image(tag)
                site.cluster.run(readme.APPLY)
                site.restart_in_turn()
                site.cluster.run(readme.UPGRADE_RELAYS)
            versions.add(version := site.cmkms("cmkms-2", "version"))
            for relay in RELAYS:
                assert site.cluster.run(f"{KUBECTL} exec validator-0 -c {relay} -- cmkms version") == version
        assert len(versions) == 2

    def test_upgrade_of_current_relays_does_nothing(self, site):
        before = site.relay_restarts()
        assert "error" not in site.cluster.run(readme.UPGRADE_RELAYS)
        assert site.relay_restarts() == before

    def test_recreated_validator_pod_gets_its_signer_at_the_first_start(self, site, budget):
        with budget(POD_RESTART_BLOCKS):
            site.cluster.run(readme.RESTART_NODE)
        assert site.cluster.containers("validator-0")["node"]["restartCount"] == 0

    def test_relay_restarts_miss_no_block(self, site, budget):
        with budget(0):
            # The kubelet delays a container's second restart.
            for relay in (*RELAYS, RELAYS[0]):
                site.restart_container(relay)

    def test_restarted_node_is_not_blocked_by_its_stale_socket(self, site, budget):
        before = site.cluster.containers("validator-0")["node"]["restartCount"]
        with budget(POD_RESTART_BLOCKS):
            site.restart_container("node")
        assert site.cluster.containers("validator-0")["node"]["restartCount"] == before + 1

    def test_replica_that_lost_its_volume_rejoins_the_cluster_and_the_relay(self, site, budget):
        identity = site.cmkms("cmkms-2", "identity show --json")
        restarts = site.relay_restarts()
        with budget(MEMBERSHIP_CHANGE_BLOCKS):
            site.discard_volume("cmkms-2")
            site.readmit("cmkms-2")
        with budget(0):
            site.readmit("cmkms-2")
        with budget(0):
            # While each of the others restarts, the quorum needs the new replica.
            site.restart_in_turn()
        assert site.cmkms("cmkms-2", "identity show --json") != identity
        assert site.relay_restarts() == restarts

    def test_damaged_guard_is_replaced_while_its_replica_is_stopped(self, site, budget):
        with budget(MEMBERSHIP_CHANGE_BLOCKS):
            site.cluster.run("./offline.sh cmkms-1 sh -c 'echo damaged >data/testnet-1/guard'")
            site.wait_for_replicas()
            # Stopping either of the others would now stop signing.
            before = site.pod_ids()
            assert "cmkms-1: its guard" in site.cluster.run(f"{IMPATIENT} ./offline.sh cmkms-0 true", succeeds=False)
            assert "guard for testnet-1" in site.cluster.run(f"{IMPATIENT} {readme.RESTART_IN_TURN}", succeeds=False)
            assert site.pod_ids() == before

            site.cluster.run(readme.REPLACE_GUARD, typed="testnet-1\n")
            site.wait_for_replicas()
            site.cmkms("cmkms-0", "cluster change --yes")

    def test_replica_starts_again_after_a_command_that_fails(self, site, budget):
        with budget(0):
            site.cluster.run("./offline.sh cmkms-0 false", succeeds=False)

    @pytest.mark.parametrize(
        ("edit", "reason"),
        [
            pytest.param(TYPO, "http_adr", id="config"),
            pytest.param(("relay.toml", "listen =", "lisen ="), "lisen", id="relay"),
            pytest.param(("kustomization.yaml", "newTag: test", "newTag: tset"), "cmkms:tset", id="image"),
        ],
    )
    def test_typo_is_not_applied(self, site, budget, edit, reason):
        applied = f"{KUBECTL} get statefulset,configmap -o 'jsonpath={{..generation}} {{..data.config\\.toml}}'"
        before = site.cluster.run(applied)
        with budget(0), site.temporary_edit(*edit):
            assert reason in site.cluster.run(readme.APPLY, succeeds=False)
        assert site.cluster.run(applied) == before

    def test_unchecked_typo_breaks_only_one_pod_which_is_repaired(self, site, budget):
        _, *others = site.pod_ids()
        with budget(0):
            with site.temporary_edit(*TYPO):
                site.cluster.run(readme.START)
                assert "Gave up" in site.cluster.run(f"{IMPATIENT} {readme.RESTART_IN_TURN}", succeeds=False)
                assert "http_adr" in site.cluster.run(readme.REPAIR, succeeds=False)
            site.cluster.run(readme.REPAIR)
        assert site.pod_ids()[1:] == others

    @pytest.mark.parametrize(
        ("edit", "restarted"),
        [
            pytest.param(("config.toml", '"testnet-1"', '"testnet-l"'), 1, id="chain ID"),
            # A replica that reaches no node still counts toward the quorum.
            pytest.param(("config.toml", "@validator:26659", "@validator:26658"), 2, id="address"),
        ],
    )
    def test_wrong_setting_that_is_well_formed_stops_the_restart_in_time(self, site, budget, edit, restarted):
        before = site.pod_ids()
        with budget(0):
            with site.temporary_edit(*edit):
                site.cluster.run(readme.APPLY)
                assert "Gave up" in site.cluster.run(f"{IMPATIENT} {readme.RESTART_IN_TURN}", succeeds=False)
            assert site.pod_ids()[restarted:] == before[restarted:]
            site.cluster.run(readme.REPAIR)
            site.restart_in_turn()

    def test_signing_resumes_after_all_replicas_restart_together(self, site, budget):
        with budget(POD_RESTART_BLOCKS):
            site.cluster.run(readme.RESTART_TOGETHER)

    def test_second_run_leaves_an_existing_namespace_alone(self, site, kubeconfig, tmp_path):
        with pytest.raises(AssertionError, match="already exists"), ExitStack() as cleanup:
            Cluster(kubeconfig, tmp_path, cleanup)
        assert all(map(site.cluster.is_ready, REPLICAS))
