"""The changelog's upgrade step, on a deployment with two nodes that the previous release's files and image created."""

import re
import shutil

import pytest

from tests.deploy.kubernetes.cluster import KUBECTL
from tests.deploy.kubernetes.site import RELAYS
from tests.support.markdown import repository
from tests.support.packaging import kubernetes_readme as readme
from tests.support.releases import PREVIOUS, extract

pytestmark = [pytest.mark.realnode, pytest.mark.proof, pytest.mark.timeout(1800)]


def files_to_copy():
    """Return the files that the changelog tells an operator to copy again."""
    [step] = re.findall(
        r"\| Use the Kubernetes scripts \| Copy (.*?) again", (repository() / "CHANGELOG.md").read_text()
    )
    return [file for pattern in re.findall(r"`(.+?)`", step) for file in readme.RECIPE.glob(pattern)]


def test_upgrade_misses_no_block_and_removes_the_startup_probes(site, budget, tmp_path):
    extract(PREVIOUS, tmp_path, "configs/kubernetes")
    site.set_up(tmp_path / "configs/kubernetes", "previous")
    site.add_second_node()
    previous_version = site.cmkms("cmkms-0", "version")

    with budget(0):
        for file in files_to_copy():
            shutil.copy(file, site.cluster.directory)
        site.name_image("test")
        site.cluster.run(readme.APPLY)
        site.restart_in_turn()
        site.cluster.run(readme.UPGRADE_RELAYS)
    for add_relays in (readme.ADD_SIDECARS, readme.ADD_SECOND_SIDECARS):
        with budget(0):
            site.cluster.run(add_relays)

    version = site.cmkms("cmkms-0", "version")
    assert version != previous_version
    for pod in ("validator-0", "validator-2-0"):
        sidecars = site.cluster.get(f"pods/{pod}")["spec"]["initContainers"]
        assert [sidecar["name"] for sidecar in sidecars if "startupProbe" not in sidecar] == [*RELAYS]
        assert site.cluster.run(f"{KUBECTL} exec {pod} -c relay-2 -- cmkms version") == version
