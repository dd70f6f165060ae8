"""The commands in configs/kubernetes/README.md on a real cluster, each within a budget of missed blocks.

Blocks take about a second. tests/realnode/README.md describes the cluster that these tests need.
"""

import os
import re
import shlex
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.realnode.kubernetes import site as readme
from tests.realnode.kubernetes.cluster import KUBECTL, Cluster
from tests.realnode.kubernetes.network import Network
from tests.realnode.kubernetes.site import RELAYS, REPLICAS, Site
from tests.support.markdown import repository

KUBECONFIG = os.environ.get("CMKMS_TEST_KUBECONFIG", "")
PREVIOUS_RELEASE = "a22300ff"
"""The last release whose manifests had no relay. The workflow builds `localhost/cmkms:previous` from it."""
POD_RESTART_BLOCKS = 20
"""Enough for the kubelet to replace a pod, but not for a 30 s DNS cache to expire."""
CUTOVER_BLOCKS = POD_RESTART_BLOCKS + 15
"""A restart of the node, followed by the activation."""
MEMBERSHIP_CHANGE_BLOCKS = 2
"""The cost that docs/OPERATING.md states for replacing a replica."""
TYPO = ("config.toml", "http_addr", "http_adr")

pytestmark = [
    pytest.mark.realnode,
    pytest.mark.proof,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(not KUBECONFIG, reason="set CMKMS_TEST_KUBECONFIG to the kubeconfig of a disposable cluster"),
]


@pytest.fixture(scope="class")
def site(tmp_path_factory):
    with ExitStack() as cleanup:
        cluster = Cluster(Path(KUBECONFIG), tmp_path_factory.mktemp("site"), cleanup)
        yield Site(cluster, Network(cluster, tmp_path_factory.mktemp("nodes")))


@pytest.fixture
def budget(site, figure):
    """Return a context manager that limits the blocks missed from its start, or from `since`, until full recovery."""

    @contextmanager
    def limit(blocks, since=None):
        first = since or site.network.height() + 1
        yield
        site.wait_for_recovery()
        heights = range(first, site.network.height() + 1)
        missed = [*filter(site.network.has_missed, heights)]
        figure(f"missed {len(missed)} of {len(heights)} blocks (budget {blocks}, load {os.getloadavg()[0]:.1f})")
        assert len(missed) <= blocks, f"missed {missed}\n{site.cluster.describe()}"

    return limit


@pytest.fixture(scope="class")
def setup_height(site):
    """Follow the README's setup, and return the height at which it began."""
    height = site.network.height()
    site.copy_recipe()
    site.cluster.run(readme.START)
    site.wait_for_replicas()
    site.add_relays()
    site.cluster.run(readme.ACTIVATE, typed="y\n")
    site.cluster.run(readme.PIN_RELAY)
    site.restart_in_turn()
    site.wait_for_recovery()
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
            site.cluster.run(f"{KUBECTL} delete pod validator-0")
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
            site.cluster.run(readme.DISCARD_VOLUME)
            site.wait_for_replicas()
            site.cluster.run(readme.READMIT, typed="y\n")
            # The kubelet updates a mounted ConfigMap only about once a minute.
            site.cluster.wait_until(lambda: site.replicas_at_relay() == set(REPLICAS), "the relay admits it")
        with budget(0):
            # While each of the others restarts, the quorum needs the new replica.
            site.restart_in_turn()
        assert site.cmkms("cmkms-2", "identity show --json") != identity
        assert site.relay_restarts() == restarts

    def test_drain_misses_no_block_and_cannot_evict_a_second_replica(self, site, budget):
        cluster = site.cluster
        hosts = [cluster.get(f"pods/{pod}")["spec"]["nodeName"] for pod in REPLICAS]
        first, second, *_ = (host for host in hosts if host != site.network.host)
        with budget(0), ExitStack() as maintenance:
            for host in (first, second):
                maintenance.callback(cluster.run, f"node={host}; {readme.UNCORDON}")
            cluster.run(f"node={first}; {readme.DRAIN}")
            cluster.wait_until(lambda: not any(map(cluster.is_ready, REPLICAS)), "every replica is unready")
            refusal = cluster.run(f"node={second}; {readme.DRAIN.strip()} --timeout=5s", succeeds=False)
            assert "disruption budget" in refusal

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
                assert "timed out" in site.cluster.run(readme.RESTART_IN_TURN.replace("=300s", "=20s"))
                assert "http_adr" in site.cluster.run(readme.REPAIR, succeeds=False)
            site.cluster.run(readme.REPAIR)
        assert site.pod_ids()[1:] == others

    def test_signing_resumes_after_all_replicas_restart_together(self, site, budget):
        with budget(POD_RESTART_BLOCKS):
            site.cluster.run(readme.RESTART_TOGETHER)

    def test_second_run_leaves_an_existing_namespace_alone(self, site, tmp_path):
        with pytest.raises(AssertionError, match="already exists"), ExitStack() as cleanup:
            Cluster(Path(KUBECONFIG), tmp_path, cleanup)
        assert all(map(site.cluster.is_ready, REPLICAS))


class TestOlderDeployment:
    @pytest.fixture(autouse=True)
    def deployed(self, site):
        git = f"git -C {shlex.quote(str(repository()))}"
        site.cluster.run(f"{git} archive {PREVIOUS_RELEASE}:configs/kubernetes | tar -x")
        site.name_image("previous")
        site.cluster.run(readme.START)
        site.wait_for_replicas()
        site.network.use_remote_signer("tcp://0.0.0.0:26659")
        site.cluster.run(f"{KUBECTL} delete pod validator-0")
        site.wait_for_node()
        site.cluster.run(readme.ACTIVATE, typed="y\n")
        site.wait_for_recovery()

    def test_upgrade_costs_only_one_restart_of_the_node(self, site, budget):
        with budget(0):
            site.copy_recipe("config.toml")
            # An operator who has not read the new README applies the manifests as before.
            site.cluster.run(readme.START)
            site.network.wait_for_votes()
            site.cluster.run(readme.REPLACE_SERVICES)
        with budget(POD_RESTART_BLOCKS):
            site.add_relays()
        with budget(0):
            site.cluster.run(readme.RENAME_PEERS)
            site.cluster.run(readme.PIN_RELAY)
            site.restart_in_turn()
        assert_recommended_setup(site)
