"""An upgrade of a deployment with two nodes that the previous release's files and image created."""

import shutil

import pytest

from tests.deploy.kubernetes.cluster import KUBECTL
from tests.support.packaging import kubernetes_readme as readme
from tests.support.releases import PREVIOUS, extract

pytestmark = [pytest.mark.realnode, pytest.mark.proof, pytest.mark.timeout(1800)]


def test_upgrade_misses_no_block(site, budget, tmp_path):
    extract(PREVIOUS, tmp_path, "configs/kubernetes")
    site.set_up(tmp_path / "configs/kubernetes", "previous")
    site.add_second_node()
    previous_version = site.cmkms("cmkms-0", "version")

    with budget(0):
        for script in (*readme.RECIPE.glob("*.sh"), *readme.RECIPE.glob("*.py")):
            shutil.copy(script, site.cluster.directory)
        site.name_image("test")
        site.cluster.run(readme.APPLY)
        site.restart_in_turn()
        site.cluster.run(readme.UPGRADE_RELAYS)

    version = site.cmkms("cmkms-0", "version")
    assert version != previous_version
    for pod in ("validator-0", "validator-2-0"):
        assert site.cluster.run(f"{KUBECTL} exec {pod} -c relay-2 -- cmkms version") == version
