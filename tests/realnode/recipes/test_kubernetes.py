"""The recipe in configs/kubernetes, by running its README's commands against real nodes in an emulated cluster."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.realnode.deployed_node import BLOCK_SECONDS, DeployedNode, wait_for_tolerance
from tests.support.machines import on
from tests.support.packaging.containers import why_no_containers
from tests.support.packaging.kubernetes import Cluster
from tests.support.packaging.manifests import Metadata, StatefulSet, parse_manifests
from tests.support.packaging.recipes import Shell, code_blocks
from tests.support.timeouts import wait_until

REPOSITORY = Path(__file__).resolve().parents[3]
FILES = REPOSITORY / "configs" / "kubernetes"
KEY = REPOSITORY / "tests" / "data" / "signers" / "priv_validator_key.json"

APPLY, ACTIVATE = code_blocks(FILES / "README.md", "Setup")
(POLICY,) = code_blocks(FILES / "README.md", "Protecting the signer port")
RESTART_IN_TURN, RESTART_AT_ONCE = code_blocks(FILES / "README.md", "Restarting and upgrading")
DISCARD_VOLUME, READMIT = code_blocks(FILES / "README.md", "Recovering from a lost volume")

pytestmark = pytest.mark.skipif(shutil.which("kubectl") is None, reason="no kubectl on this machine")


@pytest.mark.realnode
def test_kustomize_builds_manifests_with_a_key_file(tmp_path):
    shutil.copytree(FILES, tmp_path, dirs_exist_ok=True)
    shutil.copy(KEY, tmp_path)
    built = parse_manifests(subprocess.check_output(["kubectl", "kustomize", tmp_path], text=True))
    (pods,) = (manifest for manifest in built if isinstance(manifest, StatefulSet))
    config, key, _ = pods.spec.template.spec.volumes
    # Generated names end in a content hash, so running pods keep their configuration until they are restarted.
    assert all(name.startswith("cmkms-") for name in (config.config_map.name, key.secret.secret_name))


@dataclass
class Site:
    """A validator and a sentry in the cluster, and a shell in a copy of the recipe."""

    cluster: Cluster
    shell: Shell
    validator: DeployedNode
    sentry: DeployedNode

    def expect_tolerance(self, tolerance: int, pods: tuple[int, ...] = (0, 1, 2)) -> None:
        """Check that the status and the disruption budget report this fault tolerance, and that blocks are signed."""
        for number in pods:
            wait_for_tolerance(self.shell, f"kubectl -n validators exec cmkms-{number} -- cmkms", tolerance)
        wait_until(lambda: self.cluster.allowed_disruptions() == tolerance, what="the readiness probes agree")
        assert self.validator.missed_since(self.validator.height() + 1) == []


@pytest.fixture
def site(request, tmp_path, image) -> Iterator[Site]:
    """A validator that has moved from a local key to the recipe. It is the only one, unless the sentry gets power."""
    with ExitStack() as cleanup:
        cluster = Cluster(tmp_path / "cluster", image, cleanup)
        cleanup.enter_context(on(cluster.network.pid))
        nodes = {}
        for name in ("validator", "sentry", "sentry-2"):
            metadata = Metadata(name, "validators", {"app.kubernetes.io/name": name})
            pod = cluster.add_pod(metadata, is_ready=name != "validator")
            nodes[name] = DeployedNode(tmp_path / name, pod.address, keeps_its_key=True)
            cleanup.callback(nodes[name].close)
        validator, sentry, second_sentry = nodes.values()
        genesis = validator.genesis()
        if power := getattr(request, "param", 0):
            genesis["validators"].append(sentry.genesis()["validators"][0] | {"power": str(power)})
        for node in nodes.values():
            node.join(genesis, [])
        validator.dial(sentry)
        sentry.dial(second_sentry)
        for name, node in reversed(nodes.items()):
            with on(cluster.pods[name].network.pid):
                node.start()
        wait_until(sentry.everybody_voted, BLOCK_SECONDS, "the chain starts", validator.logs)
        sentry.next_block()
        validator.stop()
        validator.use_remote_signer()

        recipe = shutil.copytree(FILES, tmp_path / "recipe")
        shutil.copy(validator.key_file, recipe)
        with (recipe / "validator.yaml").open("a") as manifests:
            manifests.write(f"---\n{POLICY}")
        shell = Shell(recipe, "kubectl", cluster.kubectl, cleanup)
        shell.run(APPLY)
        with on(cluster.pods["validator"].network.pid):
            validator.start_until_it_has_a_signer()
        shell.run(ACTIVATE, typed="y\n")
        yield Site(cluster, shell, validator, sentry)


@pytest.mark.realnode
@pytest.mark.timeout(900)
@pytest.mark.skipif(bool(why_no_containers()), reason=why_no_containers())
class TestRecipe:
    @pytest.mark.parametrize("site", [100], indirect=True)
    def test_validator_on_a_moving_chain_votes_right_after_activation(self, site):
        assert site.validator.missed_since(site.sentry.height() + 5) == []
        site.expect_tolerance(1)

    def test_policies_close_only_the_signer_and_replica_ports_to_other_pods(self, site):
        cluster, validator = site.cluster, site.cluster.pods["validator"]
        stranger = cluster.add_pod(Metadata("stranger", "default", {"app.kubernetes.io/name": "cmkms"}))
        prometheus = cluster.add_pod(Metadata("prometheus", "monitoring"))
        for pod in (stranger, prometheus, cluster.pods["sentry"]):
            assert [port for port in (26656, 26657, 26659) if pod.reaches(validator, port)] == [26656, 26657]
            replica_ports = [port for port in (8080, 9430) if pod.reaches(cluster.pods["cmkms-0"], port)]
            assert replica_ports == ([8080] if pod is prometheus else [])
        site.expect_tolerance(1)

    def test_sole_validator_keeps_signing_through_restarts(self, site):
        for script in (RESTART_IN_TURN, RESTART_IN_TURN, RESTART_AT_ONCE):
            before = {pod.address for name, pod in site.cluster.pods.items() if name.startswith("cmkms")}
            site.shell.run(script)
            assert before.isdisjoint(pod.address for pod in site.cluster.pods.values())
            site.expect_tolerance(1)
        assert site.validator.missed_since(1) == []

    def test_replicas_that_lost_their_volumes_count_toward_the_quorum_again(self, site):
        for lost, others in ((2, (0, 1)), (0, (1, 2)), (2, (0, 1))):
            site.shell.run(DISCARD_VOLUME.replace("cmkms-2", f"cmkms-{lost}"))
            site.expect_tolerance(0, others)
            readmit = READMIT.replace("cmkms-0", f"cmkms-{others[0]}").replace("cmkms-2", f"cmkms-{lost}")
            site.shell.run(readmit, typed="y\n")
            site.expect_tolerance(1)
        site.shell.run(RESTART_AT_ONCE)
        site.expect_tolerance(1)
        # With the only original replica gone, every block needs both of the recovered ones.
        site.cluster.pods["cmkms-1"].cleanup.close()
        site.expect_tolerance(0, (0, 2))
        assert site.validator.missed_since(1) == []
